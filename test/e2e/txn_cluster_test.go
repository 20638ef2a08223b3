//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/test/testkit"
)

// txnClusterFaults lists the faults in the order in which the test injects them. "die at X" makes a
// node crash when it reaches the place in its code that is named X (a fault point).
var txnClusterFaults = []string{
	"die at marker.data.COMMIT.before",
	"SIGSTOP of the coordinator",
	"kill -9 of the coordinator",
	"die at transactions.store(PrepareCommit).after",
	"kill -9 of the leader",
	"move leaders",
	"die at marker.data.COMMIT.after",
	"die at marker.offsets.COMMIT.before",
	"rolling restart",
	"die at groups.store(COMMIT).after",
	"SIGSTOP of the leader",
	"die at transactions.store(CompleteCommit).before",
	"die at groups.store(pending offset).after",
	"isolation of the coordinator",
	"die at transactions.markers.before",
	"die at marker.data.ABORT.before",
	"kill -9 of the group's coordinator",
	"die at transactions.store(Ongoing).after",
	"die at transactions.markers.after",
	"SIGSTOP of the group's coordinator",
	"isolation of the leader",
	"die at transactions.store(PrepareAbort).after",
	"die at marker.offsets.COMMIT.after",
	"kill -9 of all",
}

// txnRounds returns the position in txnClusterFaults of the first fault to inject, counting from
// 1, and the number of faults. The default is one random fault.
func txnRounds(t *testing.T, seed uint64) (first, rounds int) {
	t.Helper()
	return EnvInt(t, "KAGAMI_TXN_CLUSTER_FIRST", 1+int(seed%uint64(len(txnClusterFaults)))), EnvInt(t,
		"KAGAMI_TXN_CLUSTER_ROUNDS", 1)
}

// txnFixture is a three-node cluster under transactional and consumer group workloads.
type txnFixture struct {
	*fixture
	history *TxnHistory
	groups  *GroupHistory
	topics  []string
}

// Nodes are killed, paused, isolated and restarted under exactly-once workloads and rebalancing
// groups. Every transaction must be atomic, none may hang, and all replicas must be identical.
// KAGAMI_TEST_TXN_PROTOCOL=consumer selects KIP-848, and KAGAMI_TXN_NATS=external uses external NATS
// servers.
func TestTransactionsStayAtomicUnderClusterFaults(t *testing.T) {
	seed := killSeed(t)
	first, rounds := txnRounds(t, seed)
	t.Logf("repeat with KAGAMI_TXN_CLUSTER_FIRST=%d KAGAMI_TXN_CLUSTER_ROUNDS=%d KAGAMI_KILL_SEED=%d go test -tags "+
		"integration -run TestTransactionsStayAtomicUnderClusterFaults ./test/e2e", first, rounds, seed)
	rng := rand.New(rand.NewPCG(seed, 11))
	nodes := startTxnNodes(t, map[string]string{
		"transaction.state.log.num.partitions": "3", "offsets.topic.num.partitions": "3",
		"group.initial.rebalance.delay.ms": "100",
	})
	w := &txnFixture{
		fixture: newClusterFixtureFor(t, nil, nodes),
		topics:  []string{txnIn, txnOut, txnWide, messages.TransactionStateTopic, messages.ConsumerOffsetsTopic},
	}
	w.createTopics(3, txnIn, txnOut, txnWide, groupIn)
	var err error
	w.history, err = StartTxnHistory(nodes.Bootstrap(), TxnHistoryOptions{
		Partitions: 3, Transformers: 3, Writers: 3, Timeout: 12 * time.Second,
		ConsumerProtocol: os.Getenv("KAGAMI_TEST_TXN_PROTOCOL") == "consumer",
	})
	require.NoError(t, err)
	defer w.history.Stop()
	w.groups, err = StartGroupHistory(nodes.Bootstrap(), 3, false)
	require.NoError(t, err)
	defer w.groups.Stop()
	w.awaitProgress()
	for i := first - 1; i < first-1+rounds; i++ {
		w.runFor(time.Duration(rng.IntN(500)) * time.Millisecond)
		fault := txnClusterFaults[i%len(txnClusterFaults)]
		began := time.Now()
		what := w.surviveTxnFault(fault, 1+rng.IntN(12))
		t.Logf("round %d: %s, %s; over after %v, %s",
			i+1, fault, what, time.Since(began).Round(time.Millisecond), w.history.Counts())
	}
	require.NoError(t, w.groups.Check(w.ctx, w.b))
	require.NoError(t, w.history.Check(w.ctx, w.b))
	t.Logf("%s; %d group offset commits", w.history.Counts(), w.groups.Acked())
	w.awaitReplicas(3, w.topics...)
	w.checkLeadership()
}

