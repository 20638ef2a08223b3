//go:build bench

package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const fedBacklogBytes = 2 << 30

// measureTarget lets Kagami copy topics from one Kafka broker to a target of three, and MirrorMaker 2 between the same
// clusters. Kagami has three nodes, as for a standby, or one, as for a migration.
func (b *targets) measureTarget(t *testing.T) {
	source := startKafka(t, 1)
	standby := startBrokersWith(t, kafka.Options{Brokers: 3, ClusterID: kafka.OtherClusterID})
	for _, count := range []int{3, 1} {
		t.Run(fmt.Sprint("steady-", count), func(t *testing.T) { b.compareSteadyTarget(t, source, standby, count) })
	}
	t.Run("backlog", func(t *testing.T) { b.compareTargetBacklog(t, source, standby) })
	for _, row := range []struct {
		mib, partitions, runs int
		goal                  target
	}{{20, 16, 5, atMost(15)}, {2048, 16, 5, atMost(15)}, {20, 1000, 1, noTarget}} {
		topic := fmt.Sprintf("moved-%d-%d", row.mib, row.partitions)
		t.Run(topic, func(t *testing.T) {
			from := source.createPartitions(b.ctx, t, topic, int32(row.partitions), nil)
			require.NoError(t, ProduceBulk(b.ctx, source.bootstrap, topic, int64(row.mib)<<20))
			var pauses []float64
			for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", row.runs) {
				t.Run("run", func(t *testing.T) {
					pauses = append(pauses, b.measureSwitchover(t, source, standby, topic, from).Seconds())
				})
			}
			b.add(fmt.Sprintf("Write pause of a switchover of %d MiB in %d partitions to a target, s",
				row.mib, row.partitions), middle(pauses), row.goal, fmt.Sprintf("median of %.1f", pauses))
		})
	}
}

// compareTargetBacklog measures from the creation of the mirror until all brokers of the target have the backlog.
// MirrorMaker 2 is measured only once it is warm.
func (b *targets) compareTargetBacklog(t *testing.T, source, standby *system) {
	t.Helper()
	from := source.createTopic(b.ctx, t, backlogTopic, nil)
	require.NoError(t, ProduceBulk(b.ctx, source.bootstrap, backlogTopic, fedBacklogBytes))
	var peer Run
	t.Run("mirrormaker", func(t *testing.T) {
		peer = b.measureMirrorMaker(t, source, new(*standby), backlogTopic, fedBacklogBytes)
	})
	_, err := standby.side.Admin.DeleteTopic(b.ctx, backlogTopic)
	require.NoError(t, err)
	for _, count := range []int{1, 3} {
		t.Run(fmt.Sprint("kagami-", count), func(t *testing.T) {
			var rates, costs []float64
			for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
				t.Run("run", func(t *testing.T) {
					run := b.feedBacklog(t, count, source, standby, from)
					rates = append(rates, run.MBps())
					costs = append(costs, run.CPUPerGB())
				})
			}
			name := fmt.Sprintf("Backlog of 2 GiB into a target, Kagami with %d nodes: ", count)
			b.add(name+"throughput relative to MirrorMaker 2", middle(rates)/peer.MBps(), atLeast(1),
				fmt.Sprintf("%.0f MB/s against %.0f", rates, peer.MBps()))
			b.add(name+"CPU s/GB", middle(costs), noTarget,
				fmt.Sprintf("median of %.1f, without the target's brokers", costs))
		})
	}
}

func (b *targets) feedBacklog(t *testing.T, count int, source, standby *system, from client.TopicMetadata) Run {
	t.Helper()
	nodes := startKagami(t, count, nil)
	syscall.Sync()
	warmMemoryPages(t, int64(count+standby.replicas)*fedBacklogBytes)
	stop := profileNodes(t, fmt.Sprint("target-backlog-", count), nodes.nodes)
	run := nodes.measure(t, func() int64 {
		b.addTarget(t, nodes, source, standby, backlogTopic, from)
		return standby.awaitRecords(b.ctx, t, backlogTopic, fedBacklogBytes/recordBytes) * recordBytes
	})
	stop()
	b.switchOver(t, nodes, time.Second)
	_, err := standby.side.Admin.DeleteTopic(b.ctx, backlogTopic)
	require.NoError(t, err)
	return run
}

// addTarget lets nodes mirror a topic and feed it to standby.
func (b *targets) addTarget(t *testing.T, nodes, source, standby *system, topic string, from client.TopicMetadata) {
	t.Helper()
	nodes.startMirror(b.ctx, t, source.bootstrap, topic, from)
	plan, err := nodes.admin(t).Target(b.ctx, messages.TargetRequest{
		Action: messages.TargetAdd, Mirror: "m", Config: map[string]string{"bootstrap.servers": standby.bootstrap},
	})
	require.NoError(t, err)
	require.Empty(t, slices.Concat(plan.Refusals, plan.RiskLines()))
}

