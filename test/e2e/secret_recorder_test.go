//go:build integration

package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/testkit"
)

// recorder captures the output of nodes and tools, keyed by where it came from, such as "tools" or
// "responses".
type recorder struct {
	t      *testing.T
	mu     sync.Mutex
	output map[string]*bytes.Buffer
}

func newRecorder(t *testing.T) *recorder {
	t.Helper()
	return &recorder{t: t, output: map[string]*bytes.Buffer{}}
}

func (r *recorder) add(who string, b []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.output[who] == nil {
		r.output[who] = &bytes.Buffer{}
	}
	r.output[who].Write(b)
}

// capturedOutput returns a copy of the captured output.
func (r *recorder) capturedOutput() map[string][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make(map[string][]byte, len(r.output))
	for who, b := range r.output {
		out[who] = bytes.Clone(b.Bytes())
	}
	return out
}

// recordingConn is a connection that records all bytes read.
type recordingConn struct {
	net.Conn
	keep func([]byte)
}

func (c recordingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.keep(b[:n])
	return n, err
}

// dial returns a dialer that records responses after TLS decryption.
func (r *recorder) dial(who string, config *tls.Config) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		var c net.Conn
		var err error
		if config == nil {
			c, err = (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, network, address)
		} else {
			c, err = (&tls.Dialer{Config: config}).DialContext(ctx, network, address)
		}
		if err != nil {
			return nil, err
		}
		return recordingConn{c, func(b []byte) { r.add(who, b) }}, nil
	}
}

// client returns a Kafka client whose responses are recorded.
func (r *recorder) client(address string, config *tls.Config, opts ...kgo.Opt) *kgo.Client {
	r.t.Helper()
	return testkit.Client(r.t, address, append([]kgo.Opt{
		client.MaxVersions(), kgo.RequestRetries(0), kgo.Dialer(r.dial("responses", config)),
	}, opts...)...)
}

// runTool runs a tool and records its output, whether or not it succeeds.
func (r *recorder) runTool(ctx context.Context, name string, args ...string) string {
	r.t.Helper()
	path, err := Program(name)
	require.NoError(r.t, err)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, args...).CombinedOutput()
	text := fmt.Sprintf("%s: %v\n%s", strings.Join(append([]string{name}, args[:min(1, len(args))]...), " "), err, out)
	r.add("tools", []byte(text))
	return text
}

// requestPage records an admin server response. An empty user sends no credentials.
func (r *recorder) requestPage(ctx context.Context, method, url, user, password string) {
	r.t.Helper()
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	require.NoError(r.t, err)
	if user != "" {
		req.SetBasicAuth(user, password)
	}
	resp, err := http.DefaultClient.Do(req)
	require.NoError(r.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(r.t, err)
	var head bytes.Buffer
	require.NoError(r.t, resp.Header.Write(&head))
	r.add("pages", append(head.Bytes(), body...))
}
