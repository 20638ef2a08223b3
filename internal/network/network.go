// Package network is how Kafka and admin connections are opened. A context selects the [Network], so a
// node uses the one of the context that started it, and a command the one of the context that runs it.
//
// Outside tests this is always [TCP]. Connections between the nodes of a cluster are not opened here.
//
// The package also has what all connections need on a thin link: timeouts that follow progress
// ([WithSlidingDeadlines], [Progress]) and response sizes that follow the bandwidth ([Pace]).
package network

import (
	"context"
	"net"
)

// Network opens stream connections. Its methods have the signatures and errors of [net.ListenConfig.Listen]
// and [net.Dialer.DialContext], and are safe for concurrent use.
type Network interface {
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	Dial(ctx context.Context, network, address string) (net.Conn, error)
}

// TCP is the operating system's network.
type TCP struct{}

// Listen implements [Network].
func (TCP) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, network, address)
}

// Dial implements [Network]. Only ctx limits how long it takes.
func (TCP) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}

// Default is the network of a context that selects none. Replace it only before anything uses it.
var Default Network = TCP{}

type contextKey struct{}

// With returns a context that selects n.
func With(ctx context.Context, n Network) context.Context {
	return context.WithValue(ctx, contextKey{}, n)
}

// From returns the network that ctx selects, or [Default].
func From(ctx context.Context) Network {
	if n, ok := ctx.Value(contextKey{}).(Network); ok {
		return n
	}
	return Default
}

// Listen listens on the network that ctx selects.
func Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return From(ctx).Listen(ctx, network, address)
}

// Dial connects through the network that ctx selects.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return From(ctx).Dial(ctx, network, address)
}
