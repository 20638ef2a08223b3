package broker

import (
	"bufio"
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/wire"
)

const (
	acceptPause    = 50 * time.Millisecond
	readBufferSize = 8 << 10
	// requestsAhead is the number of requests queued per connection while another is handled. One
	// is enough to overlap network and disk I/O.
	requestsAhead = 1
)

// conn is a client connection, served by two goroutines:
//
//	socket -> reader -> queue -> handler -> socket
type conn struct {
	redirects redirects // used only by the goroutine that handles requests
	pipeline  producePipeline

	s        *Server
	listener *listener
	nc       net.Conn
	host     string
	id       int64
	log      *zap.Logger
	w        *frameWriter
	requests int64 // number of requests decoded; accessed only by the handler goroutine

	principal string       // the client's identity for ACL checks; accessed only by the handler goroutine
	session   *saslSession // nil without SASL; accessed only by the handler goroutine

	toHost hostConn // used only by a guest

	// These four are accessed only by the handler goroutine.
	pace            fetchPace
	relay           sourceRelay
	hasShareSession bool
	shareSettings   *cachedShareSettings

	evictionEntry *list.Element // entry in Server.unauthenticated; guarded by Server.mu

	queue          chan frame
	disconnected   chan struct{} // closed when the reader exits
	disconnectOnce sync.Once
	cancel         context.CancelCauseFunc // cancels the requests in progress; guarded by mu
	mu             sync.Mutex
	stopped        bool
	pending        atomic.Int32 // requests read but not yet completed
	// idleSince is when the handler goroutine began to wait for a client, in Unix nanoseconds, or 0.
	idleSince atomic.Int64
	// operator is set once the client has sent a request that uses the failover budgets. It is
	// accessed only by the reader goroutine.
	operator bool
}

func newConn(s *Server, l *listener, nc net.Conn, host string, id int64) *conn {
	if l.TLS != nil {
		nc = tls.Server(nc, l.TLS)
	}
	c := &conn{
		s: s, listener: l, nc: nc, host: host, id: id,
		log:          s.log.With(zap.String("client", nc.RemoteAddr().String()), zap.Int64("connection", id)),
		queue:        make(chan frame, requestsAhead),
		disconnected: make(chan struct{}),
	}
	c.w = newFrameWriter(nc, !s.cfg.NoSendfile, &s.copyBuffers, func() {
		_ = nc.SetWriteDeadline(s.clock.Now().Add(s.cfg.WriteTimeout))
	})
	return c
}

// run authenticates the client and serves requests until the connection closes. Requests that were
// already read are handled even after the client disconnects, because acks=0 producers close right
// after sending.
func (c *conn) run(ctx context.Context) {
	ctx, cancel := context.WithCancelCause(ctx)
	c.mu.Lock()
	c.cancel = cancel
	c.mu.Unlock()
	c.log.Debug("connection opened", zap.String("listener", c.listener.Name))

	defer c.toHost.close()
	defer c.relay.close()
	r := bufio.NewReaderSize(c.nc, readBufferSize)
	if err := c.authenticate(ctx, r); err != nil {
		cancel(net.ErrClosed)
		_ = c.nc.Close()
		c.logClose(err)
		return
	}
	c.s.exemptFromEviction(c)
	readerDone := make(chan error, 1)
	quit := make(chan struct{})
	who := messages.Requester{Principal: c.principal, Host: c.host}
	go func() { readerDone <- c.readRequests(ctx, who, r, quit) }()

	err := c.serveRequests(ctx)
	close(quit)
	cancel(net.ErrClosed)
	_ = c.nc.Close()
	readErr := <-readerDone
	if err == nil {
		err = readErr
	}
	for f := range c.frames { // free the requests that will not be handled
		f.release(c)
	}
	c.endShareSessions(ctx)
	c.logClose(err)
}

// logClose logs why the connection closed. Only protocol violations and unexpected errors are
// warnings. Resets are routine, because consumers disconnect mid-response whenever they rebalance
// or exit.
func (c *conn) logClose(err error) {
	switch {
	case err == nil, errors.Is(err, io.EOF) && !errors.Is(err, errFrameTruncated), errors.Is(err, net.ErrClosed),
		errors.Is(err, ErrServerClosed), errors.Is(err, errOtherBroker), errors.Is(err, errNodeFenced):
		c.log.Debug("connection closed")
	case errors.Is(err, os.ErrDeadlineExceeded):
		c.log.Debug("closed client connection after a read or write timeout", zap.Error(err))
	case errors.Is(err, syscall.EPIPE), errors.Is(err, syscall.ECONNRESET):
		c.log.Debug("connection closed by client", zap.Error(err))
	case errors.Is(err, errHandshake), errors.Is(err, errAuthentication), errors.Is(err, errRequestBeforeAuth):
		// Already logged as an authentication failure.
		c.log.Debug("closed client connection that failed to authenticate", zap.Error(err))
	default:
		c.s.connLog.warn("closed client connection because of an error", c.clientLogField(),
			zap.Int64("connection", c.id), zap.String("listener", c.listener.Name), zap.Error(err))
	}
}

