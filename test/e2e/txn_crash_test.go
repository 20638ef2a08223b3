//go:build integration

package e2e

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/testkit"
)

// txnPoints lists the name prefixes of the fault points (places in the code at which a test can
// inject a crash) that a node passes while it serves transactions and consumer groups.
var txnPoints = []string{
	"transactions.", "groups.", "marker.", "file.internal.", "file.data.", "journal.internal.", "journal.data.",
}

// A single node crashes at random fault points under transactional and consumer group workloads.
// KAGAMI_TXN_CRASHES sets the number of crashes.
func TestTransactionsStayAtomicAcrossNodeCrashes(t *testing.T) {
	seed := killSeed(t)
	crashes := EnvInt(t, "KAGAMI_TXN_CRASHES", 3)
	t.Logf("repeat with KAGAMI_TXN_CRASHES=%d KAGAMI_KILL_SEED=%d go test -tags integration -run "+
		"TestTransactionsStayAtomicAcrossNodeCrashes ./test/e2e", crashes, seed)
	rng := rand.New(rand.NewPCG(seed, 12))
	program, err := FaultServer()
	require.NoError(t, err)
	dir := t.TempDir()
	list := filepath.Join(dir, "points")
	props := map[string]string{
		"transaction.state.log.num.partitions": "3", "offsets.topic.num.partitions": "3",
		"group.initial.rebalance.delay.ms": "100",
	}
	compacted := rng.IntN(2) == 1 // Half of the runs also compact the coordinators' logs.
	if compacted {
		maps.Copy(props, map[string]string{
			"offsets.topic.segment.bytes": "65536", "transaction.state.log.segment.bytes": "65536",
			"log.cleaner.backoff.ms": "500",
		})
	}
	node := StartNode(t, NodeOptions{
		Dir: dir, Program: program, Env: []string{"KAGAMI_FAULT_LIST=" + list}, Properties: props,
	})
	ctx, cancel := context.WithTimeout(context.Background(), clusterTestTimeout)
	defer cancel()
	side, err := node.Side()
	require.NoError(t, err)
	defer side.Close()
	for _, topic := range []string{txnIn, txnOut, txnWide, groupIn} {
		testkit.CreateTopic(t, side.cl, topic, 3, 1)
	}
	history, err := StartTxnHistory(node.Bootstrap(), TxnHistoryOptions{
		Partitions: 3, Transformers: 2, Writers: 2, Timeout: 6 * time.Second, Compacted: compacted,
	})
	require.NoError(t, err)
	defer history.Stop()
	groups, err := StartGroupHistory(node.Bootstrap(), 3, compacted)
	require.NoError(t, err)
	defer groups.Stop()
	awaitTxns(ctx, t, history, 40)
	require.NoError(t, node.Kill9())
	points, times := readPoints(t, list)
	missed := 0
	for range crashes {
		point := points[rng.IntN(len(points))]
		node.SetEnv(fmt.Sprintf("KAGAMI_FAULT_POINT=%s:%d", point, 1+rng.IntN(min(times[point], 20))))
		if err := node.Start(ctx); err != nil && node.process.Running() {
			require.NoError(t, err)
		}
		reached, cancel := context.WithTimeout(ctx, 8*time.Second)
		err := testkit.Poll(reached, func() error {
			if node.process.Running() {
				return fmt.Errorf("%s isn't reached", point)
			}
			return nil
		})
		cancel()
		if err != nil {
			missed++
			require.NoError(t, node.Kill9())
		}
		t.Logf("%s, reached: %t, %s", point, err == nil, history.Counts())
	}
	node.SetEnv()
	require.NoError(t, node.Start(ctx))
	awaitTxns(ctx, t, history, 10)
	require.NoError(t, groups.Check(ctx, side))
	require.NoError(t, history.Check(ctx, side))
	t.Logf("%s; %d group offset commits; %d points of %d weren't reached",
		history.Counts(), groups.Acked(), missed, crashes)
}

// awaitTxns waits until the given number of additional transactions have committed.
func awaitTxns(ctx context.Context, t *testing.T, h *TxnHistory, more int) {
	t.Helper()
	at := h.Committed()
	ctx, cancel := context.WithTimeout(ctx, txnCheckTimeout)
	defer cancel()
	require.NoError(t, testkit.Poll(ctx, func() error {
		if n := h.Committed(); n < at+more {
			return fmt.Errorf("%d transactions committed, previously %d: %s", n, at, h.Counts())
		}
		return nil
	}))
}

// readPoints reads the file in which a node logged each fault point that it passed
// (KAGAMI_FAULT_LIST). It returns the points whose names have a prefix in txnPoints, and how often
// the node passed each.
func readPoints(t *testing.T, list string) (points []string, times map[string]int) {
	t.Helper()
	b, err := os.ReadFile(list)
	require.NoError(t, err)
	times = map[string]int{}
	for line := range strings.Lines(string(b)) {
		name := line[:strings.LastIndex(line, ":")]
		if slices.ContainsFunc(txnPoints, func(p string) bool { return strings.HasPrefix(name, p) }) {
			times[name]++
		}
	}
	require.Greater(t, len(times), 20)
	return slices.Sorted(maps.Keys(times)), times
}
