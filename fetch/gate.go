package fetch

import (
	"context"
	"errors"
	"net"
	"sync"
)

var errShutOut = errors.New("the server is known to be down")

// DialFunc opens a connection, like [net.Dialer.DialContext].
type DialFunc func(ctx context.Context, kind, address string) (net.Conn, error)

// Gate ends the connections to addresses that are known to be dead. A machine that vanishes closes no connection, so
// each request to it would wait for its whole timeout. The zero value admits every address. It is safe for concurrent
// use.
type Gate struct {
	mu     sync.Mutex
	isDead func(address string) bool
	conns  map[*gatedConn]bool // including those that are still being opened
}

type gatedConn struct {
	net.Conn
	gate    *Gate
	address string
	abort   context.CancelFunc // of the dial
}

func (c *gatedConn) Close() error {
	c.gate.mu.Lock()
	delete(c.gate.conns, c)
	c.gate.mu.Unlock()
	return c.Conn.Close()
}

// ShutOut closes the connections to the addresses that match, and refuses new ones until the next call. With nil, it
// admits all addresses again.
func (g *Gate) ShutOut(isDead func(address string) bool) {
	var open []net.Conn
	g.mu.Lock()
	g.isDead = isDead
	for c := range g.conns {
		if isDead == nil || !isDead(c.address) {
			continue
		}
		delete(g.conns, c)
		c.abort()
		if c.Conn != nil {
			open = append(open, c.Conn)
		}
	}
	g.mu.Unlock()
	for _, conn := range open {
		_ = conn.Close() // its requests report the error
	}
}

// Dial calls dial, unless the address is shut out. The error is then a *[net.OpError], after which kgo tries another
// broker.
func (g *Gate) Dial(ctx context.Context, dial DialFunc, kind, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c := &gatedConn{gate: g, address: address, abort: cancel}
	refusal := &net.OpError{Op: "dial", Net: kind, Err: errShutOut}
	if !g.admit(c) {
		return nil, refusal
	}
	conn, err := dial(ctx, kind, address)
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case !g.conns[c]:
		if err == nil {
			_ = conn.Close() // it was never used
		}
		return nil, refusal
	case err != nil:
		delete(g.conns, c)
		return nil, err
	}
	c.Conn = conn
	return c, nil
}

func (g *Gate) admit(c *gatedConn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isDead != nil && g.isDead(c.address) {
		return false
	}
	if g.conns == nil {
		g.conns = map[*gatedConn]bool{}
	}
	g.conns[c] = true
	return true
}

// Uses reports whether a connection to an address is open or being opened.
func (g *Gate) Uses(address string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for c := range g.conns {
		if c.address == address {
			return true
		}
	}
	return false
}