// readRequests queues request frames until reading fails or quit is closed.
func (c *conn) readRequests(ctx context.Context, who messages.Requester, r *bufio.Reader, quit <-chan struct{}) error {
	defer close(c.queue)
	defer c.disconnectOnce.Do(func() { close(c.disconnected) })
	limits := frameLimits{largest: c.s.cfg.RequestBytesMax, small: c.s.cfg.SmallRequestBytesMax}
	for {
		var budgets *budgets
		stall := &stallDetector{c: c}
		f, err := readFrame(r, limits, frameHooks{
			beforeHeaderRead: c.resetReadDeadline,
			afterHeaderRead: func(key int16) {
				budgets = c.budgetsFor(who, key)
				stall.budget = budgets.frames
			},
			beforeBodyRead: stall.check,
			grow: func(n int, reservedBytes int64) (int64, error) {
				return budgets.frames.resize(ctx, c, reservedBytes, n)
			},
		})
		f.budgets = budgets
		if err != nil {
			f.release(c)
		}
		switch {
		case err == nil:
		case c.isStopped():
			return ErrServerClosed
		case errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, errFrameTruncated) && c.pending.Load() > 0:
			continue // a client that is waiting for a response is not idle
		default:
			return fmt.Errorf("read request: %w", err)
		}
		limits.previous = len(f.body)
		c.pending.Add(1)
		select {
		case c.queue <- f:
		case <-quit:
			f.release(c)
			return nil
		}
	}
}

// resetReadDeadline sets the read deadline to the idle timeout from now. If midFrame is true, part
// of a request has arrived and is occupying memory, so FrameTimeout applies if it is shorter.
func (c *conn) resetReadDeadline(midFrame bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	timeout := c.s.cfg.IdleTimeout
	if midFrame {
		timeout = min(timeout, c.s.cfg.FrameTimeout)
	}
	if !c.stopped {
		_ = c.nc.SetReadDeadline(c.s.clock.Now().Add(timeout))
	}
}

// stallDetector disconnects clients that send a request body too slowly.
type stallDetector struct {
	c        *conn
	budget   *memoryBudget
	since    time.Time // start of the current measurement interval (stallInterval)
	got      int       // bytes of the request body received before that interval
	progress time.Time // end of the last interval in which data arrived
}

const (
	stallInterval = 2 * time.Second
	// stallBytesMin is the number of bytes of a request that must arrive per stallInterval while
	// other connections wait for memory. A slower client is disconnected.
	stallBytesMin = 4 << 10
)

// check sets the next read deadline, or returns an error if the request has stalled: either no data
// arrived for FrameTimeout, or the request arrives slowly while it occupies memory that other
// connections are waiting for. got is the number of body bytes received so far.
func (d *stallDetector) check(got int, reservedBytes int64) error {
	now := d.c.s.clock.Now()
	if d.since.IsZero() {
		d.since = now
		d.progress = now
		d.got = got
	}
	if now.Sub(d.since) >= stallInterval {
		received := got - d.got
		if received > 0 {
			d.progress = now
		}
		if reservedBytes > 0 && received < stallBytesMin && d.budget.waiting.Load() > 0 {
			return fmt.Errorf("%d bytes in %s: %w", received, now.Sub(d.since), errOverloaded)
		}
		if now.Sub(d.progress) >= d.c.s.cfg.FrameTimeout {
			return os.ErrDeadlineExceeded
		}
		d.since = now
		d.got = got
	}
	d.c.mu.Lock()
	defer d.c.mu.Unlock()
	if d.c.stopped {
		return ErrServerClosed
	}
	_ = d.c.nc.SetReadDeadline(d.since.Add(stallInterval))
	return nil
}

func (c *conn) isStopped() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stopped
}

// stopReading stops the reader. Requests that were already read are still handled.
func (c *conn) stopReading() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	_ = c.nc.SetReadDeadline(time.Unix(1, 0))
}

// abort closes the connection and cancels its requests.
func (c *conn) abort() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	if c.cancel != nil {
		c.cancel(ErrServerClosed)
	}
	_ = c.nc.Close()
}

// evict aborts a connection to make room for others. It closes the TCP socket directly, because sending
// the TLS close alert could block on the client.
func (c *conn) evict() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	_ = c.socket().Close() // first, so that a canceled handler cannot begin a response
	if c.cancel != nil {
		c.cancel(ErrServerClosed)
	}
}

