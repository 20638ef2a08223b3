//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// TestTargetSeeds disturbs three nodes, their source and a target of three brokers while producers write. It then fails over
// or promotes. KAGAMI_TARGET_SEEDS is the number of seeds, and KAGAMI_TARGET_SEED the first.
func TestTargetSeeds(t *testing.T) {
	seeds, first := EnvInt(t, "KAGAMI_TARGET_SEEDS", 0), EnvInt(t, "KAGAMI_TARGET_SEED", 1)
	if seeds == 0 {
		t.Skip("run make target-faults")
	}
	c := startTargetCluster(t, kafka.Latest)
	for seed := first; seed < first+seeds; seed++ {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) { newTargetSeed(t, c, seed).run() }) {
			return
		}
	}
}

type targetSeed struct {
	*fedTarget
	c          *kafka.Cluster
	sourceNode *Node // Kagami, because its data can be restored from a copy
	topics     []string
	random     *rand.Rand
}

func newTargetSeed(t *testing.T, c *kafka.Cluster, seed int) *targetSeed {
	t.Helper()
	prefix := fmt.Sprintf("seed%d-", seed)
	s := &targetSeed{c: c, sourceNode: StartNode(t, NodeOptions{}), topics: []string{prefix + "plain", prefix + "txn"}, random: rand.New(rand.NewPCG(uint64(seed), 0))}
	fix := newClusterFixtureFor(t, nil, StartCluster(t, ClusterOptions{}))
	fix.a = connectSide(t, "A", s.sourceNode.Bootstrap())
	for _, topic := range s.topics {
		fix.createTopic(topic, 3, 1)
	}
	fix.runMirrorsTool("--create", "--mirror", "m", "--mirror-config", fix.writeMirrorConfig("bootstrap.servers="+s.sourceNode.Bootstrap()))
	s.fedTarget = fix.addTarget(c, prefix)
	t.Cleanup(func() { _, _ = s.onTarget.a.Admin.DeleteTopics(s.ctx, s.topics...) })
	return s
}

