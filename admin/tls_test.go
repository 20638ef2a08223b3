package admin

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/test/kafka/pki"
	"kagami/test/testkit"
)

// startTLS starts an HTTPS server and returns it with a client that trusts its certificate.
func startTLS(t *testing.T, cfg Config, log *zap.Logger) (*Server, *http.Client) {
	t.Helper()
	ca := pki.NewAuthority(t)
	node := ca.Issue(t, "node", time.Now().Add(time.Hour))
	cfg.Listen = "127.0.0.1:0"
	cfg.TLS = &tls.Config{
		MinVersion:   tls.VersionTLS12,
		Certificates: []tls.Certificate{{Certificate: [][]byte{node.Cert.Raw}, PrivateKey: node.Key}},
	}
	s, err := Start(t.Context(), cfg, fakeQueries{}, log)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close(context.Background())) })
	pool := x509.NewCertPool()
	pool.AddCert(ca.Cert)
	return s, &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool},
	}}
}

func checkLive(s *Server, c *http.Client) error {
	resp, err := c.Get("https://" + s.Addr() + "/healthz")
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		err = errors.New(resp.Status)
	}
	return errors.Join(err, resp.Body.Close())
}

func requireLive(t *testing.T, s *Server, c *http.Client) {
	t.Helper()
	require.NoError(t, checkLive(s, c))
}

func dialAndSend(t *testing.T, s *Server, bytes string) net.Conn {
	t.Helper()
	nc, err := net.Dial("tcp", s.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	_, err = io.WriteString(nc, bytes)
	require.NoError(t, err)
	return nc
}

// awaitClosed waits until the server has closed a connection.
func awaitClosed(t *testing.T, nc net.Conn) {
	t.Helper()
	require.NoError(t, nc.SetReadDeadline(time.Now().Add(testkit.Timeout)))
	_, err := io.ReadAll(nc)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the server did not close the connection")
	}
}

func TestStalledAndInvalidConnectionsAreClosed(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	s, c := startTLS(t, Config{HeaderTimeout: 2 * time.Second}, zap.New(core))
	var slow []net.Conn
	for _, bytes := range []string{
		"", "\x16", "\x16\x03\x01\x02\x00\x01", "s3cret garbage that is no TLS at all",
		"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
	} {
		slow = append(slow, dialAndSend(t, s, bytes))
	}
	for _, nc := range slow {
		awaitClosed(t, nc)
	}
	var nc net.Conn
	testkit.Await(t, "a handshake within the timeout", func() (err error) {
		if nc, err = tls.Dial("tcp", s.Addr(), c.Transport.(*http.Transport).TLSClientConfig); err == nil {
			_, err = io.WriteString(nc, "GET / HT")
		}
		return err
	})
	awaitClosed(t, nc)
	testkit.Await(t, "a request within the timeout", func() error { return checkLive(s, c) })
	require.NotEmpty(t, logs.FilterMessage("a connection to the admin HTTP server failed").All())
	for _, e := range logs.All() {
		require.NotContains(t, e.ContextMap()["error"], "s3cret")
	}
}

// A flood of half-open connections evicts the oldest ones. It neither blocks health probes nor
// floods the log.
func TestConnectionFloodDoesNotBlockHealthProbes(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	s, c := startTLS(t, Config{}, zap.New(core))
	var held []net.Conn
	for range silentMax + 20 {
		held = append(held, dialAndSend(t, s, "\x16"))
	}
	requireLive(t, s, c)
	for _, nc := range held[:20] {
		awaitClosed(t, nc)
	}
	for range 3 * logLinesPerMinute {
		nc := dialAndSend(t, s, "garbage garbage")
		awaitClosed(t, nc)
	}
	// Doubled because the test may span two of the log's one-minute rate limit windows.
	require.LessOrEqual(t, logs.Len(), 2*logLinesPerMinute)
	requireLive(t, s, c)
}

func TestLoopbackOnlyRejectsExternalAddress(t *testing.T) {
	_, err := Start(t.Context(), Config{Listen: "0.0.0.0:0", LoopbackOnly: true}, fakeQueries{}, zap.NewNop())
	require.ErrorIs(t, err, ErrNotLoopback)
	s, err := Start(t.Context(), Config{Listen: "localhost:0", LoopbackOnly: true}, fakeQueries{}, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, s.Close(t.Context()))
}