// socket returns the connection without its TLS layer.
func (c *conn) socket() net.Conn {
	if t, ok := c.nc.(*tls.Conn); ok {
		return t.NetConn()
	}
	return c.nc
}

// reset closes the connection with a TCP reset. Clients retry after a reset, whereas franz-go takes an
// orderly close before the first response as a sign of missing SASL settings and fails the request.
func (c *conn) reset() {
	if tcp, ok := c.socket().(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
		_ = tcp.Close()
	}
}

func (c *conn) serveRequests(ctx context.Context) error {
	for f := range c.frames {
		err := c.serveRequest(ctx, f)
		f.release(c)
		c.pending.Add(-1)
		if err != nil {
			return err
		}
	}
	return nil
}

// serveRequest decodes and handles one frame and writes the response. An error closes the
// connection.
func (c *conn) serveRequest(ctx context.Context, f frame) error {
	if c.s.guest != nil && !guestDecodes(f.key) {
		if ok, err := c.forward(ctx, f); ok {
			return err
		}
	}
	a := c.s.byKey[f.key]
	if a == nil && c.s.guest != nil { // a guest advertises more APIs than it can decode
		c.reset()
		return errOtherBroker
	}
	if a == nil {
		return fmt.Errorf("%w: key %d version %d", errAPIUnknown, f.key, f.version)
	}
	if f.version < a.min || f.version > a.max {
		if f.key == keyAPIVersions {
			return c.w.writeResponse(unsupportedAPIVersionsResponse(), f.correlation, false)
		}
		return fmt.Errorf("%w: %s version %d, supported versions are %d to %d",
			errAPIVersion, a.name, f.version, a.min, a.max)
	}
	began := c.s.clock.Now()
	if c.session.expired(f.key, began) {
		c.listener.auth.expiredKilled.Add(1)
		return errSessionExpired
	}
	r, releaseRequest, err := c.decode(ctx, a, f)
	defer releaseRequest()
	if errors.Is(err, errRequestTooLarge) && f.key != keyProduce { // a producer may expect no response
		resp := tooLargeResponse(a.newRequest(f.version), err)
		return errors.Join(err, c.w.writeResponse(resp, f.correlation, resp.IsFlexible() && f.key != keyAPIVersions))
	}
	if err != nil {
		return err
	}
	if c.s.guest != nil && altersConfigs(f.key) && !c.isAboutGuest(r.body) {
		if ok, err := c.forward(ctx, f); ok {
			return err
		}
	}
	release, err := f.budgets.acquireResponseSlot(ctx, f.key)
	if err != nil {
		return fmt.Errorf("%s: %w", a.name, err)
	}
	defer release()
	defer c.idleSince.Store(0)
	if waitsForOtherClients(f.key) {
		c.beginIdle()
	}
	if f.key == keyProduce {
		return c.serveProduces(ctx, &call{request: r, frame: f, release: releaseRequest})
	}
	rep := c.handle(ctx, r)
	if rep.fetch != nil {
		defer rep.fetch.release()
	}
	throttle := c.s.chargeQuotas(r, len(f.body), &rep, c.s.clock.Now().Sub(began))
	if err := c.writeReply(ctx, a, f, rep, throttle, release); err != nil {
		return err
	}
	if rep.closeAfter != nil {
		return rep.closeAfter
	}
	releaseRequest()
	c.mute(ctx, throttle)
	return nil
}

// beginIdle records that the connection's progress now depends on a client.
func (c *conn) beginIdle() { c.idleSince.Store(c.s.clock.Now().UnixNano()) }

// writeReply writes the response with its throttle time. It calls onEncoded after a response other
// than Fetch has been encoded and charged to the memory budget.
func (c *conn) writeReply(
	ctx context.Context, a *api, f frame, rep reply, throttle time.Duration, onEncoded func(),
) error {
	ms := int32((throttle + time.Millisecond - 1) / time.Millisecond)
	switch {
	case rep.drop != nil:
		if errors.Is(rep.drop, errOtherBroker) {
			onEncoded()
			if f.key == kmsg.DescribeConfigs.Int16() { // it is not about the guest itself
				if ok, err := c.forward(ctx, f); ok {
					return err
				}
			}
			c.reset()
		}
		return fmt.Errorf("%s: %w", a.name, rep.drop)
	case rep.silent:
		return nil
	case rep.fetch != nil:
		rep.fetch.throttle = ms
		c.beginIdle()
		return c.w.writeFetch(rep.fetch, f.correlation)
	}
	if t, ok := rep.resp.(kmsg.SetThrottleResponse); ok && ms > 0 {
		t.SetThrottle(ms)
	}
	buf := c.w.encode(rep.resp, f.correlation, rep.resp.IsFlexible() && f.key != keyAPIVersions)
	reservedBytes, err := f.budgets.responses.acquire(ctx, c, len(buf))
	onEncoded()
	if err != nil {
		return fmt.Errorf("%s: %w", a.name, err)
	}
	defer f.budgets.responses.release(c, reservedBytes)
	c.beginIdle()
	return c.w.write(buf)
}

