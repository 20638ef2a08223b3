package e2e

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

const (
	// nodeStartTimeout allows for crash recovery on a loaded machine. A normal start takes under a
	// second.
	nodeStartTimeout = 2 * time.Minute
	nodeStopGrace    = 45 * time.Second
)

// NodeOptions configures a Kagami node. The zero value is valid for [StartNode].
type NodeOptions struct {
	Properties map[string]string // overrides for the harness's default properties
	Dir        string            // existing directory for config, data and log; defaults to a temporary one
	Program    string            // server binary; built from source by default
	Env        []string          // additional KEY=VALUE variables; see Node.SetEnv
	Host       string            // address of the listeners; default 127.0.0.1
	Listeners  []string          // additional listeners as NAME://host:port
	AdminTLS   *tls.Config       // client config for the admin port, if it uses HTTPS
	// DefaultTimers keeps the default refresh interval and backoffs of mirrors, which the harness
	// otherwise shortens.
	DefaultTimers bool
}

// Node is a `kagami server` process and its directory. Calls that start or stop it must not
// overlap.
type Node struct {
	dir, host   string
	port, admin int
	program     string
	env         []string
	settings    map[string]string
	adminTLS    *tls.Config
	process     *proc.Process
}

// StartNode runs a node for the duration of a test and waits until it is ready. If the test
// fails, it prints the last lines of the node's log.
func StartNode(tb testing.TB, opts NodeOptions) *Node {
	tb.Helper()
	if opts.Dir == "" {
		opts.Dir = tb.TempDir()
	}
	n, err := NewNode(context.Background(), opts)
	if err != nil {
		tb.Fatalf("start Kagami: %v", err)
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Logf("--- kagami:\n%s", n.process.Tail(60))
		}
		if err := n.Close(); err != nil {
			tb.Errorf("stop Kagami: %v", err)
		}
	})
	return n
}

// NewNode starts a node in opts.Dir, which is required. The caller must close it.
func NewNode(ctx context.Context, opts NodeOptions) (*Node, error) {
	n, err := PrepareNode(opts)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, nodeStartTimeout)
	defer cancel()
	if err := n.Start(ctx); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// PrepareNode is like [NewNode] but does not start the process.
func PrepareNode(opts NodeOptions) (*Node, error) {
	ports, err := proc.Ports(2)
	if err != nil {
		return nil, err
	}
	n := &Node{
		dir:      opts.Dir,
		host:     opts.Host,
		port:     ports[0],
		admin:    ports[1],
		program:  opts.Program,
		env:      opts.Env,
		adminTLS: opts.AdminTLS,
	}
	if n.program == "" {
		if n.program, err = Program("kagami"); err != nil {
			return nil, err
		}
	}
	if n.host == "" {
		n.host = "127.0.0.1"
	}
	all := map[string]string{
		"node.id":             "1",
		"listeners":           strings.Join(append([]string{"PLAINTEXT://" + n.Bootstrap()}, opts.Listeners...), ","),
		"log.dirs":            n.DataDir(),
		"kagami.admin.listen": n.AdminAddr(),
	}
	if !opts.DefaultTimers {
		all["mirror.metadata.refresh.interval.ms"] = "1000"
		all["mirror.fetch.backoff.ms"] = "200"
		all["mirror.failed.retry.initial.backoff.ms"] = "250"
	}
	maps.Copy(all, opts.Properties)
	n.settings = all
	return n, n.Configure(nil)
}

// Configure sets properties that take effect at the next start.
func (n *Node) Configure(more map[string]string) error {
	maps.Copy(n.settings, more)
	var text strings.Builder
	for _, k := range slices.Sorted(maps.Keys(n.settings)) {
		fmt.Fprintf(&text, "%s=%s\n", k, n.settings[k])
	}
	if err := os.WriteFile(n.configFile(), []byte(text.String()), 0o600); err != nil {
		return fmt.Errorf("write node properties: %w", err)
	}
	return nil
}

func (n *Node) configFile() string { return filepath.Join(n.dir, "server.properties") }

// DataDir returns the node's log.dirs.
func (n *Node) DataDir() string { return filepath.Join(n.dir, "data") }

