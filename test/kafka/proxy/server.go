// Package proxy provides TCP proxies for tests. [Faulty] injects network faults on
// demand. [Server] manages the listener and connections, and is the base for proxies
// that need their own forwarding logic.
package proxy

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"kagami/internal/network"
)

const dialTimeout = 5 * time.Second

// AnyPort is the listen address that selects a free port on the loopback interface.
const AnyPort = "127.0.0.1:0"

// Server accepts connections and tracks them, so that Close can interrupt all handlers.
type Server struct {
	listener net.Listener
	handlers sync.WaitGroup

	mu     sync.Mutex
	conns  map[net.Conn]struct{}
	closed bool
}

// Listen opens a listener. The caller must call Serve and, eventually, Close.
func Listen(addr string) (*Server, error) {
	l, err := network.Listen(context.Background(), "tcp4", addr)
	if err != nil {
		return nil, fmt.Errorf("start proxy: %w", err)
	}
	return &Server{listener: l, conns: map[net.Conn]struct{}{}}, nil
}

// Addr returns the address that clients connect to.
func (s *Server) Addr() string { return s.listener.Addr().String() }

// Serve accepts connections in the background. Each is closed when handle returns.
func (s *Server) Serve(handle func(client net.Conn)) {
	s.handlers.Go(func() {
		for {
			c, err := s.listener.Accept()
			if err != nil {
				return
			}
			s.handlers.Go(func() { s.track(c, func() { handle(c) }) })
		}
	})
}

// Forward connects to target and runs one function per direction until both have
// returned. If target is unreachable, it resets the client's connection.
func (s *Server) Forward(client net.Conn, target string, requests, responses func(dst, src net.Conn)) {
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	server, err := network.Dial(ctx, "tcp4", target)
	cancel()
	if err != nil {
		reset(client)
		return
	}
	s.track(server, func() {
		var wg sync.WaitGroup
		wg.Go(func() { requests(server, client) })
		responses(client, server)
		wg.Wait()
	})
}

func (s *Server) track(c net.Conn, use func()) {
	defer c.Close()
	s.mu.Lock()
	s.conns[c] = struct{}{}
	closed := s.closed
	s.mu.Unlock()
	if !closed {
		use()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
}

// ResetAll resets the open connections. The server still accepts new ones.
func (s *Server) ResetAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		reset(c)
	}
}

// reset closes c with a TCP RST. A connection in memory is only closed.
func reset(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = c.Close()
}

// StopListening permanently refuses new connections and leaves existing ones open.
func (s *Server) StopListening() { _ = s.listener.Close() }

// Close resets all connections and waits for their handlers. It is idempotent.
func (s *Server) Close() {
	s.StopListening()
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.ResetAll()
	s.handlers.Wait()
}