// mute pauses request handling on this connection for d.
func (c *conn) mute(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	c.beginIdle()
	expired := make(chan struct{})
	stop := c.s.clock.AfterFunc(d, func() { close(expired) })
	defer stop()
	select {
	case <-expired:
	case <-c.disconnected:
	case <-c.s.stopping:
	case <-ctx.Done():
	}
}

// waitsForOtherClients reports whether an API blocks until another client acts.
func waitsForOtherClients(key int16) bool {
	return key == keyFetch || key == keyShareFetch || key == keyJoinGroup || key == keySyncGroup
}

// decode parses a frame into a request, after reserving the memory for decoding and handling it. The
// caller must call release, which is idempotent, once it has finished with the request.
func (c *conn) decode(ctx context.Context, a *api, f frame) (r *request, release func(), err error) {
	release = func() {}
	r = &request{
		api:          a,
		version:      f.version,
		body:         a.newRequest(f.version),
		listener:     c.listener.Name,
		conn:         c,
		disconnected: c.disconnected,
		log:          c.log,
	}
	failed := func(err error) (*request, func(), error) {
		return nil, release, fmt.Errorf("decode %s version %d: %w", a.name, f.version, err)
	}
	clientID, body, err := splitHeader(f.body, r.body.IsFlexible())
	if err != nil {
		return failed(err)
	}
	if a.key == kmsg.CreateTopics.Int16() && f.version >= createTopicsMirrorInfo {
		if body, r.mirrorIDs, err = extractMirrorInfo(body); err != nil {
			return failed(fmt.Errorf("%w: %w", errFrameMalformed, err))
		}
	}
	cost, err := requestCost(a, f.version, clientID, body)
	if err != nil {
		return failed(err)
	}
	if release, err = f.budgets.reserveRequest(ctx, c, cost); err != nil {
		return failed(err)
	}
	if err := r.body.ReadFrom(body); err != nil {
		return failed(fmt.Errorf("%w: %w", errFrameMalformed, err))
	}
	// An incremental fetch also works on the partitions that only its session lists.
	if fetch, ok := r.body.(*kmsg.FetchRequest); ok && fetch.SessionEpoch > sessionEpochInitial {
		release()
		if release, err = f.budgets.reserveRequest(ctx, c,
			cost+itemCost*c.s.sessions.partitionCount(fetch.SessionID)); err != nil {
			return failed(err)
		}
	}
	r.requester = messages.Requester{
		Principal: c.principal,
		ClientID:  clientID,
		Host:      c.host,
		RequestID: c.nextRequestID(),
	}
	r.requester.Invocation = wire.InvocationOf(r.body)
	return r, release, nil
}

// nextRequestID returns a cluster-wide unique ID made of the node ID, server start time, connection
// number and request number.
func (c *conn) nextRequestID() string {
	c.requests++
	return fmt.Sprintf("%d-%s-%d-%d", c.s.cfg.NodeID, strconv.FormatInt(c.s.started, 36), c.id, c.requests)
}

// anonymous is the principal of a client that didn't authenticate.
const anonymous = "User:ANONYMOUS"

// handle runs the API handler. A panic closes only this connection.
func (c *conn) handle(ctx context.Context, r *request) (rep reply) {
	defer r.recoverPanic(&rep.drop)
	if c.log.Core().Enabled(zap.DebugLevel) {
		c.log.Debug("handling request", zap.String("api", r.api.name), zap.Int16("version", r.version),
			zap.String("client_id", r.requester.ClientID))
	}
	if c.s.nodeFenced() {
		return c.s.handleOnFencedNode(ctx, r)
	}
	return r.api.handle(c.s, ctx, r)
}

// recoverPanic recovers from a panic, logs it and stores it in err. Every goroutine of a handler
// must defer recoverPanic.
func (r *request) recoverPanic(err *error) {
	if p := recover(); p != nil {
		r.log.Error("request handler panicked; closing the connection", zap.String("api", r.api.name),
			zap.Any("panic", p), zap.ByteString("stack", debug.Stack()))
		*err = fmt.Errorf("%w: %v", errHandlerPanic, p)
	}
}

var errHandlerPanic = errors.New("handler panicked")
