// Package bustest runs clusters of embedded NATS servers for tests. Start with [StartCluster].
package bustest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/internal/ports"
	"kagami/messages"
	"kagami/test/testkit"
)

// Cluster is a group of NATS servers on loopback addresses. Each keeps its directory across
// restarts.
type Cluster struct {
	tb      testing.TB
	Dir     string
	Peers   map[messages.NodeID]string
	change  func(*bus.ServerOptions)
	Servers map[messages.NodeID]*bus.Server
}

// FreeAddress returns an unused loopback address.
func FreeAddress(tb testing.TB) string {
	tb.Helper()
	a, err := ports.FreeAddr()
	require.NoError(tb, err)
	return a
}

// NewCluster configures nodes 1 to n without starting them. change, if not nil, adjusts each
// server's options. NewCluster marks the test as parallel, because cluster tests mostly wait for
// elections.
func NewCluster(tb testing.TB, n int, change func(*bus.ServerOptions)) *Cluster {
	tb.Helper()
	if t, ok := tb.(*testing.T); ok {
		t.Parallel()
	}
	c := &Cluster{
		tb:      tb,
		Dir:     tb.TempDir(),
		Peers:   map[messages.NodeID]string{},
		change:  change,
		Servers: map[messages.NodeID]*bus.Server{},
	}
	for i := range n {
		c.Peers[messages.NodeID(i+1)] = FreeAddress(tb)
	}
	tb.Cleanup(func() {
		var closing sync.WaitGroup
		for _, s := range c.Servers {
			closing.Go(s.Close)
		}
		closing.Wait()
	})
	return c
}

// StartCluster configures nodes 1 to n with NewCluster and starts all of them.
func StartCluster(tb testing.TB, n int, change func(*bus.ServerOptions)) *Cluster {
	tb.Helper()
	c := NewCluster(tb, n, change)
	for id := range c.Peers {
		c.Start(id)
	}
	return c
}

// Options returns the options of a node's server.
func (c *Cluster) Options(id messages.NodeID) bus.ServerOptions {
	o := bus.ServerOptions{Node: id, Logger: zap.NewNop(), Cluster: &bus.ClusterOptions{
		Listen: c.Peers[id], Peers: c.Peers, StoreDir: c.StoreDir(id), SyncInterval: time.Minute,
		HeartbeatInterval: 50 * time.Millisecond, DeadAfter: 5 * time.Second, ElectionTimeout: ElectionTimeout(c.tb),
	}}
	if c.change != nil {
		c.change(&o)
	}
	return o
}

// StoreDir returns a node's JetStream directory.
func (c *Cluster) StoreDir(id messages.NodeID) string {
	return filepath.Join(c.Dir, bus.ServerName(id))
}

// Start starts a node's server in this process.
func (c *Cluster) Start(id messages.NodeID) *bus.Server {
	c.tb.Helper()
	s, err := bus.OpenServer(c.tb.Context(), c.Options(id))
	require.NoError(c.tb, err)
	c.Servers[id] = s
	return s
}

// Stop shuts a node's server down.
func (c *Cluster) Stop(id messages.NodeID) {
	c.Servers[id].Close()
	delete(c.Servers, id)
}

// Bus opens a bus on a running node. Test cleanup closes the bus before the servers.
func (c *Cluster) Bus(id messages.NodeID) *bus.Bus {
	return Open(c.tb, func(o *bus.Config) {
		o.Node = id
		o.Server = c.Servers[id]
	})
}

// Context returns a context that expires after testkit.Timeout. Unlike tb.Context, it is still valid when
// cleanup starts.
func Context(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(tb.Context()), testkit.Timeout, messages.ErrTimedOut)
	tb.Cleanup(cancel)
	return ctx
}

// ClusterID is the cluster ID of every test bus.
const ClusterID = "lBq12jYZRp-9wF3M9MPopg"

// Open opens a bus that is closed with the test. change may adjust its configuration.
func Open(tb testing.TB, change func(*bus.Config)) *bus.Bus {
	tb.Helper()
	o := bus.Config{ClusterID: ClusterID, Node: 1, Logger: zap.NewNop()}
	if change != nil {
		change(&o)
	}
	b, err := bus.Open(tb.Context(), o)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, b.Close()) })
	return b
}

// Handle serves the routes until the test ends.
func Handle(tb testing.TB, b *bus.Bus, routes ...bus.Route) {
	tb.Helper()
	stop, err := b.Handle(routes...)
	require.NoError(tb, err)
	tb.Cleanup(stop)
}

// OpenNodes opens the buses of nodes 1 to n, which share one server. change is as in Open.
func OpenNodes(tb testing.TB, n messages.NodeID, change func(*bus.Config)) map[messages.NodeID]*bus.Bus {
	tb.Helper()
	server, err := bus.OpenServer(tb.Context(), bus.ServerOptions{Node: 1, Logger: zap.NewNop()})
	require.NoError(tb, err)
	tb.Cleanup(server.Close)
	buses := map[messages.NodeID]*bus.Bus{}
	for id := range n {
		buses[id+1] = Open(tb, func(c *bus.Config) {
			c.Node = id + 1
			c.Server = server
			if change != nil {
				change(c)
			}
		})
	}
	return buses
}

// Serve registers a handler and fails the test on error.
func Serve(tb testing.TB, b *bus.Bus, subject string, h bus.Handler) (stop func()) {
	tb.Helper()
	stop, err := b.Serve(subject, h)
	require.NoError(tb, err)
	return stop
}

// electionEnv is the environment variable that sets the election timeout of all servers in a test
// process.
const electionEnv = "KAGAMI_TEST_ELECTION_TIMEOUT"

// ElectionTimeout returns the timeout that RunWithShortElections set for this process, or 0.
func ElectionTimeout(tb testing.TB) time.Duration {
	tb.Helper()
	text := os.Getenv(electionEnv)
	if text == "" {
		return 0
	}
	d, err := time.ParseDuration(text)
	require.NoError(tb, err)
	return d
}

// RunWithShortElections runs the named tests in a new process with a one-second election timeout.
// The timeout is global to a process, so it cannot be changed in the running test process.
func RunWithShortElections(t *testing.T, tests ...string) {
	t.Helper()
	t.Parallel()
	//nolint:gosec // runs the test binary itself
	cmd := exec.Command(os.Args[0], "-test.v", "-test.timeout=4m", "-test.run=^("+strings.Join(tests, "|")+")$")
	cmd.Env = append(os.Environ(), electionEnv+"=1s")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, name := range tests {
		require.Contains(t, string(out), "--- PASS: "+name)
	}
}

// SkewedClock is a wall clock that can jump, to simulate a suspended process.
type SkewedClock struct {
	clock.Wall
	ahead atomic.Int64
}

// SetAhead sets how far Now is ahead of the real time.
func (c *SkewedClock) SetAhead(d time.Duration) { c.ahead.Store(int64(d)) }

// Now returns the skewed time.
func (c *SkewedClock) Now() time.Time { return c.Wall.Now().Add(time.Duration(c.ahead.Load())) }