// startProducers writes to the source until stop is called. One producer commits and aborts transactions.
func (s *targetSeed) startProducers() (stop func()) {
	load, err := StartLoad(s.sourceNode.Bootstrap(), LoadOptions{Topics: s.topics[:1], Pause: 20 * time.Millisecond})
	require.NoError(s.t, err)
	cl := testkit.Client(s.t, s.sourceNode.Bootstrap(), kgo.TransactionalID("txn"), kgo.DefaultProduceTopic(s.topics[1]), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	running, cancel := context.WithCancel(s.ctx)
	var producing sync.WaitGroup
	producing.Go(func() {
		for i := 0; running.Err() == nil; i++ {
			value := fmt.Sprint(time.Now().UnixNano())
			err := errors.Join(cl.BeginTransaction(), cl.ProduceSync(s.ctx, kgo.StringRecord(value), kgo.StringRecord(value), kgo.StringRecord(value)).FirstErr())
			s.runFor(100 * time.Millisecond)
			if err := errors.Join(err, cl.EndTransaction(s.ctx, i%4 != 0)); err != nil {
				s.t.Errorf("transaction %d: %v", i, err)
				return
			}
		}
	})
	stop = sync.OnceFunc(func() {
		cancel()
		producing.Wait()
		require.NoError(s.t, load.Stop())
	})
	s.t.Cleanup(stop)
	return stop
}

// disturbKagami and disturbTarget each begin a fault, and return the function that ends it.
func (s *targetSeed) disturbKagami() (heal func() error) {
	id := 1 + s.random.IntN(3)
	if s.random.IntN(3) > 0 {
		id = s.nodeWithRole("controller", "m", s.topics[0])
	}
	switch s.random.IntN(4) {
	case 0:
		s.t.Logf("kill node %d", id)
		require.NoError(s.t, s.nodes.Node(id).Kill9())
		return func() error { return s.nodes.Start(s.ctx, id) }
	case 1:
		s.t.Logf("freeze node %d", id)
		require.NoError(s.t, s.nodes.Pause(id))
		return func() error { return s.nodes.Continue(id) }
	case 2:
		s.t.Logf("isolate node %d", id)
		require.NoError(s.t, s.nodes.Isolate(id))
		return func() error { return s.nodes.Reconnect(id) }
	}
	s.t.Log("unregister the guest")
	report, err := s.adm.Handback(s.ctx, messages.HandbackRequest{Action: messages.HandbackStatus, Mirror: "m", Standing: true})
	require.NoError(s.t, err)
	_, err = (&kmsg.UnregisterBrokerRequest{BrokerID: report.Guest.BrokerID}).RequestWith(s.ctx, s.onTarget.a.cl)
	require.NoError(s.t, err)
	return func() error { return nil }
}

func (s *targetSeed) disturbTarget() (heal func() error) {
	ids := []int{1 + s.random.IntN(3)}
	if s.random.IntN(4) == 0 {
		ids = s.c.IDs()
	}
	each := func(do func(id int) error) error {
		errs := make([]error, len(ids))
		var all sync.WaitGroup
		for i, id := range ids {
			all.Go(func() { errs[i] = do(id) })
		}
		all.Wait()
		return errors.Join(errs...)
	}
	if s.random.IntN(2) == 0 {
		s.t.Logf("freeze the brokers %v", ids)
		require.NoError(s.t, each(func(id int) error { return s.c.Process(id).Signal(syscall.SIGSTOP) }))
		return func() error { return each(func(id int) error { return s.c.Process(id).Signal(syscall.SIGCONT) }) }
	}
	s.t.Logf("kill the brokers %v", ids)
	require.NoError(s.t, each(s.c.Kill))
	return func() error { return each(func(id int) error { return s.c.Restart(s.ctx, id) }) }
}

// loseRecords restores the source from a copy, after the target has got later records. A broker of the target misses that.
func (s *targetSeed) loseRecords() {
	a, backup, topic, missing := s.sourceNode, filepath.Join(s.t.TempDir(), "data"), s.topics[0], 1+s.random.IntN(3)
	s.t.Logf("truncate the source while broker %d is down", missing)
	require.NoError(s.t, errors.Join(a.Stop(), os.CopyFS(backup, os.DirFS(a.DataDir())), a.Start(s.ctx)))
	require.NoError(s.t, Produce(s.ctx, a.Bootstrap(), topic, Records{Count: 300}))
	s.awaitFed(s.c.IDs(), topic)
	require.NoError(s.t, s.c.Kill(missing))
	require.NoError(s.t, errors.Join(a.Stop(), os.RemoveAll(a.DataDir()), os.CopyFS(a.DataDir(), os.DirFS(backup)), a.Start(s.ctx)))
	require.NoError(s.t, Produce(s.ctx, a.Bootstrap(), topic, Records{Count: 150 * (1 + s.random.IntN(3)), From: 1000}))
	s.awaitState("m", "FAILED", topic)
	s.runMirrorsTool("--recover", "--force", "--mirror", "m", "--topics", topic)
	s.awaitEqual(topic)
	require.NoError(s.t, s.c.Restart(s.ctx, missing))
}

func (s *targetSeed) run() {
	stop := s.startProducers()
	for range 2 {
		healKagami := s.disturbKagami()
		s.runFor(time.Duration(s.random.IntN(3000)) * time.Millisecond)
		heals := []func() error{healKagami, s.disturbTarget()}
		s.random.Shuffle(len(heals), func(i, j int) { heals[i], heals[j] = heals[j], heals[i] })
		for _, heal := range heals {
			s.runFor(time.Duration(s.random.IntN(8000)) * time.Millisecond)
			require.NoError(s.t, heal())
		}
	}
	stop()
	if s.random.IntN(2) == 0 {
		s.loseRecords()
	}
	s.awaitProtected()
	s.awaitFed(s.c.IDs(), s.topics...)

	before := s.snapshotLogs(s.b, s.topics...)
	stop = s.startProducers()
	s.runFor(2 * time.Second)
	if s.random.IntN(2) == 0 {
		s.t.Log("fail over")
		s.kagami(0, "failover", "--yes")
		s.onTarget.requireHandedBack(s.snapshotLogs(s.b, s.topics...))
		s.requireUsable(before, func() {})
	} else {
		s.t.Log("promote")
		s.promote(before)
	}
	stop()
	s.requireNoTrace(s.topics...)
}

// promote freezes all nodes, which continue with their old view of the target once it has accepted records.
func (s *targetSeed) promote(before map[messages.TopicPartition]logSnapshot) {
	for _, id := range s.nodes.IDs() {
		require.NoError(s.t, s.nodes.Pause(id))
	}
	res, err := Run(s.ctx, "kagami", "target", "promote", "--yes", s.settings)
	require.NoError(s.t, err)
	require.Zero(s.t, res.Code, res.Stderr)
	s.requireUsable(before, func() {
		for _, id := range s.nodes.IDs() {
			require.NoError(s.t, s.nodes.Continue(id))
		}
		s.awaitStatus("unlocked on the target without this cluster")
	})
}

// requireUsable requires that the target has the earlier records and no open transaction, and that it keeps what it accepts.
func (s *targetSeed) requireUsable(before map[messages.TopicPartition]logSnapshot, meanwhile func()) {
	for _, topic := range s.topics {
		require.NoError(s.t, s.transact(topic))
	}
	var accepted map[messages.TopicPartition]logSnapshot
	testkit.Await(s.t, "the end of all transactions", func() error {
		accepted = s.onTarget.snapshotLogs(s.onTarget.a, s.topics...)
		for tp, log := range accepted {
			if log.stable != log.End {
				return fmt.Errorf("%s is stable up to %d of %d", tp, log.stable, log.End)
			}
		}
		return nil
	})
	for tp, log := range before {
		require.GreaterOrEqual(s.t, len(accepted[tp].records[1]), len(log.records[1]), tp)
		require.Equal(s.t, log.records[1], accepted[tp].records[1][:len(log.records[1])], tp)
	}
	meanwhile()
	require.Equal(s.t, accepted, s.onTarget.snapshotLogs(s.onTarget.a, s.topics...))
}
