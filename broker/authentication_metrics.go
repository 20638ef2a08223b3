package broker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// AuthStats holds a listener's authentication counters, like Kafka's socket-server-metrics.
// Without SASL, a TLS handshake counts as an authentication.
type AuthStats struct {
	Listener string

	Successful, Failed             AuthCount // initial authentications
	Reauthenticated, FailedReauths AuthCount // re-authentications (KIP-368)
	ExpiredKilled                  int64     // connections closed because their session expired
	HandshakeFailures              int64     // failed TLS handshakes, including those that the client aborted
	// Expires is the expiry time of the listener's certificate, or zero without TLS.
	Expires time.Time
}

// AuthCount is a total since startup and a per-second rate over the last 30 seconds.
type AuthCount struct {
	Total int64
	Rate  float64
}

// authMetrics holds a listener's live counters and the logger for its failures.
type authMetrics struct {
	successful, failed, reauthenticated, failedReauths rateCounter
	expiredKilled, handshakeFailures, principalCount   atomic.Int64
	principals                                         sync.Map // a set

	log *sampledLogger
}

// AuthStats returns the counters of each listener in configuration order. It is safe for
// concurrent use and returns nothing before Listen.
func (s *Server) AuthStats() []AuthStats {
	s.mu.Lock()
	listeners := s.listeners
	s.mu.Unlock()
	now := s.clock.Now()
	out := make([]AuthStats, 0, len(listeners))
	for _, l := range listeners {
		one := AuthStats{
			Listener: l.Name, Successful: l.auth.successful.totalAndRate(now), Failed: l.auth.failed.totalAndRate(now),
			Reauthenticated: l.auth.reauthenticated.totalAndRate(now),
			FailedReauths:   l.auth.failedReauths.totalAndRate(now),
			ExpiredKilled:   l.auth.expiredKilled.Load(), HandshakeFailures: l.auth.handshakeFailures.Load(),
		}
		if l.Expires != nil {
			one.Expires = l.Expires()
		}
		out = append(out, one)
	}
	return out
}

// rateSeconds is the window over which rates are averaged.
const rateSeconds = 30

// rateCounter counts events in a ring of one-second buckets.
type rateCounter struct {
	mu    sync.Mutex
	total int64
	n     [rateSeconds]int64
	at    [rateSeconds]int64 // Unix time of each bucket in n
}

func (c *rateCounter) add(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.total++
	second := now.Unix()
	if i := second % rateSeconds; c.at[i] == second {
		c.n[i]++
	} else {
		c.at[i] = second
		c.n[i] = 1
	}
}

func (c *rateCounter) totalAndRate(now time.Time) AuthCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	var recent int64
	for i, at := range c.at {
		if now.Unix()-at < rateSeconds {
			recent += c.n[i]
		}
	}
	return AuthCount{Total: c.total, Rate: float64(recent) / rateSeconds}
}

// logLinesPerMinute limits how often each client-triggered message is logged, so that clients
// cannot fill the disk.
const logLinesPerMinute = 20

// sampledLogger is a logger limited to logLinesPerMinute per message.
type sampledLogger struct {
	log     *zap.Logger
	dropped *atomic.Int64
}

func newSampledLogger(log *zap.Logger) *sampledLogger {
	s := &sampledLogger{dropped: &atomic.Int64{}}
	count := zapcore.SamplerHook(func(_ zapcore.Entry, d zapcore.SamplingDecision) {
		if d&zapcore.LogDropped != 0 {
			s.dropped.Add(1)
		}
	})
	s.log = log.WithOptions(zap.WrapCore(func(core zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(core, time.Minute, logLinesPerMinute, 0, count)
	}))
	return s
}

// warn logs a warning unless the limit is reached. The next line that is logged reports how many
// were suppressed.
func (s *sampledLogger) warn(message string, fields ...zap.Field) {
	e := s.log.Check(zap.WarnLevel, message)
	if e == nil {
		return
	}
	if n := s.dropped.Swap(0); n > 0 {
		fields = append(fields, zap.Int64("suppressed_lines", n))
	}
	e.Write(fields...)
}

// loggedUserBytesMax is the length to which a client-supplied user name is truncated in the log.
const loggedUserBytesMax = 128

// failAuthentication records a failure and then waits for
// connection.failed.authentication.delay.ms.
func (c *conn) failAuthentication(ctx context.Context, err error) {
	c.recordAuthFailure(err)
	c.mute(ctx, c.session.cfg.FailureDelay)
}

func (c *conn) recordAuthFailure(err error) {
	s := c.session
	l := c.listener
	counter := &l.auth.failed
	if s.user != "" {
		counter = &l.auth.failedReauths
	}
	counter.add(c.s.clock.Now())
	mechanism := ""
	user := ""
	if s.mechanism != nil {
		mechanism = s.mechanism.Name()
	}
	if s.exchange != nil {
		var reason error
		if user, reason = s.exchange.Claim(); reason != nil {
			err = reason
		}
	}
	s.failed = true
	c.s.guest.reject(fmt.Errorf("SASL authentication of user %.100q failed", user))
	l.auth.log.warn("authentication failed", c.clientLogField(), zap.String("listener", l.Name),
		zap.String("mechanism", mechanism),
		zap.String("user", user[:min(len(user), loggedUserBytesMax)]),
		zap.Bool("reauthentication", s.user != ""), zap.Error(err))
}

func (c *conn) clientLogField() zap.Field { return zap.String("client", c.nc.RemoteAddr().String()) }

func (c *conn) recordAuthSuccess(reauth bool) {
	counter := &c.listener.auth.successful
	if reauth {
		counter = &c.listener.auth.reauthenticated
	}
	counter.add(c.s.clock.Now())
	c.recordPrincipal()
}

func (c *conn) recordPrincipal() {
	if m := &c.listener.auth; m.principalCount.Load() < principalsMax {
		if _, seen := m.principals.LoadOrStore(c.principal, nil); !seen {
			m.principalCount.Add(1)
		}
	}
}

// principalsMax limits the principals that a listener remembers.
const principalsMax = 1000

// Principals returns, in order, the first thousand principals that have authenticated on the named listener.
func (s *Server) Principals(listener string) (names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.listeners {
		for principal := range l.auth.principals.Range {
			name, _ := principal.(string)
			if l.Name == listener {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return names
}

// recordHandshakeFailure counts a failed TLS handshake. It logs a warning unless the client merely
// disconnected or timed out.
func (c *conn) recordHandshakeFailure(err error) {
	if errors.Is(err, io.EOF) || c.isStopped() {
		return // the client only checked that the port is open, or the server closed the connection
	}
	c.s.guest.reject(fmt.Errorf("the TLS handshake failed: %w", err))
	l := c.listener
	l.auth.handshakeFailures.Add(1)
	if errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, os.ErrDeadlineExceeded) {
		c.log.Debug("TLS handshake aborted", zap.Error(err))
		return
	}
	l.auth.failed.add(c.s.clock.Now()) // Kafka also counts a rejected handshake as a failed authentication
	fields := []zap.Field{c.clientLogField(), zap.String("listener", l.Name), zap.Error(err)}
	if l.Expires != nil {
		if end := l.Expires(); end.Before(c.s.clock.Now()) {
			fields = append(fields, zap.Time("certificate_expired_at", end))
		}
	}
	l.auth.log.warn("TLS handshake failed", fields...)
}
