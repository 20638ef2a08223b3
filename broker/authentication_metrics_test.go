package broker

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/internal/clock"
	"kagami/test/testkit"
)

func withLogs(logs **observer.ObservedLogs) nodeOption {
	return func(w *fakeNode, _ *Config) {
		core, observed := observer.New(zap.WarnLevel)
		w.log, *logs = zap.New(core), observed
	}
}

// The authentication counters must count the same events as Kafka's, and each failure must be
// logged without the password.
func TestAuthenticationsAreCountedAndLogged(t *testing.T) {
	var logs *observer.ObservedLogs
	w := newFakeNode(t, withSASL(time.Hour), withLogs(&logs))
	clk := w.clk.(*stepClock)
	c := w.dial()
	idle := w.dial()
	c.authenticate("alice")
	idle.authenticate("bob")
	c.authenticate("alice")
	require.Equal(t, kerr.UnsupportedSaslMechanism.Code, w.dial().handshake(1, "GSSAPI").ErrorCode)
	wrong := w.dial()
	wrong.handshake(1, "PLAIN")
	require.Equal(t, kerr.SaslAuthenticationFailed.Code, wrong.sendSASLToken(1, "\x00mallory\x00wrong-0815").ErrorCode)
	scram := w.dial()
	scram.handshake(1, "SCRAM-SHA-256")
	first := scram.sendSASLToken(1, "n,,n=eve,r=abc")
	nonce, _, _ := strings.Cut(string(first.SASLAuthBytes), ",")
	require.Equal(t, kerr.SaslAuthenticationFailed.Code, scram.sendSASLToken(1, "c=biws,"+nonce+",p=AAAA").ErrorCode)
	early := w.dial()
	early.send(kmsg.NewPtrMetadataRequest())
	early.requireClosed()
	c.handshake(1, "PLAIN")
	require.Equal(t, kerr.SaslAuthenticationFailed.Code, c.sendSASLToken(1, plainToken("bob")).ErrorCode)
	clk.add(2 * time.Hour)
	idle.send(kmsg.NewPtrMetadataRequest())
	idle.requireClosed()
	testkit.Eventually(t, func() bool {
		return w.srv.AuthStats()[0].ExpiredKilled == 1 && w.srv.AuthStats()[0].Failed.Total == 4
	}, "counts")
	testkit.Eventually(t, func() bool {
		return logs.FilterMessage("closed client connection because of an error").Len() == 1
	}, "the expired session is logged")
	got := w.srv.AuthStats()[0]
	require.Equal(t, "PLAINTEXT", got.Listener)
	require.EqualValues(t, 2, got.Successful.Total)
	require.EqualValues(t, 1, got.Reauthenticated.Total)
	require.EqualValues(t, 1, got.FailedReauths.Total)
	require.Zero(t, got.HandshakeFailures)

	lines := map[string]string{} // log fields by user
	for _, e := range logs.FilterMessage("authentication failed").All() {
		f := e.ContextMap()
		require.NotEmpty(t, f["client"])
		require.Equal(t, "PLAINTEXT", f["listener"])
		require.NotEmpty(t, f["error"])
		lines[f["user"].(string)] = fmt.Sprint(f)
	}
	require.Len(t, lines, 4, "%v", lines) // two of the five failures share the empty user name
	require.Contains(t, lines["mallory"], "mechanism:PLAIN")
	require.Contains(t, lines["eve"], "mechanism:SCRAM-SHA-256")
	require.Contains(t, lines["bob"], "Cannot change principals")
	for _, e := range logs.All() {
		line := fmt.Sprint(e.Message, e.ContextMap())
		require.NotContains(t, line, "-4711")
		require.NotContains(t, line, "-0815")
	}
	require.Equal(t, 5, logs.FilterMessage("authentication failed").Len())
}

func TestAuthenticationFailureLogIsSampled(t *testing.T) {
	var logs *observer.ObservedLogs
	w := newFakeNode(t, withSASL(0), withLogs(&logs))
	const flood = 10 * logLinesPerMinute
	for range flood {
		c := w.dial()
		c.handshake(1, "PLAIN")
		require.Equal(t, kerr.SaslAuthenticationFailed.Code, c.sendSASLToken(1, "\x00mallory\x00wrong").ErrorCode)
		require.NoError(t, c.Close())
	}
	for range flood {
		c := w.dial()
		_, err := c.Write([]byte("GET / HTTP/1.1\r\n\r\n"))
		require.NoError(t, err)
		c.requireClosed()
	}
	require.EqualValues(t, flood, w.srv.AuthStats()[0].Failed.Total)
	require.Positive(t, w.srv.AuthStats()[0].Failed.Rate)
	// The limit is per message and minute, and the test may span two minutes.
	require.LessOrEqual(t, logs.Len(), 3*2*logLinesPerMinute)
}

func TestSampledLoggerReportsSuppressedLines(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	s := newSampledLogger(zap.New(core))
	for range logLinesPerMinute + 5 {
		s.warn("one")
	}
	s.warn("another")
	require.EqualValues(t, 5, logs.All()[logs.Len()-1].ContextMap()["suppressed_lines"])
}

