// Package memnet is a network in memory, whose waits let the clock of a testing/synctest bubble advance.
//
// A [Network] has one range of ports, like a single machine: the host part of an address is ignored. A [Host]
// owns listeners and connections, so that they can fail together. The [Link] between two hosts can be
// cut, delayed and throttled. All methods are safe for concurrent use.
package memnet

import (
	"context"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// latency is the least time that bytes take to arrive. Without it, a client that never pauses would
// stop the clock.
const latency = 200 * time.Microsecond

// The ports that are given to connections, and to listeners on port 0.
const ephemeralMin, ephemeralMax = 32768, 60999

// Link is the condition of the path between two hosts, in both directions. The zero value is healthy.
type Link struct {
	// Cut lets nothing pass, and resets nothing. As with TCP, waiting bytes arrive once the link is restored.
	Cut            bool
	Delay          time.Duration // in each direction
	BytesPerSecond int           // for each connection and direction; 0 is unlimited
}

// Network connects hosts. Create it with [New], inside the bubble that uses it.
type Network struct {
	mu        sync.Mutex // guards all hosts, listeners and connections
	changed   *sync.Cond // signals changes of links and hosts to dialers
	listeners map[int]*listener
	owners    map[int]*Host // the last host that listened on each port; a cut link hides that it has stopped
	conns     map[*conn]bool
	links     map[[2]string]Link
	ports     int // number of ephemeral ports handed out
}

// New returns a network without hosts.
func New() *Network {
	n := &Network{
		listeners: map[int]*listener{},
		owners:    map[int]*Host{},
		conns:     map[*conn]bool{},
		links:     map[[2]string]Link{},
	}
	n.changed = sync.NewCond(&n.mu)
	return n
}

// SetLink changes the link between the hosts with the names a and b, also for their open connections.
func (n *Network) SetLink(a, b string, l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[[2]string{a, b}], n.links[[2]string{b, a}] = l, l
	n.changed.Broadcast()
	for c := range n.conns {
		c.changed.Broadcast()
	}
}

func (n *Network) linkLocked(from, to *Host) Link { return n.links[[2]string{from.name, to.name}] }

func (n *Network) ephemeralPortLocked() int {
	for {
		n.ports++
		if port := ephemeralMin + n.ports%(ephemeralMax-ephemeralMin); n.listeners[port] == nil {
			return port
		}
	}
}

// Host is one run of a process. It implements network.Network.
type Host struct {
	network *Network
	name    string
	crashed bool
}

// Host returns a new host. Hosts with the same name share their links, so a restarted process keeps them.
func (n *Network) Host(name string) *Host { return &Host{network: n, name: name} }

// Crash closes the host's listeners and connections, as the kernel does for a killed process. The host
// cannot open new ones.
func (h *Host) Crash() {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	h.crashed = true
	for _, l := range n.listeners {
		if l.host == h {
			l.failLocked()
		}
	}
	for c := range n.conns {
		if c.host == h {
			c.closeLocked()
		}
	}
	n.changed.Broadcast()
}

// Listen binds the port of address, or a free one if that is 0.
func (h *Host) Listen(_ context.Context, network, address string) (net.Listener, error) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	addr, err := resolve(address)
	switch {
	case err != nil:
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	case h.crashed:
		return nil, &net.OpError{
			Op:   "listen",
			Net:  network,
			Addr: addr,
			Err:  os.NewSyscallError("bind", syscall.ENETDOWN),
		}
	case n.listeners[addr.Port] != nil:
		return nil, &net.OpError{
			Op:   "listen",
			Net:  network,
			Addr: addr,
			Err:  os.NewSyscallError("bind", syscall.EADDRINUSE),
		}
	case addr.Port == 0:
		addr.Port = n.ephemeralPortLocked()
	}
	l := &listener{host: h, addr: addr, changed: sync.NewCond(&n.mu)}
	n.listeners[addr.Port] = l
	n.owners[addr.Port] = h
	return l, nil
}