// Bootstrap returns the address of the Kafka listener.
func (n *Node) Bootstrap() string { return net.JoinHostPort(n.host, strconv.Itoa(n.port)) }

// AdminAddr returns the address of the admin listener.
func (n *Node) AdminAddr() string { return net.JoinHostPort(n.host, strconv.Itoa(n.admin)) }

// Process returns the most recently started process.
func (n *Node) Process() *proc.Process { return n.process }

// Start starts the node on its existing data and waits until it is ready.
func (n *Node) Start(ctx context.Context) error {
	var err error
	n.process, err = proc.Start(proc.Spec{
		Name: "kagami", Path: n.program, Args: []string{"server", "--config", n.configFile()}, Env: n.env,
		Log: filepath.Join(n.dir, "kagami.log"),
	})
	if err != nil {
		return err
	}
	return n.Ready(ctx)
}

// SetEnv replaces the additional KEY=VALUE environment variables for future starts.
func (n *Node) SetEnv(env ...string) { n.env = env }

// SetProgram replaces the server binary for future starts.
func (n *Node) SetProgram(path string) { n.program = path }

// Ready waits until the node is alive and serves Kafka clients.
func (n *Node) Ready(ctx context.Context) error {
	err := testkit.Poll(ctx, func() error {
		if !n.process.Running() {
			return nil // Stop polling. The check after Poll reports that the node has exited.
		}
		if _, err := n.Get(ctx, "/healthz"); err != nil {
			return err
		}
		cl, err := testkit.NewClient(n.Bootstrap(), kgo.RequestRetries(0))
		if err != nil {
			return err
		}
		defer cl.Close()
		one, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, err = kadm.NewClient(cl).BrokerMetadata(one)
		return err
	})
	if err == nil && !n.process.Running() {
		err = fmt.Errorf("process exited: %w\n%s",
			errors.Join(n.process.Err(), errors.New("see its log")), n.process.Tail(30))
	}
	if err != nil {
		return fmt.Errorf("wait for node: %w", err)
	}
	return nil
}

// Kill9 sends SIGKILL and waits for the node to exit.
func (n *Node) Kill9() error { return n.process.Kill() }

// Stop shuts the node down gracefully and returns an error unless it exits successfully.
func (n *Node) Stop() error {
	if err := n.process.Stop(nodeStopGrace); err != nil {
		return err
	}
	if err := n.process.Err(); err != nil {
		return fmt.Errorf("clean stop: %w", err)
	}
	return nil
}

// Restart calls Stop and then Start.
func (n *Node) Restart(ctx context.Context) error {
	if err := n.Stop(); err != nil {
		return err
	}
	return n.Start(ctx)
}

// Close kills the process. It is idempotent.
func (n *Node) Close() error {
	if n.process == nil {
		return nil
	}
	return n.process.Kill()
}

// Get returns the body of an admin endpoint. Any status other than 200 is an error.
func (n *Node) Get(ctx context.Context, path string) ([]byte, error) {
	scheme := "http"
	client := http.DefaultClient
	if n.adminTLS != nil {
		scheme = "https"
		client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: n.adminTLS}}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+n.AdminAddr()+path, nil)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, fmt.Errorf("read response from %s: %w", path, err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("get %s: %s: %s", path, resp.Status, strings.TrimSpace(string(body)))
	}
	return body, nil
}

// Query returns the rows of an /api endpoint, such as "partitions" or "mirrors".
func (n *Node) Query(ctx context.Context, what string) ([]map[string]any, error) {
	body, err := n.Get(ctx, "/api/"+what)
	if err != nil {
		return nil, err
	}
	var rows []map[string]any
	if err := json.Unmarshal(body, &rows); err != nil {
		return nil, fmt.Errorf("read %s: %w", what, err)
	}
	return rows, nil
}

// Admin returns a client for the KIP-1279 APIs. The caller must close it.
func (n *Node) Admin() (*client.Client, error) { return client.New(kgo.SeedBrokers(n.Bootstrap())) }

// Side returns a client that reads the node's logs and offsets, to compare them with another
// cluster's. The caller must close it.
func (n *Node) Side() (*Side, error) { return NewSide("B", n.Bootstrap()) }
