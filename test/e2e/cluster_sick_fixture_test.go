//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	standbyTopic, standbyPartitions = "mirrored", 16
	historyTopic, probeTopic        = "history", "probe"
	// sickPartitions is the partition count of all other topics, so that each node leads one partition of each.
	sickPartitions = 3
)

// sickTopics lists the topics of a sickFixture, all of which have three replicas.
var sickTopics = []string{
	standbyTopic, historyTopic, probeTopic, txnIn, txnOut, txnWide,
	messages.TransactionStateTopic, messages.ConsumerOffsetsTopic, messages.MirrorStateTopic,
}

// sickFixture is a three-node cluster with default timers, running applications and a running mirror.
type sickFixture struct {
	*stubFixture
	writes       *ProduceHistory
	transactions *TxnHistory
	stopSource   func()         // stops the writes to the source; idempotent
	probes       errgroup.Group // new clients that must succeed during a fault
	failoverEnds map[int32]Ends // offsets of standbyTopic after the failover and a write; nil without a failover
}

// diskCluster returns the options of a cluster whose disks can fail. It skips the test if they cannot be mounted.
func diskCluster(t *testing.T) ClusterOptions {
	t.Helper()
	if _, err := os.Stat("/dev/loop-control"); err != nil || os.Geteuid() != 0 {
		t.Skip("disk faults need root and loop devices")
	}
	return ClusterOptions{DiskBytes: 2 << 30}
}

func newSickFixture(t *testing.T, opts ClusterOptions) *sickFixture {
	t.Helper()
	opts.DefaultTimers = true
	opts.Properties = map[string]string{
		"transaction.state.log.num.partitions": fmt.Sprint(sickPartitions),
		"offsets.topic.num.partitions":         fmt.Sprint(sickPartitions),
	}
	s := &sickFixture{stubFixture: withStubSource(t, StartCluster(t, opts), "")}
	s.createTopics(sickPartitions, historyTopic, probeTopic, txnIn, txnOut, txnWide)
	s.createStubTopics(5, map[string]int{standbyTopic: standbyPartitions})
	s.createStubMirror(scriptMirror)
	s.start(scriptMirror, standbyTopic)
	s.startSource()

	detail, err := s.b.Topic(s.ctx, historyTopic)
	require.NoError(t, err)
	s.writes, err = StartProduceHistory(s.nodes, detail)
	require.NoError(t, err)
	t.Cleanup(s.writes.Stop)
	s.transactions, err = StartTxnHistory(s.nodes.Bootstrap(), TxnHistoryOptions{
		Partitions: sickPartitions, Transformers: 1, Writers: 2, Timeout: 20 * time.Second,
		OtherIDs: slices.Collect(maps.Values(transactionalIDPerCoordinator())),
	})
	require.NoError(t, err)
	t.Cleanup(s.transactions.Stop)
	t.Cleanup(s.endFaults) // It runs first, because the histories flush their producers when they stop.

	s.awaitApplications()
	s.awaitFetching(scriptMirror, standbyTopic)
	s.awaitISR(sickTopics, s.nodes.IDs()...)
	s.awaitJournalCaughtUp()
	s.awaitEveryNodeLeads()
	return s
}

// endFaults removes the faults that a failed test has left.
func (s *sickFixture) endFaults() {
	err := s.nodes.HealDisks()
	for _, id := range s.nodes.IDs() {
		err = errors.Join(err, s.nodes.Continue(id))
		for _, other := range s.nodes.Others(id) {
			s.nodes.Mend(id, other)
		}
	}
	require.NoError(s.t, err)
}

// startSource appends to every partition of the source until stopSource is called.
func (s *sickFixture) startSource() {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		tick := time.NewTicker(250 * time.Millisecond)
		defer tick.Stop()
		for ; ctx.Err() == nil; <-tick.C {
			s.script.Update(func(st *stub.State) {
				for _, p := range st.Topics[standbyTopic].Partitions {
					p.Fill(1)
				}
			})
		}
	})
	s.stopSource = func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(s.stopSource)
}

// awaitApplications waits until the running clients have written to every partition and committed more transactions.
func (s *sickFixture) awaitApplications() {
	s.t.Helper()
	since := time.Now()
	committed := s.transactions.Committed()
	testkit.Await(s.t, "the running applications", func() error {
		if s.transactions.Committed() < committed+10 {
			return fmt.Errorf("transactions: %s; previously %d committed", s.transactions.Counts(), committed)
		}
		return s.writes.CheckProgress(since)
	})
}

func (s *sickFixture) awaitEveryNodeLeads() {
	s.t.Helper()
	testkit.Await(s.t, "every node to lead partitions", func() error {
		leaders, err := s.nodes.Node(1).Leaders(s.ctx, standbyTopic)
		for _, id := range s.nodes.IDs() {
			if !slices.Contains(leaders[standbyTopic], int32(id)) {
				return errors.Join(err, fmt.Errorf("the leaders are %v", leaders))
			}
		}
		return nil
	})
}

