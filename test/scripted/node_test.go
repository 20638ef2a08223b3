package scripted

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"kagami/cmd/cli"
	"kagami/internal/network"
	"kagami/test/memnet"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// nodeHost is the name of a node's host in the test's network.
const nodeHost = "node"

// node runs `kagami server` in the test's process. Its addresses, data and log survive restarts.
type node struct {
	t                 *testing.T
	kafka, admin, dir string
	properties        []string
	log               testkit.Output

	host   *host
	cancel context.CancelFunc // nil while the node is down
	exited chan int           // receives the command's exit code
}

// startNode runs a node with default settings and key=value properties until the test ends.
func startNode(t *testing.T, properties ...string) *node {
	t.Helper()
	n := &node{t: t, kafka: nodetest.FreeAddr(t), admin: nodetest.FreeAddr(t), dir: filepath.Join(t.TempDir(), "data")}
	n.properties = append([]string{
		"listeners=PLAINTEXT://" + n.kafka, "kagami.admin.listen=" + n.admin, "log.dirs=" + n.dir,
	}, properties...)
	t.Cleanup(n.checkLog)
	t.Cleanup(n.stop)
	n.start()
	return n
}

// start starts the node on its existing data and waits until it serves clients.
func (n *node) start() {
	n.t.Helper()
	args := []string{"server"}
	for _, p := range n.properties {
		args = append(args, "--set", p)
	}
	n.host = &host{Host: virtual.Network().Host(nodeHost), open: map[string]int{}}
	ctx, cancel := context.WithCancel(network.With(context.Background(), n.host))
	n.cancel = cancel
	n.exited = make(chan int, 1)
	var stdout testkit.Output
	go func() { n.exited <- cli.Run(ctx, args, nil, &stdout, &n.log) }()
	testkit.Eventually(n.t, func() bool { return stdout.String() != "" || len(n.exited) > 0 }, "the node's start")
	require.Empty(n.t, n.exited, "the node has exited")
}

// stop shuts the node down gracefully, unless it is down already.
func (n *node) stop() {
	n.t.Helper()
	if n.cancel != nil {
		require.Zero(n.t, n.shutDown(), "the node's exit code")
	}
}

func (n *node) shutDown() (exitCode int) {
	n.cancel()
	n.cancel = nil
	return <-n.exited
}

// kill closes the node's connections and leaves its files as they are, untouched by the shutdown.
func (n *node) kill() {
	n.t.Helper()
	synctest.Wait() // No file changes during the copy, because the clock stands still.
	saved := n.dir + ".saved"
	require.NoError(n.t, os.CopyFS(saved, os.DirFS(n.dir)))
	n.host.Crash()
	n.shutDown()
	require.NoError(n.t, os.RemoveAll(n.dir))
	require.NoError(n.t, os.Rename(saved, n.dir))
}

// checkLog fails the test if the node logged a panic or an invariant violation. It prints the end of
// the log if the test has failed.
func (n *node) checkLog() {
	lines := strings.Split(n.log.String(), "\n")
	for _, line := range lines {
		if strings.Contains(line, "panic") || strings.Contains(line, "invariant") {
			n.t.Errorf("the node's log: %s", line)
		}
	}
	if n.t.Failed() {
		n.t.Logf("end of the node's log:\n%s", strings.Join(lines[max(0, len(lines)-60):], "\n"))
	}
}

// query returns the rows of an endpoint below /api, such as "mirrors".
func (n *node) query(path string) (rows []map[string]any) {
	n.t.Helper()
	resp, err := http.Get("http://" + n.admin + "/api/" + path)
	require.NoError(n.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(n.t, err)
	require.Equal(n.t, http.StatusOK, resp.StatusCode, "%s", body)
	require.NoError(n.t, json.Unmarshal(body, &rows))
	return rows
}

// command runs a subcommand of kagami, which must succeed.
func (n *node) command(args ...string) (stdout, stderr string) {
	n.t.Helper()
	var out, errs testkit.Output
	code := cli.Run(n.t.Context(), args, nil, &out, &errs)
	require.Zero(n.t, code, "%s%s", &out, &errs)
	return out.String(), errs.String()
}

// tool runs one of the Kafka tools against the node.
func (n *node) tool(name string, args ...string) (stdout, stderr string) {
	n.t.Helper()
	return n.command(append([]string{name, "--bootstrap-server", n.kafka}, args...)...)
}

// host is the network of one run of a node. It keeps track of outgoing connections.
type host struct {
	*memnet.Host

	mu   sync.Mutex
	open map[string]int // number of connections by address, including those that are being dialed
}

// Dial fails for names in the domain "invalid", as a resolver does.
func (h *host) Dial(ctx context.Context, protocol, address string) (net.Conn, error) {
	if name, _, _ := net.SplitHostPort(address); strings.HasSuffix(name, ".invalid") {
		return nil, &net.OpError{
			Op: "dial", Net: protocol, Err: &net.DNSError{Err: "no such host", Name: name, IsNotFound: true},
		}
	}
	h.count(address, 1)
	closed := sync.OnceFunc(func() { h.count(address, -1) })
	c, err := h.Host.Dial(ctx, protocol, address)
	if err != nil {
		closed()
		return nil, err
	}
	return &countedConn{c, closed}, nil
}

func (h *host) count(address string, change int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.open[address] += change
}

// connections returns the number of connections to address that the node has not closed.
func (h *host) connections(address string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.open[address]
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c *countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
