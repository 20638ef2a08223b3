package broker

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"go.uber.org/zap"

	"kagami/broker/sasl"
)

// Limits for clients that have not authenticated yet.

const (
	// saslReceiveDefault is the default of sasl.server.max.receive.size.
	saslReceiveDefault = 512 << 10
	// requestsBeforeAuth is the maximum number of requests that a client may send before it is
	// authenticated.
	requestsBeforeAuth = 32
	// preAuthBytesMax is a separate memory budget for unauthenticated clients, so that they cannot
	// starve authenticated ones.
	preAuthBytesMax = 32 << 20
)

var (
	errHandshake         = errors.New("TLS handshake")
	errRequestBeforeAuth = errors.New("request before authentication")
	errAuthentication    = errors.New("not authenticated")
	errSessionExpired    = errors.New("SASL session expired without re-authentication")
)

// saslSession is a connection's SASL state. Only the handler goroutine accesses it.
type saslSession struct {
	cfg       *SASL
	mechanism *Mechanism    // the SASL mechanism that the latest SaslHandshake selected
	exchange  sasl.Exchange // non-nil while authentication is in progress
	failed    bool          // set once an authentication failure has been counted, so that it is not counted twice
	raw       bool          // tokens arrive without a request header (handshake v0)
	user      string        // the authenticated user name; "" until the first authentication succeeds
	since     time.Time     // time of the latest authentication
	expires   time.Time     // zero if the session never expires
}

// authenticate runs the TLS handshake and the SASL exchange, as the listener requires, and sets
// the principal.
func (c *conn) authenticate(ctx context.Context, r *bufio.Reader) (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.log.Error("authentication panicked; closing the connection", zap.Any("panic", p),
				zap.ByteString("stack", debug.Stack()))
			err = fmt.Errorf("%w: %v", errHandlerPanic, p)
		}
	}()
	c.principal = anonymous
	if c.listener.TLS == nil && c.listener.SASL == nil {
		return nil
	}
	deadline := c.s.clock.Now().Add(min(c.s.cfg.FrameTimeout, c.s.cfg.IdleTimeout))
	if t, ok := c.nc.(*tls.Conn); ok {
		if err := c.handshakeTLS(ctx, t, deadline); err != nil {
			c.recordHandshakeFailure(err)
			return fmt.Errorf("%w: %w", errHandshake, err)
		}
	}
	if c.listener.SASL == nil {
		c.recordAuthSuccess(false)
		return nil
	}
	c.session = &saslSession{cfg: c.listener.SASL}
	defer func() {
		// Also record a failure if the client skipped SASL, or disconnected after its token was
		// rejected but before the exchange ended.
		s := c.session
		rejected := errors.Is(err, errRequestBeforeAuth)
		if err != nil && s.exchange != nil {
			_, reason := s.exchange.Claim()
			rejected = rejected || reason != nil
		}
		if rejected && !s.failed {
			c.recordAuthFailure(err)
		}
	}()
	for n := 0; c.session.user == ""; n++ {
		if n >= requestsBeforeAuth {
			return fmt.Errorf("%w: %d requests", errRequestBeforeAuth, n)
		}
		if err := c.authenticateStep(ctx, r, deadline); err != nil {
			return err
		}
	}
	return nil
}

func (c *conn) handshakeTLS(ctx context.Context, t *tls.Conn, deadline time.Time) error {
	if err := c.setAuthDeadline(deadline); err != nil {
		return err
	}
	if err := t.HandshakeContext(ctx); err != nil {
		return err
	}
	certs := t.ConnectionState().PeerCertificates
	if c.listener.Protocol != ProtocolSSL || len(certs) == 0 || c.listener.User == nil {
		return nil
	}
	user, err := c.listener.User(certs[0])
	if err != nil {
		return err
	}
	c.principal = userPrefix + user
	c.recordPrincipal()
	return nil
}

const userPrefix = "User:"

// setAuthDeadline sets the socket deadline for authentication. It returns ErrServerClosed if the
// server has already stopped this connection.
func (c *conn) setAuthDeadline(deadline time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped {
		return ErrServerClosed
	}
	_ = c.nc.SetDeadline(deadline)
	return nil
}

