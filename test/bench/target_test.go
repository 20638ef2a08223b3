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
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// measureTarget lets three nodes copy topics from one Kafka broker to a standing target of three, and MirrorMaker 2 between the
// same clusters.
func (b *targets) measureTarget(t *testing.T) {
	source, standby := startKafka(t, 1), startBrokersWith(t, kafka.Options{Brokers: 3, ClusterID: kafka.OtherClusterID})
	t.Run("steady", func(t *testing.T) { b.compareSteadyTarget(t, source, standby) })
	for _, row := range []struct {
		mib, partitions, runs int
		goal                  target
	}{{20, 16, 5, atMost(15)}, {2048, 16, 5, atMost(15)}, {20, 1000, 1, noTarget}} {
		topic := fmt.Sprintf("moved-%d-%d", row.mib, row.partitions)
		t.Run(topic, func(t *testing.T) {
			from := source.createPartitions(b.ctx, t, topic, int32(row.partitions), nil)
			require.NoError(t, ProduceBulk(b.ctx, source.bootstrap, topic, int64(row.mib)<<20))
			var pauses, rates []float64
			for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", row.runs) {
				t.Run("run", func(t *testing.T) {
					copied, paused := b.measureSwitchover(t, source, standby, topic, from)
					pauses, rates = append(pauses, paused.Seconds()), append(rates, float64(row.mib<<20)/1e6/copied.Seconds())
				})
			}
			notes := fmt.Sprintf("median of %.1f; the target was filled at %.0f MB/s", pauses, middle(rates))
			b.add(fmt.Sprintf("Write pause of a switchover of %d MiB in %d partitions to a target, s", row.mib, row.partitions), middle(pauses), row.goal, notes)
			if row.mib > 1024 {
				peer := b.measureMirrorMaker(t, source, &system{bootstrap: standby.bootstrap, side: standby.side, replicas: 3}, topic, int64(row.mib)<<20)
				b.add("Backlog into a target: throughput relative to MirrorMaker 2", middle(rates)/peer.MBps(), noTarget, fmt.Sprintf("it copied %.0f MB/s", peer.MBps()))
			}
		})
	}
}

// startTarget lets three new nodes feed a topic to standby, and waits until that has caught up.
func (b *targets) startTarget(t *testing.T, source, standby *system, topic string, from client.TopicMetadata) (nodes *system, adm *client.Client, took time.Duration) {
	t.Helper()
	nodes = startKagami(t, 3, nil)
	adm, err := nodes.nodes[0].Admin()
	require.NoError(t, err)
	t.Cleanup(adm.Close)
	all, err := messages.CompilePatterns([]string{".*"})
	require.NoError(t, err)
	syscall.Sync()
	began := time.Now()
	nodes.startMirror(b.ctx, t, source.bootstrap, topic, from)
	plan, err := adm.Handback(b.ctx, messages.HandbackRequest{Action: messages.HandbackStart, Mirror: "m", Standing: true, Config: map[string]string{"bootstrap.servers": standby.bootstrap}})
	require.NoError(t, err)
	require.Empty(t, slices.Concat(plan.Refusals, plan.Risks))
	require.NoError(t, testkit.Poll(b.ctx, func() error {
		status, err := adm.Status(b.ctx, "m", all)
		if err == nil && (status[0].Status != protection.Protected || !status[0].Target.Fed()) {
			err = fmt.Errorf("the mirror is %s: %s", status[0].Status, status[0].Reason)
		}
		return err
	}))
	return nodes, adm, time.Since(began)
}

// compareSteadyTarget is like compareSteadyMirroring with 100 partitions. The CPU time of both systems includes the target's brokers.
func (b *targets) compareSteadyTarget(t *testing.T, source, standby *system) {
	t.Helper()
	const topic, partitions = "fed", 100
	nodes, adm, _ := b.startTarget(t, source, standby, topic, source.createPartitions(b.ctx, t, topic, partitions, appendTimes))
	nodes.processes = append(nodes.processes, standby.processes...)
	fed := &steadyCopy{topic: topic, source: source, dest: nodes, poll: b.pollFollower(t, standby, topic)}
	peer := *standby
	b.takeTurns(t, "Feeding a target", partitions, nil, fed, func() *steadyCopy { return b.startSteadyMirrorMaker(t, source, &peer, partitions) })
	_, err := failover.Switchover(b.ctx, adm, failover.SwitchoverOptions{Options: failover.Options{Topics: []string{".*"}}, Quiet: time.Second})
	require.NoError(t, err)
}

// pollFollower reads a topic from the target's broker 1, because the guest serves no consumers. A follower returns a record
// once all brokers have it.
func (b *targets) pollFollower(t *testing.T, standby *system, topic string) func(context.Context) ([]*kgo.Record, error) {
	t.Helper()
	cl := testkit.Client(t, standby.bootstrap)
	detail, err := standby.side.Topic(b.ctx, topic)
	require.NoError(t, err)
	req := kmsg.NewPtrFetchRequest()
	req.MinBytes, req.MaxWaitMillis, req.Topics = 1, 500, []kmsg.FetchRequestTopic{{Topic: topic, TopicID: detail.ID}}
	for n := range int32(len(detail.Partitions)) {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.PartitionMaxBytes = n, 1<<20
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}
	return func(ctx context.Context) (records []*kgo.Record, _ error) {
		resp, err := req.RequestWith(ctx, cl.Broker(1))
		if err != nil {
			return nil, err
		}
		for _, p := range resp.Topics[0].Partitions {
			next := &req.Topics[0].Partitions[p.Partition].FetchOffset
			fetched, offset := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Partition: p.Partition, Offset: *next}, &p, kgo.DefaultDecompressor(), nil)
			records, *next, err = append(records, fetched.Records...), offset, cmp.Or(err, fetched.Err)
		}
		return records, err
	}
}

// measureSwitchover returns how long it takes from the creation of a mirror until the target has caught up. It also returns
// the time from the last write on the source to the first on the target, with the default quiet period.
func (b *targets) measureSwitchover(t *testing.T, source, standby *system, topic string, from client.TopicMetadata) (copied, paused time.Duration) {
	t.Helper()
	_, adm, copied := b.startTarget(t, source, standby, topic, from)
	require.NoError(t, e2e.Produce(b.ctx, source.bootstrap, topic, e2e.Records{Count: 1}))
	began := time.Now()
	_, err := failover.Switchover(b.ctx, adm, failover.SwitchoverOptions{Options: failover.Options{Topics: []string{".*"}}, Quiet: 5 * time.Second})
	require.NoError(t, err)
	require.NoError(t, e2e.Produce(b.ctx, standby.bootstrap, topic, e2e.Records{Count: 1}))
	paused = time.Since(began)
	_, err = standby.side.Admin.DeleteTopic(b.ctx, topic)
	require.NoError(t, err)
	return copied, paused
}