// dataShardLeader returns the leader of the journal stream that carries the partitions' operations.
func (s *sickFixture) dataShardLeader() int {
	s.t.Helper()
	var leader float64
	testkit.Await(s.t, "the journal's leader", func() error {
		rows, err := s.nodes.Node(1).Query(s.ctx, "journal")
		for _, row := range rows {
			leader, _ = row["streamLeader"].(float64)
			if row["shard"] != "meta" && leader > 0 {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the shards are %v", rows))
	})
	return int(leader)
}

func (s *sickFixture) checkReady(id int) error {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	_, err := s.nodes.Node(id).Get(ctx, "/readyz")
	return err
}

// bootstrapFrom returns the addresses of all nodes, beginning with the given one.
func (s *sickFixture) bootstrapFrom(first int) string {
	return s.nodes.BootstrapOf(append([]int{first}, s.nodes.Others(first)...)...)
}

// startProbe runs work in the background. Unless began is zero, it logs the time from then until the success.
func (s *sickFixture) startProbe(began time.Time, what string, work func() error) {
	s.probes.Go(func() error {
		if err := work(); err != nil {
			s.t.Logf("%s failed: %v", what, err)
			return fmt.Errorf("%s: %w", what, err)
		}
		if !began.IsZero() {
			s.t.Logf("%s succeeded %.1f s after the fault began", what, time.Since(began).Seconds())
		}
		return nil
	})
}

// startProbes starts new clients that write to every node, commit at every transaction coordinator and create a topic.
func (s *sickFixture) startProbes(ctx context.Context, began time.Time, newTopic string) {
	bootstrap := s.nodes.Bootstrap()
	s.startProbe(began, "writes", func() error { return writeToAll(ctx, bootstrap, probeTopic, sickPartitions) })
	s.startProbe(began, "CreateTopics", func() error { return createTopicWithRetries(ctx, bootstrap, newTopic) })
	s.startProbe(began, "transactions", func() error {
		var all errgroup.Group
		for _, id := range transactionalIDPerCoordinator() {
			all.Go(func() error { return testkit.Poll(ctx, func() error { return commitToAll(ctx, bootstrap, id) }) })
		}
		return all.Wait()
	})
}

// failOver runs `kagami failover` once, and then writes to every partition.
func (s *sickFixture) failOver(ctx context.Context, sick int) error {
	res, err := Run(ctx, "kagami", "failover", "--yes", "--timeout", "90s", "--bootstrap-server", s.bootstrapFrom(sick))
	if err != nil || res.Code != 0 {
		return errors.Join(err, fmt.Errorf("exit code %d:\n%s%s", res.Code, res.Stdout, res.Stderr))
	}
	if err := writeToAll(ctx, s.bootstrapFrom(sick), standbyTopic, standbyPartitions); err != nil {
		return err
	}
	side, err := NewSide("B", s.nodes.BootstrapOf(s.nodes.Others(sick)...), historyClient...)
	if err != nil {
		return err
	}
	defer side.Close()
	return testkit.Poll(ctx, func() (err error) {
		s.failoverEnds, err = side.TopicEnds(ctx, standbyTopic)
		return err
	})
}

func transactionalIDPerCoordinator() map[int32]string {
	ids := map[int32]string{}
	for n := 0; len(ids) < sickPartitions; n++ {
		id := fmt.Sprint("probe-", n)
		ids[messages.CoordinatorShard(id, sickPartitions)] = id
	}
	return ids
}

// withProbeClient calls use with a new client. It closes the client after a timeout, because an idempotent
// producer does not give up a record that is in flight.
func withProbeClient(
	ctx context.Context, bootstrap string, use func(context.Context, *kgo.Client) error, opts ...kgo.Opt,
) error {
	ctx, cancel := context.WithTimeout(ctx, testkit.Timeout)
	defer cancel()
	cl, err := newProducer(bootstrap, slices.Concat(historyClient, opts)...)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, cl.Close)
	return use(ctx, cl)
}

func recordPerPartition(topic string, partitions int32) (records []*kgo.Record) {
	for p := range partitions {
		records = append(records, &kgo.Record{Topic: topic, Partition: p, Value: []byte("probe")})
	}
	return records
}

// writeToAll writes one record to each partition of a topic.
func writeToAll(ctx context.Context, bootstrap, topic string, partitions int32) error {
	return withProbeClient(ctx, bootstrap, func(ctx context.Context, cl *kgo.Client) error {
		return cl.ProduceSync(ctx, recordPerPartition(topic, partitions)...).FirstErr()
	})
}

// commitToAll commits a transaction that writes to each partition of probeTopic.
func commitToAll(ctx context.Context, bootstrap, transactionalID string) error {
	return withProbeClient(ctx, bootstrap, func(ctx context.Context, cl *kgo.Client) error {
		if err := cl.BeginTransaction(); err != nil {
			return err
		}
		if err := cl.ProduceSync(ctx, recordPerPartition(probeTopic, sickPartitions)...).FirstErr(); err != nil {
			return err
		}
		return cl.EndTransaction(ctx, kgo.TryCommit)
	}, kgo.TransactionalID(transactionalID))
}

func createTopicWithRetries(ctx context.Context, bootstrap, topic string) error {
	return withProbeClient(ctx, bootstrap, func(ctx context.Context, cl *kgo.Client) error {
		return testkit.Poll(ctx, func() error {
			attempt, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			_, err := kadm.NewClient(cl).CreateTopic(attempt, 1, -1, nil, topic)
			if errors.Is(err, kerr.TopicAlreadyExists) { // An attempt that timed out has created it.
				return nil
			}
			return err
		})
	})
}