// createTopics creates topics on the Kagami cluster and waits until every node knows their
// leaders.
func (fix *fixture) createTopics(partitions int32, topics ...string) {
	fix.t.Helper()
	for _, topic := range topics {
		testkit.CreateTopic(fix.t, fix.b.cl, topic, partitions, -1)
	}
	fix.awaitLeadersAmong(fix.nodes.IDs(), topics...)
}

// awaitProgress waits until more transactions and offsets are committed.
func (f *txnFixture) awaitProgress() {
	f.t.Helper()
	at := f.history.Committed()
	acked := f.groups.Acked()
	testkit.Await(f.t, "more transactions", func() error {
		if n := f.history.Committed(); n < at+10 {
			return fmt.Errorf("%d transactions committed, previously %d: %s", n, at, f.history.Counts())
		}
		if n := f.groups.Acked(); n < acked+10 {
			return fmt.Errorf("%d group offsets committed, previously %d", n, acked)
		}
		return nil
	})
}

// surviveTxnFault injects one of txnClusterFaults, waits until transactions make progress, and
// undoes the fault. n is how often leaders move, or how often the node passes a "die at" point
// until it crashes. The result is a note for the test log.
func (f *txnFixture) surviveTxnFault(fault string, n int) string {
	f.t.Helper()
	kind, role, _ := strings.Cut(fault, " of the ")
	switch point, dies := strings.CutPrefix(fault, "die at "); {
	case dies:
		return f.crashAtFaultPoint(point, n)
	case kind == "isolation" && usesExternalNATS():
		return "skipped: nodes on external NATS cannot be isolated"
	case fault == "move leaders":
		f.moveLeaders(n)
		f.awaitProgress()
		return "all partitions"
	case fault == "rolling restart":
		for _, id := range f.nodes.IDs() {
			f.restart(id)
		}
		f.awaitProgress()
		return "each node"
	case fault == "kill -9 of all":
		for _, id := range f.nodes.IDs() {
			require.NoError(f.t, f.nodes.Node(id).Kill9())
		}
		require.NoError(f.t, f.nodes.Start(f.ctx, f.nodes.IDs()...))
		f.awaitISR(f.topics, f.nodes.IDs()...)
		f.awaitProgress()
		return "and started again"
	default:
		id := f.nodeWithTxnRole(role)
		undo := f.injectFault(kind, id)
		f.awaitLeadersAmong(f.nodes.Others(id), f.topics...)
		f.awaitProgress()
		undo()
		f.awaitISR(f.topics, f.nodes.IDs()...)
		f.electPreferredLeaders()
		return fmt.Sprintf("node %d", id)
	}
}

// injectFault kills, suspends or isolates a node, and returns a function that undoes the
// fault.
func (fix *fixture) injectFault(fault string, id int) (undo func()) {
	fix.t.Helper()
	switch fault {
	case "kill -9":
		require.NoError(fix.t, fix.nodes.Node(id).Kill9())
		return func() { require.NoError(fix.t, fix.nodes.Start(fix.ctx, id)) }
	case "SIGSTOP":
		require.NoError(fix.t, fix.nodes.Pause(id))
		return func() { require.NoError(fix.t, fix.nodes.Continue(id)) }
	case "isolation":
		require.NoError(fix.t, fix.nodes.Isolate(id))
		return func() { require.NoError(fix.t, fix.nodes.Reconnect(id)) }
	}
	fix.t.Fatalf("unknown fault %q", fault)
	return nil
}

