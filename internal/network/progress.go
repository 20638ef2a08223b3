package network

// A thin link is slow, not stuck. A fixed deadline for a whole message would fail every attempt to send one
// that is large enough, so the timeouts in this file limit only the time without progress.

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"kagami/internal/clock"
)

// PieceBytes is how much [WritePieces] writes at once, and so how much a peer must accept within a timeout.
const PieceBytes = 128 << 10

// readStepBytes is how much must arrive to renew a read deadline. A peer that sends only a byte now and then times out.
const readStepBytes = 4 << 10

// WritePieces writes b in pieces, and calls renew between them so that it can move the write deadline.
func WritePieces(c net.Conn, b []byte, renew func()) (written int, _ error) {
	for {
		n, err := c.Write(b[written:min(written+PieceBytes, len(b))])
		written += n
		if err != nil || written == len(b) {
			return written, err
		}
		renew()
	}
}

// WithSlidingDeadlines returns a connection that takes a deadline as a timeout, which starts again whenever
// enough data has moved in that direction. A deadline that is not in the future still interrupts a read or write at
// once. Put it below TLS, which reveals nothing until a whole record has arrived.
func WithSlidingDeadlines(c net.Conn) net.Conn {
	return &slidingConn{
		Conn:  c,
		read:  slidingDeadline{apply: c.SetReadDeadline},
		write: slidingDeadline{apply: c.SetWriteDeadline},
	}
}

type slidingConn struct {
	net.Conn
	read, write slidingDeadline
	received    atomic.Int64
}

func (c *slidingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.received.Add(int64(n))%readStepBytes < int64(n) {
		c.read.renew()
	}
	return n, err
}

func (c *slidingConn) Write(b []byte) (int, error) { return WritePieces(c.Conn, b, c.write.renew) }

func (c *slidingConn) SetReadDeadline(t time.Time) error  { return c.read.set(t) }
func (c *slidingConn) SetWriteDeadline(t time.Time) error { return c.write.set(t) }

func (c *slidingConn) SetDeadline(t time.Time) error {
	if err := c.read.set(t); err != nil {
		return err
	}
	return c.write.set(t)
}

// slidingDeadline is the deadline of one direction. Like the socket's, it is on the wall clock.
type slidingDeadline struct {
	apply func(time.Time) error

	mu      sync.Mutex    // keeps a renewal from undoing an interruption
	timeout time.Duration // not positive if there is no deadline to renew
}

func (d *slidingDeadline) set(t time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timeout = t.Sub(clock.Wall{}.Now())
	return d.apply(t)
}

func (d *slidingDeadline) renew() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timeout > 0 {
		_ = d.apply(clock.Wall{}.Now().Add(d.timeout)) // the next read or write reports a closed socket
	}
}

// progressBytes is how much data counts as progress for [Progress.WithTimeout]. A peer that sends only
// a byte now and then cannot keep a caller waiting.
const progressBytes = 16 << 10

// Progress counts the bytes that arrive from a peer. The zero value is ready, and safe for concurrent use.
type Progress struct {
	bytes atomic.Int64
	at    atomic.Pointer[time.Time] // when bytes last passed a multiple of progressBytes
}

// Write counts bytes that have just arrived. It never fails.
func (p *Progress) Write(b []byte) (int, error) {
	if total := p.bytes.Add(int64(len(b))); total%progressBytes < int64(len(b)) {
		p.at.Store(new(clock.Wall{}.Now()))
	}
	return len(b), nil
}

// Bytes returns how many bytes have arrived.
func (p *Progress) Bytes() int64 { return p.bytes.Load() }

// Watch returns a connection whose reads p counts.
func (p *Progress) Watch(c net.Conn) net.Conn { return watchedConn{c, p} }

type watchedConn struct {
	net.Conn
	progress *Progress
}

func (c watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	_, _ = c.progress.Write(b[:n])
	return n, err
}

// WithTimeout is like [context.WithTimeoutCause], except that progress starts the timeout again. The context
// therefore has no deadline, and only its cause tells a timeout from a cancellation.
func (p *Progress) WithTimeout(
	ctx context.Context, timeout time.Duration, cause error,
) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var wall clock.Wall
	var expire func()
	expire = func() {
		if at := p.at.Load(); at != nil && ctx.Err() == nil {
			if left := timeout - wall.Now().Sub(*at); left > 0 {
				wall.AfterFunc(left, expire) // it does nothing if ctx has ended by then
				return
			}
		}
		cancel(cause)
	}
	stop := wall.AfterFunc(timeout, expire)
	return ctx, func() {
		stop()
		cancel(nil)
	}
}