// Dial connects to the port of address. It takes a round trip, and waits while the link is cut.
func (h *Host) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	addr, err := resolve(address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	n := h.network
	defer context.AfterFunc(ctx, func() { wake(n.changed) })()
	n.mu.Lock()
	defer n.mu.Unlock()
	for began := time.Now(); ; {
		var link Link
		l := n.listeners[addr.Port]
		if owner := n.owners[addr.Port]; owner != nil {
			link = n.linkLocked(h, owner)
		}
		answered := began.Add(2 * (latency + link.Delay))
		switch {
		case ctx.Err() == context.DeadlineExceeded:
			err = dialTimeoutError{}
		case ctx.Err() != nil:
			err = ctx.Err()
		case link.Cut && !h.crashed:
			n.changed.Wait()
		case time.Now().Before(answered):
			waitUntil(n.changed, answered)
		case h.crashed:
			err = os.NewSyscallError("connect", syscall.ENETDOWN)
		case l == nil:
			err = os.NewSyscallError("connect", syscall.ECONNREFUSED)
		default:
			return l.connectLocked(h, addr), nil
		}
		if err != nil {
			return nil, &net.OpError{Op: "dial", Net: network, Addr: addr, Err: err}
		}
	}
}

// dialTimeoutError behaves like the error of a [net.Dialer] whose deadline has passed.
type dialTimeoutError struct{}

func (dialTimeoutError) Error() string     { return "i/o timeout" }
func (dialTimeoutError) Timeout() bool     { return true }
func (dialTimeoutError) Temporary() bool   { return true }
func (dialTimeoutError) Is(err error) bool { return err == context.DeadlineExceeded }

// resolve takes every host name for 127.0.0.1.
func resolve(address string) (*net.TCPAddr, error) {
	host, service, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return nil, &net.AddrError{Err: "invalid port", Addr: service}
	}
	addr := &net.TCPAddr{IP: net.ParseIP(host), Port: int(port)}
	if host == "" {
		addr.IP = net.IPv4zero
	} else if addr.IP == nil {
		addr.IP = net.IPv4(127, 0, 0, 1)
	}
	return addr, nil
}

// waitUntil is c.Wait, but also returns at the given time unless that is zero.
func waitUntil(c *sync.Cond, at time.Time) {
	if !at.IsZero() {
		defer time.AfterFunc(time.Until(at), func() { wake(c) }).Stop()
	}
	c.Wait()
}

func wake(c *sync.Cond) {
	c.L.Lock()
	defer c.L.Unlock()
	c.Broadcast()
}

type listener struct {
	host    *Host
	addr    *net.TCPAddr
	changed *sync.Cond
	backlog []*conn
	closed  bool
}

func (l *listener) connectLocked(from *Host, dialed *net.TCPAddr) *conn {
	n := from.network
	client := newConnLocked(from, &net.TCPAddr{IP: dialed.IP, Port: n.ephemeralPortLocked()})
	server := newConnLocked(l.host, dialed)
	client.peer, server.peer = server, client
	l.backlog = append(l.backlog, server)
	l.changed.Broadcast()
	return client
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	for len(l.backlog) == 0 {
		if l.closed {
			return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
		}
		l.changed.Wait()
	}
	c := l.backlog[0]
	l.backlog = l.backlog[1:]
	return c, nil
}

func (l *listener) Close() error {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	if l.closed {
		return &net.OpError{Op: "close", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
	}
	l.failLocked()
	l.closed = true
	l.changed.Broadcast()
	return nil
}

// failLocked frees the port. Accept keeps waiting until the listener is closed.
func (l *listener) failLocked() {
	if open := l.host.network.listeners; open[l.addr.Port] == l {
		delete(open, l.addr.Port)
	}
	for _, c := range l.backlog {
		c.closeLocked()
	}
	l.backlog = nil
}
