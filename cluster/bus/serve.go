package bus

import (
	"context"
	"fmt"
	"runtime/debug"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/messages"
)

// service holds the subscription and the running handlers of one subject.
type service struct {
	bus     *Bus
	subject string
	handle  func(context.Context, []byte) ([]byte, error)
	sub     *nats.Subscription
	slots   chan struct{}
	running sync.WaitGroup
	ended   chan struct{} // closed once no further message can arrive
	drained sync.Once
	end     func()
}

// Serve handles requests to subject with h until stop is called. Up to HandlersMax handlers run
// concurrently. A panic in h is logged and returned to the requester as an error. Other nodes get
// ErrNoResponders until the subscription has propagated.
//
// stop waits for all received requests to complete. It is idempotent and must not be called from
// h.
func (b *Bus) Serve(subject string, h func(ctx context.Context, payload []byte) []byte) (stop func(), err error) {
	s, err := b.serve(subject, func(ctx context.Context, payload []byte) ([]byte, error) {
		return h(ctx, payload), nil
	})
	if err != nil {
		return nil, err
	}
	return func() { b.stop(s) }, nil
}

func (b *Bus) serve(subject string, h func(context.Context, []byte) ([]byte, error)) (_ *service, err error) {
	s := &service{
		bus:     b,
		subject: subject,
		handle:  h,
		slots:   make(chan struct{}, b.opts.HandlersMax),
		ended:   make(chan struct{}),
	}
	s.end = sync.OnceFunc(func() { close(s.ended) })
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, fmt.Errorf("serve %s: %w", subject, cluster.ErrClosed)
	}
	if s.sub, err = b.conn.Subscribe(subject, s.receive); err != nil {
		return nil, fmt.Errorf("serve %s: %w", subject, err)
	}
	// Let the queue hold several requests of the maximum size.
	if err := s.sub.SetPendingLimits(nats.DefaultSubPendingMsgsLimit, 8*b.opts.MessageBytesMax); err != nil {
		return nil, fmt.Errorf("serve %s: %w", subject, err)
	}
	s.sub.SetClosedHandler(func(string) { s.end() })
	// The server must register the subscription before Serve returns, or the first request could
	// find no responder.
	if err := b.conn.Flush(); err != nil {
		return nil, fmt.Errorf("serve %s: %w", subject, err)
	}
	b.served[s] = struct{}{}
	return s, nil
}

// stop ends the services and waits for their handlers.
func (b *Bus) stop(services ...*service) {
	for _, s := range services {
		s.drain()
	}
	for _, s := range services {
		<-s.ended
		s.running.Wait()
		b.mu.Lock()
		delete(b.served, s)
		b.mu.Unlock()
	}
}

// drain stops accepting requests and lets the queued ones run. If the NATS server is unresponsive,
// drain drops the queued requests instead, because draining would block for ten seconds and no
// response could be delivered.
func (s *service) drain() {
	s.drained.Do(func() {
		end := s.sub.Drain
		if !s.bus.ServerResponds() {
			end = s.sub.Unsubscribe
		}
		if err := end(); err != nil {
			s.bus.log.Warn("draining a bus subscription failed", zap.String("subject", s.subject), zap.Error(err))
			// The connection is already closed, so signal that no more messages will arrive.
			s.end()
		}
	})
}

const (
	pingTimeout = 2 * time.Second
	pingBackoff = 10 * time.Second
)

// ServerResponds reports whether the NATS server answers a ping. It caches a failure for
// pingBackoff, so that during a shutdown not every component waits for its own ping to time out.
func (b *Bus) ServerResponds() bool {
	if !b.conn.IsConnected() {
		return false
	}
	now := b.opts.Clock.Now().UnixNano()
	if since := b.unresponsiveSince.Load(); since > 0 && now-since < int64(pingBackoff) {
		return false
	}
	ok := b.conn.FlushTimeout(pingTimeout) == nil
	b.unresponsiveSince.Store(0)
	if !ok {
		b.unresponsiveSince.Store(now)
	}
	return ok
}

// receive starts a handler for a request. While HandlersMax handlers are running, it blocks the
// subscription's goroutine, which keeps further requests queued.
func (s *service) receive(m *nats.Msg) {
	s.slots <- struct{}{}
	s.running.Go(func() {
		defer func() { <-s.slots }()
		s.respond(m)
	})
}

func (s *service) respond(m *nats.Msg) {
	timeout := s.bus.opts.RequestTimeout
	if ms, err := strconv.ParseInt(m.Header.Get(headerTimeout), 10, 64); err == nil && ms > 0 {
		timeout = time.Duration(ms) * time.Millisecond
	}
	ctx, cancel := s.bus.newHandlerContext(timeout)
	defer cancel()
	reply := nats.NewMsg(m.Reply)
	out, err := s.callHandler(ctx, m.Data)
	if limit := s.bus.opts.MessageBytesMax; len(out) > limit {
		err = fmt.Errorf("request %s: response: %w: %d bytes, limit %d",
			s.subject, messages.ErrTooLarge, len(out), limit)
	}
	reply.Data = out
	if err != nil {
		reply.Header.Set(headerError, "true")
		reply.Data = EncodeError(err)
	}
	if m.Reply == "" {
		return
	}
	if err := s.bus.conn.PublishMsg(reply); err != nil {
		s.bus.log.Warn("sending a bus response failed", zap.String("subject", s.subject), zap.Error(err))
	}
}

func (s *service) callHandler(ctx context.Context, payload []byte) (_ []byte, err error) {
	defer s.bus.recoverHandler(s.subject, &err)
	return s.handle(ctx, payload)
}

// recoverHandler must be deferred. It turns a handler's panic into an error.
func (b *Bus) recoverHandler(subject string, err *error) {
	if p := recover(); p != nil {
		b.log.Error("bus handler panicked", zap.String("subject", subject), zap.Any("panic", p),
			zap.ByteString("stack", debug.Stack()))
		*err = fmt.Errorf("request %s: %w: panic", subject, ErrHandler)
	}
}