// authenticateStep handles one request or raw token from an unauthenticated client.
func (c *conn) authenticateStep(ctx context.Context, r *bufio.Reader, deadline time.Time) error {
	limit := cmp.Or(c.session.cfg.ReceiveBytesMax, saslReceiveDefault)
	if err := c.setAuthDeadline(deadline); err != nil {
		return err
	}
	if c.session.raw {
		return c.handleRawSASLToken(ctx, r, limit, deadline)
	}
	f, err := readFrame(r, frameLimits{largest: limit, small: limit}, c.preAuthHooks(ctx, deadline))
	f.budgets = c.s.preAuth
	defer f.release(c)
	switch {
	case err != nil && c.isStopped():
		return ErrServerClosed
	case err != nil:
		return fmt.Errorf("read request before authentication: %w", err)
	}
	switch f.key {
	case keyAPIVersions, keySASLHandshake, keySASLAuthenticate:
		return c.serveRequest(ctx, f)
	default:
		return fmt.Errorf("%w: API key %d; check that the client's security.protocol uses SASL",
			errRequestBeforeAuth, f.key)
	}
}

// preAuthHooks returns the hooks for reading a frame from an unauthenticated client. They enforce
// the authentication deadline and take memory from the budget for unauthenticated clients.
func (c *conn) preAuthHooks(ctx context.Context, deadline time.Time) frameHooks {
	stall := &stallDetector{c: c, budget: c.s.preAuth.frames}
	return frameHooks{
		beforeHeaderRead: func(bool) {},
		// Return an error once the authentication deadline has passed. A socket deadline is not
		// enough, because readBody retries timed-out reads until this hook returns an error.
		beforeBodyRead: func(got int, held int64) error {
			if !c.s.clock.Now().Before(deadline) {
				return os.ErrDeadlineExceeded
			}
			return stall.check(got, held)
		},
		grow: func(n int, held int64) (int64, error) { return c.s.preAuth.frames.resize(ctx, c, held, n) },
	}
}

// handleRawSASLToken handles a length-prefixed token, as sent after SaslHandshake v0. That format has no
// error response, so a failure only closes the connection.
func (c *conn) handleRawSASLToken(ctx context.Context, r io.Reader, limit int, deadline time.Time) error {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return fmt.Errorf("read token: %w", err)
	}
	n := int(int32(binary.BigEndian.Uint32(size[:])))
	if n < 0 || n > limit {
		return fmt.Errorf("%w: token of %d bytes", errFrameSize, n)
	}
	f := frame{key: keySASLAuthenticate, budgets: c.s.preAuth}
	defer f.release(c)
	if err := f.readBody(r, n, 0, c.preAuthHooks(ctx, deadline)); err != nil {
		return fmt.Errorf("read token: %w", err)
	}
	response, err := c.handleSASLToken(ctx, f.body)
	if err != nil {
		return fmt.Errorf("%w: %w", errAuthentication, err)
	}
	return c.w.write(append(kbin.AppendInt32(nil, int32(len(response))), response...))
}

// handleSASLToken processes a client token, records the result and, on success, sets the principal.
func (c *conn) handleSASLToken(ctx context.Context, token []byte) ([]byte, error) {
	reauth := c.session.user != ""
	response, err := c.session.advanceExchange(ctx, c.s.clock.Now, token)
	switch {
	case err != nil:
		c.failAuthentication(ctx, err)
		return nil, err
	case c.session.exchange == nil: // the exchange is complete
		c.principal = userPrefix + c.session.user
		c.recordAuthSuccess(reauth)
		c.s.exemptFromEviction(c)
	}
	return response, nil
}

var errPrincipalChanged = fmt.Errorf("%w: Cannot change principals during re-authentication",
	sasl.ErrAuthenticationFailed)

// advanceExchange passes a client token to the SASL mechanism and returns its response. When
// authentication completes, it sets the user and the session's expiry time.
func (s *saslSession) advanceExchange(ctx context.Context, now func() time.Time, token []byte) ([]byte, error) {
	response, done, err := s.exchange.Next(ctx, token)
	if err != nil || !done {
		return response, err
	}
	who := s.exchange.Identity()
	if s.user != "" && who.User != s.user {
		return nil, errPrincipalChanged
	}
	at := now()
	s.exchange = nil
	s.raw = false
	s.user = who.User
	s.since = at
	s.expires = who.Expires
	if d := s.mechanism.MaxReauth; d > 0 && (s.expires.IsZero() || at.Add(d).Before(s.expires)) {
		s.expires = at.Add(d)
	}
	return response, nil
}

// lifetime returns the session lifetime to report to the client, or 0 for unlimited.
func (s *saslSession) lifetime() time.Duration {
	if s.expires.IsZero() || s.exchange != nil {
		return 0
	}
	return max(0, s.expires.Sub(s.since))
}

// expired reports whether a request with the given API key must be rejected because the session has
// expired. SASL requests remain allowed, so that the client can re-authenticate.
func (s *saslSession) expired(key int16, now time.Time) bool {
	canExpire := s != nil && s.user != "" && !s.expires.IsZero()
	isSASL := key == keySASLHandshake || key == keySASLAuthenticate
	return canExpire && now.After(s.expires) && !isSASL
}
