// Package nodetest runs real Kagami nodes inside the test process, where tests can inspect
// their components. [Start] starts one [Node], [StartPair] a source and a destination with a
// mirror between them, and [StartCluster] a three-node [Cluster]. Settings are key=value strings.
//
// Tests that need separate processes or Apache Kafka belong in test/e2e.
package nodetest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/internal/ports"
	"kagami/node"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// NoRebalanceDelay is the setting that lets a new group form immediately.
const NoRebalanceDelay = "group.initial.rebalance.delay.ms=0"

// Kafka returns the address of the PLAINTEXT listener.
func (n *Node) Kafka() string { return n.Addr("PLAINTEXT") }

// Node is a running node with access to its components.
type Node struct {
	*node.Node
	node.Components
	Config node.Config
	Disk   *Disk
}

// Settings returns the configuration of a small node on free ports, with the overrides applied
// last.
func Settings(dir string, overrides ...string) []string {
	return append([]string{
		"log.dirs=" + dir, "listeners=PLAINTEXT://127.0.0.1:0", "kagami.admin.listen=127.0.0.1:0",
		"mirror.state.topic.num.partitions=3", "mirror.metadata.refresh.interval.ms=1000",
		"offsets.topic.num.partitions=3",
	}, overrides...)
}

// Start starts a single-node cluster in dir. It is stopped when the test ends.
func Start(t *testing.T, dir string, overrides ...string) *Node {
	t.Helper()
	return StartWithLogger(t, zap.NewNop(), dir, overrides...)
}

// StartWithLogger is like Start, for tests that inspect the log.
func StartWithLogger(t *testing.T, log *zap.Logger, dir string, overrides ...string) *Node {
	t.Helper()
	n, err := launch(t.Context(), Settings(dir, overrides...), new(Disk), clock.Wall{}, log)
	require.NoError(t, err)
	t.Cleanup(func() { Stop(t, n) })
	return n
}

// TryStart is like Start, but returns the startup error instead of failing the test. The caller
// must stop the node.
func TryStart(t *testing.T, dir string, overrides ...string) (*Node, error) {
	t.Helper()
	return launch(t.Context(), Settings(dir, overrides...), new(Disk), clock.Wall{}, zap.NewNop())
}

func launch(ctx context.Context, settings []string, disk *Disk, clk clock.Clock, log *zap.Logger) (*Node, error) {
	cfg, err := node.LoadConfig("", settings)
	if err != nil {
		return nil, err
	}
	cfg.DiskSpace = disk.Space
	cfg.Clock = clk
	n, err := node.Start(ctx, cfg, log, zap.NewAtomicLevel())
	if err != nil {
		return nil, err
	}
	return &Node{n, n.Components(), cfg, disk}, nil
}

// Stop shuts a node down cleanly. It does nothing if the node is already stopped.
func Stop(t *testing.T, n *Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()
	require.NoError(t, n.Close(ctx))
}

// On virtual time, a test has all ports to itself. virtualPorts counts those that FreeAddr has returned.
const virtualPortMin = 20000

var virtualPorts atomic.Int32

// FreeAddr returns an unused loopback address.
func FreeAddr(t *testing.T) string {
	t.Helper()
	if virtual.Network() != nil {
		return ports.Addr(virtualPortMin + int(virtualPorts.Add(1)))
	}
	a, err := ports.FreeAddr()
	require.NoError(t, err)
	return a
}

// WriteFile writes text to path and returns path.
func WriteFile(t *testing.T, path, text string) string {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// SyncErrors returns, from the node's metrics, how often it failed to copy one kind of metadata
// from a source, such as "acl".
func (n *Node) SyncErrors(t *testing.T, kind string) int {
	t.Helper()
	return n.Counter(t, "kafka_server_mirror_metadata_manager_"+kind+"_sync_error_total")
}

// Counter returns the value of a metric. name includes the labels, if there are any.
func (n *Node) Counter(t *testing.T, name string) int {
	t.Helper()
	resp, err := http.Get(n.AdminURL() + "/metrics")
	require.NoError(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	_, value, _ := strings.Cut(string(text), "\n"+name+" ")
	var count float64
	_, err = fmt.Sscan(value, &count)
	require.NoError(t, err)
	return int(count)
}
