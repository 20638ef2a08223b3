package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	// windowBytes is how much a connection holds before a write waits for the reader.
	windowBytes = 1 << 20
	// packetBytes is the unit in which a throttled write arrives.
	packetBytes = 16 << 10
)

// packet is written data that the peer has not read yet.
type packet struct {
	data    []byte
	arrives time.Time
}

// conn is one end of a connection. The network's mutex guards it.
type conn struct {
	host    *Host
	addr    net.Addr
	peer    *conn
	changed *sync.Cond // signals every change that concerns a Read or Write of this end

	inbox      []packet
	inboxBytes int
	sendsAt    time.Time // when a throttled link has sent all that this end has written
	closed     bool

	readDeadline, writeDeadline time.Time
}

func newConnLocked(h *Host, addr net.Addr) *conn {
	c := &conn{host: h, addr: addr, changed: sync.NewCond(&h.network.mu)}
	h.network.conns[c] = true
	return c
}

func (c *conn) linkLocked() Link { return c.host.network.linkLocked(c.host, c.peer.host) }

func (c *conn) fail(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.addr, Addr: c.peer.addr, Err: err}
}

func hasPassed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

func (c *conn) Read(b []byte) (int, error) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for {
		next := c.readDeadline
		switch {
		case c.closed:
			return 0, c.fail("read", net.ErrClosed)
		case hasPassed(c.readDeadline):
			return 0, c.fail("read", os.ErrDeadlineExceeded)
		case len(b) == 0:
			return 0, nil
		case c.linkLocked().Cut:
		case len(c.inbox) == 0 && c.peer.closed:
			return 0, io.EOF
		case len(c.inbox) == 0:
		case hasPassed(c.inbox[0].arrives):
			return c.takeLocked(b), nil
		case next.IsZero() || c.inbox[0].arrives.Before(next):
			next = c.inbox[0].arrives
		}
		waitUntil(c.changed, next)
	}
}

// takeLocked moves the bytes that have arrived to b.
func (c *conn) takeLocked(b []byte) (n int) {
	for len(c.inbox) > 0 && n < len(b) && hasPassed(c.inbox[0].arrives) {
		first := &c.inbox[0]
		copied := copy(b[n:], first.data)
		n += copied
		first.data = first.data[copied:]
		if len(first.data) == 0 {
			*first = packet{}
			c.inbox = c.inbox[1:]
		}
	}
	if c.inboxBytes >= windowBytes {
		c.peer.changed.Broadcast()
	}
	c.inboxBytes -= n
	return n
}

func (c *conn) Write(b []byte) (n int, _ error) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for {
		link := c.linkLocked()
		switch {
		case c.closed:
			return n, c.fail("write", net.ErrClosed)
		case hasPassed(c.writeDeadline):
			return n, c.fail("write", os.ErrDeadlineExceeded)
		case c.peer.closed && !link.Cut:
			return n, c.fail("write", os.NewSyscallError("write", syscall.EPIPE))
		case n == len(b):
			return n, nil
		case c.peer.inboxBytes >= windowBytes:
			waitUntil(c.changed, c.writeDeadline)
		default:
			size := min(len(b)-n, packetBytes)
			c.sendLocked(link, b[n:n+size])
			n += size
		}
	}
}

func (c *conn) sendLocked(link Link, data []byte) {
	if now := time.Now(); c.sendsAt.Before(now) || link.BytesPerSecond == 0 {
		c.sendsAt = now
	}
	if link.BytesPerSecond > 0 {
		c.sendsAt = c.sendsAt.Add(time.Duration(len(data)) * time.Second / time.Duration(link.BytesPerSecond))
	}
	c.peer.inbox = append(c.peer.inbox, packet{bytes.Clone(data), c.sendsAt.Add(latency + link.Delay)})
	c.peer.inboxBytes += len(data)
	c.peer.changed.Broadcast()
}

func (c *conn) Close() error {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	c.closeLocked()
	return nil
}

func (c *conn) closeLocked() {
	c.closed = true
	c.inbox = nil
	delete(c.host.network.conns, c)
	c.changed.Broadcast()
	c.peer.changed.Broadcast()
}

func (c *conn) LocalAddr() net.Addr  { return c.addr }
func (c *conn) RemoteAddr() net.Addr { return c.peer.addr }

func (c *conn) SetDeadline(t time.Time) error {
	return c.setDeadlines(t, &c.readDeadline, &c.writeDeadline)
}
func (c *conn) SetReadDeadline(t time.Time) error  { return c.setDeadlines(t, &c.readDeadline) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadlines(t, &c.writeDeadline) }

func (c *conn) setDeadlines(t time.Time, deadlines ...*time.Time) error {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for _, d := range deadlines {
		*d = t
	}
	c.changed.Broadcast()
	return nil
}
