package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	pool "github.com/libp2p/go-buffer-pool"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/messages"
)

// registration is the handler of a service and its running calls.
type registration struct {
	handle  Handler
	running sync.WaitGroup

	mu      sync.Mutex
	cancels map[*request]context.CancelCauseFunc // nil once the service has stopped
}

// Serve handles the requests of a service with h, concurrently, until stop is called. stop cancels
// the running handlers and waits for them, and is idempotent. Serve may be called again for the
// same service only after stop.
func (t *Transport) Serve(s Service, h Handler) (stop func(), err error) {
	r := &registration{handle: h, cancels: map[*request]context.CancelCauseFunc{}}
	stopRelay, err := t.bus.Serve(t.bus.NodeRelay(t.bus.Node(), s.String()),
		func(ctx context.Context, payload []byte) []byte {
			return t.serveRelayed(ctx, s, payload)
		})
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.handlers[s] = r
	return func() { r.stop(); stopRelay() }, nil
}

// begin records a running call. It returns false if the service has stopped.
func (r *registration) begin(call *request, cancel context.CancelCauseFunc) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cancels == nil {
		return false
	}
	r.cancels[call] = cancel
	r.running.Add(1)
	return true
}

func (r *registration) end(call *request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.cancels, call)
	r.running.Done()
}

func (r *registration) stop() {
	r.mu.Lock()
	for _, cancel := range r.cancels {
		cancel(cluster.ErrClosed)
	}
	r.cancels = nil
	r.mu.Unlock()
	r.running.Wait()
}

// handle runs the handler of a request that arrived directly or over the bus.
func (t *Transport) handle(ctx context.Context, call *request) (out response) {
	t.mu.Lock()
	r := t.handlers[call.service]
	t.mu.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if r == nil || !r.begin(call, cancel) {
		return failure(bus.ErrNoResponders)
	}
	defer r.end(call)
	defer func() {
		if p := recover(); p != nil {
			t.log.Error("replication handler panicked", zap.Stringer("service", call.service), zap.Any("panic", p),
				zap.Stack("stack"))
			out = failure(bus.ErrHandler)
		}
	}()
	data, err := r.handle(ctx, call.header, call.body)
	if err = cmp.Or(err, checkSize(int64(len(data)), t.frameBytesMax())); err != nil {
		return failure(err)
	}
	return response{status: statusOK, data: data}
}

// serveRelayed handles a request that arrived over the bus. It returns the response followed by a
// status byte, or nothing for a malformed request.
func (t *Transport) serveRelayed(ctx context.Context, s Service, payload []byte) []byte {
	if len(payload) < relayPrefixSize {
		return nil
	}
	size := int64(binary.BigEndian.Uint32(payload))
	rest := payload[relayPrefixSize:]
	if size > int64(len(rest)) {
		return nil
	}
	body := pool.Get(len(rest[size:]))
	copy(body, rest[size:])
	r := t.handle(ctx, &request{service: s, header: rest[:size:size], body: body})
	return append(slices.Clip(r.data), r.status)
}

// acceptRetry is the pause after Accept fails, for example at the limit of open files.
const acceptRetry = 100 * time.Millisecond

// accept serves inbound connections. While the limit on open connections or on concurrent
// handshakes is reached, new connections wait in the listen backlog.
func (t *Transport) accept(ctx context.Context) {
	handshakes := semaphore.NewWeighted(2 * t.requests)
	connections := semaphore.NewWeighted(connectionsMax)
	for ctx.Err() == nil {
		socket, err := t.listener.Accept()
		if err != nil {
			if t.clock.Sleep(ctx, acceptRetry) == nil {
				t.log.Warn("accepting a replication connection failed; will retry", zap.Error(err))
			}
			continue
		}
		c := newConn(socket, tls.Server, t.serverTLS)
		if connections.Acquire(ctx, 1) != nil || handshakes.Acquire(ctx, 1) != nil {
			c.abort()
			return
		}
		t.spawn(func(ctx context.Context) {
			defer connections.Release(1)
			err := c.use(ctx, func() error {
				c.setDeadline(t.clock.Now().Add(handshakeTimeout))
				from, err := c.welcome(&t.self)
				handshakes.Release(1)
				for err == nil {
					err = t.serveRequest(ctx, c, t.link(from))
				}
				return err
			})
			t.log.Debug("replication connection closed", zap.Stringer("remote", socket.RemoteAddr()), zap.Error(err))
		})
	}
}

func (t *Transport) serveRequest(ctx context.Context, c *conn, from *link) error {
	c.setDeadline(t.clock.Now().Add(2 * idleTimeout))
	p, err := c.readRequestPrefix(t.frameBytesMax())
	if err != nil {
		return err
	}
	c.setDeadline(t.clock.Now().Add(p.timeout))
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, messages.ErrTimedOut)
	defer cancel()
	memory := from.lanes[p.service].receivedBytes
	size := min(p.headerSize+p.bodySize, receivedBytesMax)
	if err := memory.Acquire(ctx, size); err != nil {
		return fmt.Errorf("wait for memory: %w", err)
	}
	defer memory.Release(size)
	call := &request{service: p.service, header: make([]byte, p.headerSize)}
	if err := c.read(call.header); err != nil {
		return err
	}
	if call.body, err = readPooled(c.reader, p.bodySize); err != nil {
		return err
	}
	return c.writeResponse(t.handle(ctx, call), func() { c.setDeadline(t.clock.Now().Add(requestTimeout)) })
}
