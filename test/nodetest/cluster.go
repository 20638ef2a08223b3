package nodetest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kagami/client"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/testkit"
)

// Cluster is a multi-node cluster in this process. Data directories survive node restarts.
type Cluster struct {
	T       *testing.T
	Dir     string
	Peers   map[messages.NodeID]string
	Shared  []string                          // settings for all nodes
	PerNode func(id messages.NodeID) []string // optional settings for a single node
	Logs    *observer.ObservedLogs
	Logger  *zap.Logger
	Clock   clock.Clock // of the nodes that start from now on

	mu    sync.Mutex
	Nodes map[messages.NodeID]*Node
	disks map[messages.NodeID]*Disk
}

// NewCluster reserves peer addresses but starts no node. A failed test prints the end of the logs.
// Set KAGAMI_TEST_LOG to print all of them.
func NewCluster(t *testing.T, ids []messages.NodeID, options ...string) *Cluster {
	t.Helper()
	c := &Cluster{
		T:      t,
		Dir:    t.TempDir(),
		Peers:  map[messages.NodeID]string{},
		Shared: options,
		Clock:  clock.Wall{},
		Nodes:  map[messages.NodeID]*Node{},
		disks:  map[messages.NodeID]*Disk{},
	}
	level := zapcore.InfoLevel
	var core zapcore.Core
	core, c.Logs = observer.New(level)
	if os.Getenv("KAGAMI_TEST_LOG") != "" {
		d, err := zap.NewDevelopment()
		require.NoError(t, err)
		core = zapcore.NewTee(core, d.Core())
	}
	c.Logger = zap.New(core)
	for _, id := range ids {
		c.Peers[id] = FreeAddr(t)
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.printRecentLogs()
		}
		var closing sync.WaitGroup
		for id := range maps.Clone(c.Nodes) {
			closing.Go(func() { c.Stop(id) })
		}
		closing.Wait()
	})
	return c
}

func (c *Cluster) printRecentLogs() {
	const lines = 150
	var text strings.Builder
	all := c.Logs.All()
	for _, e := range all[max(0, len(all)-lines):] {
		fmt.Fprintf(&text, "%s %s %s %.400s\n",
			e.Time.Format("15:04:05.000"), e.Level, e.Message, fmt.Sprint(e.ContextMap()))
	}
	c.T.Logf("end of the nodes' logs:\n%s", &text)
}

// StartCluster starts nodes 1, 2 and 3.
func StartCluster(t *testing.T, settings ...string) *Cluster {
	t.Helper()
	c := NewCluster(t, []messages.NodeID{1, 2, 3}, settings...)
	c.Start(1, 2, 3)
	return c
}

// Addrs returns the Kafka addresses of the running nodes, in no particular order.
func (c *Cluster) Addrs() (addrs []string) {
	for _, n := range c.Nodes {
		addrs = append(addrs, n.Kafka())
	}
	return addrs
}

// DataDir returns a node's data directory.
func (c *Cluster) DataDir(id messages.NodeID) string {
	return filepath.Join(c.Dir, fmt.Sprint("n", id))
}

// Disk returns a node's disk, which keeps its state when the node restarts.
func (c *Cluster) Disk(id messages.NodeID) *Disk {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.disks[id] == nil {
		c.disks[id] = new(Disk)
	}
	return c.disks[id]
}

// Settings returns a node's configuration, with the overrides applied last.
func (c *Cluster) Settings(id messages.NodeID, overrides ...string) []string {
	peers := make([]string, 0, len(c.Peers))
	for _, p := range slices.Sorted(maps.Keys(c.Peers)) {
		peers = append(peers, fmt.Sprintf("%d@%s", p, c.Peers[p]))
	}
	out := Settings(c.DataDir(id), fmt.Sprint("node.id=", id), "kagami.journal.checkpoint.interval.ms=200",
		"kagami.journal.sync.interval.ms=60000",
		// These nodes never crash, so a missed heartbeat only means a busy machine.
		"kagami.cluster.node.timeout.ms=7500")
	if len(peers) > 0 {
		out = append(out, "cluster.peers="+strings.Join(peers, ","))
	}
	out = append(out, c.Shared...)
	if c.PerNode != nil {
		out = append(out, c.PerNode(id)...)
	}
	return append(out, overrides...)
}

// TryStart starts a node and waits until it serves clients or fails.
func (c *Cluster) TryStart(id messages.NodeID, overrides ...string) error {
	ctx, cancel := context.WithTimeout(c.T.Context(), testkit.Timeout)
	defer cancel()
	return c.TryStartContext(ctx, id, overrides...)
}

// TryStartContext is like TryStart, but gives up when ctx is done.
func (c *Cluster) TryStartContext(ctx context.Context, id messages.NodeID, overrides ...string) error {
	n, err := launch(ctx, c.Settings(id, overrides...), c.Disk(id), c.Clock,
		c.Logger.With(zap.Int32("test_node", int32(id))))
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Nodes[id] = n
	return nil
}

// Start starts nodes concurrently and requires all of them to succeed.
func (c *Cluster) Start(ids ...messages.NodeID) {
	c.T.Helper()
	require.NoError(c.T, <-c.StartAsync(ids...))
}

// Stop shuts a node down cleanly. It does nothing if the node is already stopped.
func (c *Cluster) Stop(id messages.NodeID) {
	c.mu.Lock()
	n := c.Nodes[id]
	delete(c.Nodes, id)
	c.mu.Unlock()
	if n == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()
	if err := n.Close(ctx); err != nil {
		c.T.Errorf("stop node %d: %v", id, err)
	}
}

// Connect returns clients that bootstrap from the given node.
func (c *Cluster) Connect(id messages.NodeID) (*client.Client, *kgo.Client, *kadm.Client) {
	c.T.Helper()
	return Connect(c.T, c.Nodes[id].Kafka())
}

// AwaitEqualReplicas waits until nodes a and b hold the same bytes for every partition of a topic.
func (c *Cluster) AwaitEqualReplicas(topic string, partitions int32, a, b messages.NodeID) {
	c.T.Helper()
	read := func(id messages.NodeID, p int32) (string, error) {
		r, err := c.Nodes[id].Replicas.Get(messages.TopicPartition{Topic: topic, Partition: p})
		if err != nil {
			return "", err
		}
		log := r.Log()
		if log.End() == log.LogStart() {
			return fmt.Sprint(log.LogStart()), nil
		}
		chunk, err := log.Read(log.LogStart(), 64<<20, log.End(), true)
		if err != nil {
			return "", err
		}
		defer chunk.Release()
		bytes, err := chunk.ReadAll()
		return fmt.Sprint(log.LogStart(), log.End()) + string(bytes), err
	}
	for p := range partitions {
		testkit.Await(c.T, fmt.Sprintf("%s-%d of nodes %d and %d", topic, p, a, b), func() error {
			x, errX := read(a, p)
			y, errY := read(b, p)
			if err := errors.Join(errX, errY); err != nil {
				return err
			}
			if x != y {
				return fmt.Errorf("%d and %d bytes", len(x), len(y))
			}
			return nil
		})
	}
}

// StartAsync starts nodes in the background. The channel receives their combined result.
func (c *Cluster) StartAsync(ids ...messages.NodeID) <-chan error {
	out := make(chan error, 1)
	go func() {
		errs := make([]error, len(ids))
		var each sync.WaitGroup
		for i, id := range ids {
			each.Go(func() { errs[i] = c.TryStart(id) })
		}
		each.Wait()
		out <- errors.Join(errs...)
	}()
	return out
}