// nodeWithTxnRole returns the id of the node that has a role: transaction coordinator of the first
// consume-transform-produce client, group coordinator, or leader of the output topic's partition
// 0.
func (f *txnFixture) nodeWithTxnRole(role string) int {
	f.t.Helper()
	topic := txnOut
	partition := int32(0)
	switch role {
	case "coordinator":
		topic = messages.TransactionStateTopic
		partition = messages.CoordinatorShard("transformer-0", 3)
	case "group's coordinator":
		topic = messages.ConsumerOffsetsTopic
		partition = messages.CoordinatorShard(txnGroup, 3)
	}
	var leader int
	testkit.Await(f.t, "the coordinator", func() error {
		d, err := f.b.Topic(f.ctx, topic)
		if err == nil {
			if leader = int(d.Partitions[partition].Leader); leader < 1 {
				err = errors.New("no leader for " + topic)
			}
		}
		return err
	})
	return leader
}

// restart restarts a node cleanly with the given environment variables, waits until it is back in
// every ISR, and elects the preferred leaders.
func (f *txnFixture) restart(id int, env ...string) {
	f.t.Helper()
	require.NoError(f.t, f.nodes.Node(id).Stop())
	f.nodes.Node(id).SetEnv(env...)
	require.NoError(f.t, f.nodes.Start(f.ctx, id))
	f.awaitISR(f.topics, f.nodes.IDs()...)
	f.electPreferredLeaders()
}

// crashAtFaultPoint makes a node crash the nth time it reaches the named place in its code. It
// waits until transactions make progress without the node, restarts it, and returns a note for the
// test log.
func (f *txnFixture) crashAtFaultPoint(point string, n int) string {
	f.t.Helper()
	role := "leader"
	switch {
	case strings.Contains(point, "groups"), strings.Contains(point, "offsets"):
		role = "group's coordinator"
	case strings.Contains(point, "transactions"):
		role = "coordinator"
	}
	id := f.nodeWithTxnRole(role)
	node := f.nodes.Node(id)
	require.NoError(f.t, node.Stop())
	node.SetEnv(fmt.Sprintf("KAGAMI_FAULT_POINT=%s:%d", point, n))
	// Tolerate a failed start if the process has exited, because the injected crash may happen
	// before the node is ready.
	if err := f.nodes.Start(f.ctx, id); err != nil && node.process.Running() {
		require.NoError(f.t, err)
	}
	testkit.Await(f.t, "the fault point", func() error {
		if node.process.Running() {
			f.electPreferredLeaders() // The node reaches the fault point only while it leads partitions.
			return fmt.Errorf("node %d hasn't reached %s", id, point)
		}
		return nil
	})
	f.awaitLeadersAmong(f.nodes.Others(id), f.topics...)
	f.awaitProgress()
	node.SetEnv()
	require.NoError(f.t, f.nodes.Start(f.ctx, id))
	f.awaitISR(f.topics, f.nodes.IDs()...)
	f.electPreferredLeaders()
	return fmt.Sprintf("node %d, time %d", id, n)
}

// electPreferredLeaders runs a best-effort preferred leader election.
func (f *txnFixture) electPreferredLeaders() {
	ctx, cancel := context.WithTimeout(f.ctx, 10*time.Second)
	defer cancel()
	var set kadm.TopicsSet
	for _, topic := range f.topics {
		for p := range int32(3) {
			set.Add(topic, p)
		}
	}
	// Ignore errors, because the election fails while the preferred replica is outside the ISR.
	_, _ = f.b.Admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, set)
}

// moveLeaders repeatedly rotates each partition's replica list and elects the new preferred
// leader.
func (f *txnFixture) moveLeaders(times int) {
	f.t.Helper()
	for range times {
		var req kadm.AlterPartitionAssignmentsReq
		for _, topic := range f.topics {
			d, err := f.b.Topic(f.ctx, topic)
			require.NoError(f.t, err)
			for p, detail := range d.Partitions {
				req.Assign(topic, p, slices.Concat(detail.Replicas[1:], detail.Replicas[:1]))
			}
		}
		got, err := f.b.Admin.AlterPartitionAssignments(f.ctx, req)
		require.NoError(f.t, err)
		require.NoError(f.t, got.Error())
		f.electPreferredLeaders()
		f.runFor(700 * time.Millisecond)
	}
}
