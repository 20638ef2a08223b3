//go:build bench

package bench

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/testkit"
)

const returnPartitions = 100

// compareReturn alternates between a return from three nodes into three Kafka brokers and a
// reassignment among those brokers. Both create two new replicas of the same amount of data.
func (b *targets) compareReturn(t *testing.T) {
	target := startKafka(t, 3)
	kagami := startKagami(t, 3, nil)
	adm, err := kagami.nodes[0].Admin()
	require.NoError(t, err)
	defer adm.Close()
	require.NoError(t, adm.CreateClusterMirror(b.ctx, "m", map[string]*string{"bootstrap.servers": &target.bootstrap}))
	var reassigned, returned []float64
	var longestPause time.Duration
	for run := range 1 + e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		reference := b.measureReassignment(t, target, fmt.Sprint("reassigned-", run))
		took, pause := b.measureReturn(t, kagami, target, adm, fmt.Sprint("returned-", run))
		longestPause = max(longestPause, pause)
		if run > 0 { // the first run warms up the JVMs
			reassigned = append(reassigned, float64(b.bytes)/1e6/reference.Seconds())
			returned = append(returned, float64(b.bytes)/1e6/took.Seconds())
		}
	}
	median := func(name string, rates []float64) float64 {
		slices.Sort(rates)
		b.add(name+", MB/s", rates[len(rates)/2], noTarget,
			fmt.Sprintf("range %.0f to %.0f", rates[0], rates[len(rates)-1]))
		return rates[len(rates)/2]
	}
	b.add("Return relative to a reassignment",
		median("Return", returned)/median("Kafka reassignment", reassigned), atLeast(0.7), "")
	b.add("Longest write pause of a return, s", longestPause.Seconds(), atMost(10),
		fmt.Sprint(returnPartitions, " partitions"))
}

func (b *targets) fillTopic(t *testing.T, s *system, topic string, replicas int16) {
	t.Helper()
	_, err := s.side.Admin.CreateTopic(b.ctx, returnPartitions, replicas, nil, topic)
	require.NoError(t, err)
	s.awaitRecords(b.ctx, t, topic, 0)
	require.NoError(t, ProduceBulk(b.ctx, s.bootstrap, topic, b.bytes))
}

// measureReassignment returns how long Kafka takes to grow a topic from one replica to three.
func (b *targets) measureReassignment(t *testing.T, target *system, topic string) time.Duration {
	t.Helper()
	b.fillTopic(t, target, topic, 1)
	var assignment kadm.AlterPartitionAssignmentsReq
	partitions := kadm.TopicsSet{}
	for p := range int32(returnPartitions) {
		assignment.Assign(topic, p, []int32{1, 2, 3})
		partitions.Add(topic, p)
	}
	start := time.Now()
	results, err := target.side.Admin.AlterPartitionAssignments(b.ctx, assignment)
	require.NoError(t, cmp.Or(err, results.Error()))
	require.NoError(t, testkit.Poll(b.ctx, func() error {
		moving, err := target.side.Admin.ListPartitionReassignments(b.ctx, partitions)
		if err == nil && len(moving[topic]) > 0 {
			err = fmt.Errorf("%d partitions are still moving", len(moving[topic]))
		}
		return err
	}))
	took := time.Since(start)
	_, err = target.side.Admin.DeleteTopic(b.ctx, topic)
	require.NoError(t, err)
	return took
}

// measureReturn returns the time from the stored start of a return until the target has caught
// up. It also returns the time from the last acknowledged write on Kagami to the end of the return.
func (b *targets) measureReturn(
	t *testing.T, kagami, target *system, adm *client.Client, topic string,
) (copied, paused time.Duration) {
	t.Helper()
	b.fillTopic(t, kagami, topic, 3)
	await := func(done func(messages.TargetReport) bool) {
		require.NoError(t, testkit.Poll(b.ctx, func() error {
			report, err := adm.Target(b.ctx, messages.TargetRequest{
				Action: messages.TargetStatus, Return: true, Mirror: "m",
			})
			if err == nil && !done(report) {
				err = fmt.Errorf("the return is %s: %s", report.Phase, report.Problem)
			}
			return err
		}))
	}
	plan, err := adm.Target(b.ctx, messages.TargetRequest{
		Action: messages.TargetAdd, Mirror: "m", Reverse: &messages.ReverseOptions{Topics: []string{topic}},
		TargetOptions: messages.TargetOptions{ReplicationFactor: 2},
	})
	require.NoError(t, err)
	require.Empty(t, slices.Concat(plan.Refusals, plan.RiskLines()))
	stop := profileNodes(t, "return", kagami.nodes)
	start := time.Now()
	await(func(r messages.TargetReport) bool {
		return !slices.ContainsFunc(r.Partitions, func(p messages.TargetProgress) bool {
			return p.LocalEnd < 0 || p.Copied < p.LocalEnd
		})
	})
	copied = time.Since(start)
	stop()

	producer, err := kgo.NewClient(kgo.SeedBrokers(kagami.bootstrap), kgo.DefaultProduceTopic(topic),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	require.NoError(t, err)
	defer producer.Close()
	_, err = adm.Target(b.ctx, messages.TargetRequest{Action: messages.TargetSwitchover, Return: true, Mirror: "m"})
	require.NoError(t, err)
	lastWrite := time.Now()
	for producer.ProduceSync(b.ctx, kgo.StringRecord("value")).FirstErr() == nil {
		lastWrite = time.Now()
	}
	await(func(r messages.TargetReport) bool { return r.Phase == messages.TargetFinished })
	paused = time.Since(lastWrite)
	for _, s := range []*system{kagami, target} {
		_, err = s.side.Admin.DeleteTopic(b.ctx, topic)
		require.NoError(t, err)
	}
	return copied, paused
}