func TestRateCounterExcludesOldEventsFromRate(t *testing.T) {
	var c rateCounter
	at := time.Unix(1000, 0)
	for range 60 {
		c.add(at)
	}
	require.Equal(t, AuthCount{60, 2}, c.totalAndRate(at.Add((rateSeconds-1)*time.Second)))
	require.Equal(t, AuthCount{60, 0}, c.totalAndRate(at.Add(rateSeconds*time.Second)))
	c.add(at.Add(rateSeconds * time.Second)) // a full window later, this event overwrites the oldest one-second bucket
	require.Equal(t, AuthCount{61, 1. / rateSeconds}, c.totalAndRate(at.Add((rateSeconds+1)*time.Second)))
}

// A rejected handshake counts as a failed authentication, but a port probe does not. The log must
// point out an expired server certificate.
func TestFailedTLSHandshakesAreCountedAndLogged(t *testing.T) {
	cert := selfSigned(t)
	var logs *observer.ObservedLogs
	w := newFakeNode(t, withLogs(&logs), func(_ *fakeNode, c *Config) {
		l := &c.Listeners[0]
		l.Protocol = ProtocolSSL
		l.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		l.Expires = func() time.Time { return time.Unix(1000, 0) }
	})
	pool := x509.NewCertPool()
	pool.AddCert(cert.Leaf)
	good, err := tls.Dial("tcp", w.addr, &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"})
	require.NoError(t, err)
	require.NoError(t, good.Close())
	_, err = tls.Dial("tcp", w.addr, &tls.Config{ServerName: "127.0.0.1"})
	require.Error(t, err)
	for _, text := range []string{"", "garbage, and no TLS"} {
		nc, err := net.Dial("tcp", w.addr)
		require.NoError(t, err)
		_, err = io.WriteString(nc, text)
		require.NoError(t, err)
		if text == "" {
			require.NoError(t, nc.Close())
		} else {
			_, _ = io.ReadAll(nc)
			require.NoError(t, nc.Close())
		}
	}
	testkit.Eventually(t, func() bool {
		return w.srv.AuthStats()[0].Failed.Total == 2 && w.srv.Connections() == 0
	}, "counts")
	got := w.srv.AuthStats()[0]
	require.EqualValues(t, 1, got.Successful.Total)
	require.EqualValues(t, 2, got.HandshakeFailures)
	require.Equal(t, time.Unix(1000, 0), got.Expires)
	require.Equal(t, 2, logs.FilterMessage("TLS handshake failed").Len())
	require.Equal(t, 2, logs.FilterFieldKey("certificate_expired_at").Len())
}

// delayClock records timer durations and fires the timers immediately.
type delayClock struct {
	stepClock
	mu    sync.Mutex
	waits []time.Duration
}

func (c *delayClock) AfterFunc(d time.Duration, f func()) func() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waits = append(c.waits, d)
	go f()
	return func() bool { return false }
}

func (c *delayClock) takeDelays() []time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := c.waits
	c.waits = nil
	return out
}

func TestFailedAuthenticationIsDelayed(t *testing.T) {
	const delay = 100 * time.Millisecond
	clk := &delayClock{}
	w := newFakeNode(t, withSASL(0), func(w *fakeNode, cfg *Config) {
		w.clk = clk
		cfg.Listeners[0].SASL.FailureDelay = delay
	})
	w.dial().authenticate("alice")
	require.NotContains(t, clk.takeDelays(), delay)
	c := w.dial()
	c.handshake(1, "PLAIN")
	require.Equal(t, kerr.SaslAuthenticationFailed.Code, c.sendSASLToken(1, "\x00alice\x00wrong").ErrorCode)
	require.Contains(t, clk.takeDelays(), delay, "a wrong password")
	require.Equal(t, kerr.UnsupportedSaslMechanism.Code, w.dial().handshake(1, "GSSAPI").ErrorCode)
	require.Contains(t, clk.takeDelays(), delay, "a mechanism that isn't offered")
	c = w.dial()
	c.handshake(0, "PLAIN")
	_, err := c.Write(append(kbin.AppendInt32(nil, 3), 0, 0, 0))
	require.NoError(t, err)
	c.requireClosed()
	require.Contains(t, clk.takeDelays(), delay, "a raw token")
}

// A connection that is waiting out connection.failed.authentication.delay.ms must be closed to
// make room for a new client, even if it has pipelined more requests.
func TestDelayedConnectionsCanBeEvicted(t *testing.T) {
	const limit = 8
	w := newFakeNode(t, withSASL(0), func(w *fakeNode, cfg *Config) {
		w.clk = clock.Wall{}
		cfg.ConnectionsMax = limit
		cfg.Listeners[0].SASL.FailureDelay = time.Hour
	})
	for range 5 * limit {
		c := w.dial()
		c.handshake(1, "PLAIN")
		for range 5 { // the first request fails; the other four queue up during the failure delay
			req := kmsg.NewPtrSASLAuthenticateRequest()
			req.Version = 1
			req.SASLAuthBytes = []byte("\x00alice\x00wrong")
			c.send(req)
		}
	}
	w.dial().authenticate("alice")
	testkit.Eventually(t, func() bool { return w.srv.Connections() <= limit }, "evicted connections close")
}