// admin returns a client of the first node, which lasts until the test ends.
func (s *system) admin(t *testing.T) *client.Client {
	t.Helper()
	adm, err := s.nodes[0].Admin()
	require.NoError(t, err)
	t.Cleanup(adm.Close)
	return adm
}

func (b *targets) switchOver(t *testing.T, nodes *system, quiet time.Duration) {
	t.Helper()
	_, err := failover.Switchover(b.ctx, nodes.admin(t), failover.SwitchoverOptions{
		Options: failover.Options{Topics: []string{".*"}}, Quiet: quiet,
	})
	require.NoError(t, err)
}

// startTarget lets count new nodes feed a topic to standby, and waits until that has caught up.
func (b *targets) startTarget(
	t *testing.T, count int, source, standby *system, topic string, from client.TopicMetadata,
) *system {
	t.Helper()
	nodes := startKagami(t, count, nil)
	adm := nodes.admin(t)
	all, err := messages.CompilePatterns([]string{".*"})
	require.NoError(t, err)
	syscall.Sync()
	b.addTarget(t, nodes, source, standby, topic, from)
	require.NoError(t, testkit.Poll(b.ctx, func() error {
		status, err := adm.Status(b.ctx, "m", all)
		if err == nil && (status[0].Status != protection.Protected || !status[0].Target.Fed()) {
			err = fmt.Errorf("the mirror is %s: %s", status[0].Status, status[0].Reason)
		}
		return err
	}))
	return nodes
}

// compareSteadyTarget is like compareSteadyMirroring with 100 partitions. The CPU time of both systems includes the
// target's brokers.
func (b *targets) compareSteadyTarget(t *testing.T, source, standby *system, count int) {
	t.Helper()
	const partitions = 100
	topic := fmt.Sprint("fed-", count)
	nodes := b.startTarget(t, count, source, standby, topic,
		source.createPartitions(b.ctx, t, topic, partitions, appendTimes))
	nodes.processes = append(nodes.processes, standby.processes...)
	fed := &steadyCopy{topic: topic, source: source, dest: nodes, poll: b.pollFollower(t, standby, topic)}
	b.takeTurns(t, fmt.Sprintf("Feeding a target, Kagami with %d nodes", count), partitions,
		map[string]target{p99Row + ratioRow: atMost(2)}, fed, func() *steadyCopy {
			return b.startSteadyMirrorMaker(t, source, new(*standby), fmt.Sprint("peer-", count), partitions)
		})
	b.switchOver(t, nodes, time.Second)
}

// pollFollower reads a topic from the target's broker 1, because the guest serves no consumers. A follower returns a
// record once all brokers have it.
func (b *targets) pollFollower(
	t *testing.T, standby *system, topic string,
) func(context.Context) ([]*kgo.Record, error) {
	t.Helper()
	cl := testkit.Client(t, standby.bootstrap)
	detail, err := standby.side.Topic(b.ctx, topic)
	require.NoError(t, err)
	req := kmsg.NewPtrFetchRequest()
	req.MinBytes = 1
	req.MaxWaitMillis = 500
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, TopicID: detail.ID}}
	for n := range int32(len(detail.Partitions)) {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = n
		p.PartitionMaxBytes = 1 << 20
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}
	return func(ctx context.Context) (records []*kgo.Record, _ error) {
		resp, err := req.RequestWith(ctx, cl.Broker(1))
		if err != nil {
			return nil, err
		}
		for _, p := range resp.Topics[0].Partitions {
			next := &req.Topics[0].Partitions[p.Partition].FetchOffset
			fetched, offset := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
				Partition: p.Partition, Offset: *next,
			}, &p, kgo.DefaultDecompressor(), nil)
			records, *next, err = append(records, fetched.Records...), offset, cmp.Or(err, fetched.Err)
		}
		return records, err
	}
}

// measureSwitchover returns the time from the last write on the source to the first on the target, with the default
// quiet period.
func (b *targets) measureSwitchover(
	t *testing.T, source, standby *system, topic string, from client.TopicMetadata,
) time.Duration {
	t.Helper()
	nodes := b.startTarget(t, 3, source, standby, topic, from)
	require.NoError(t, e2e.Produce(b.ctx, source.bootstrap, topic, e2e.Records{Count: 1}))
	began := time.Now()
	b.switchOver(t, nodes, 5*time.Second)
	require.NoError(t, e2e.Produce(b.ctx, standby.bootstrap, topic, e2e.Records{Count: 1}))
	paused := time.Since(began)
	_, err := standby.side.Admin.DeleteTopic(b.ctx, topic)
	require.NoError(t, err)
	return paused
}
