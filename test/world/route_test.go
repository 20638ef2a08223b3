package world

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"kagami/test/memnet"
	"kagami/test/virtual"
)

// route is a client's way to a site, like a DNS name that an operator can change. It is safe for concurrent use.
type route struct {
	name string
	site atomic.Pointer[site]
	host atomic.Pointer[memnet.Host]
	deaf atomic.Bool // responses are lost until the next call of turnTo
}

func newRoute(name string, to *site) *route {
	r := &route{name: name}
	r.site.Store(to)
	r.host.Store(virtual.Network().Host(name))
	return r
}

// failedDialTime is how long it takes that a connection is refused. With transaction version 1, franz-go dials again
// without a pause.
const failedDialTime = 200 * time.Millisecond

// dialer returns a function that connects to a listener of the current site, whatever address it is given.
func (r *route) dialer(listener func(*site) string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, _ string) (net.Conn, error) {
		c, err := r.host.Load().Dial(ctx, network, listener(r.site.Load()))
		if err != nil {
			select {
			case <-time.After(failedDialTime):
			case <-ctx.Done():
			}
			return nil, err
		}
		return lossyConn{c, &r.deaf}, nil
	}
}

// cut closes all connections, and refuses new ones.
func (r *route) cut() { r.host.Load().Crash() }

// turnTo closes all connections, and leads new ones to s.
func (r *route) turnTo(s *site) {
	r.cut()
	time.Sleep(time.Millisecond) // for the responses that have been read to take effect
	r.site.Store(s)
	r.deaf.Store(false)
	r.host.Store(virtual.Network().Host(r.name))
}

type lossyConn struct {
	net.Conn
	deaf *atomic.Bool
}

func (c lossyConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if !c.deaf.Load() {
			return n, err
		}
		if err != nil {
			return 0, err
		}
	}
}
