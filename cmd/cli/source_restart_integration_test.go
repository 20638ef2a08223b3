//go:build integration

package cli

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// keepWorking produces to topic "t", and consumes it in a group that commits, until the test ends.
func keepWorking(t *testing.T, bootstrap string) {
	t.Helper()
	cl := testkit.Client(t, bootstrap, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"),
		kgo.AutoCommitInterval(200*time.Millisecond),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	ctx := t.Context()
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for tick := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-tick {
			cl.Produce(ctx, &kgo.Record{Topic: "t", Value: []byte("x")}, nil)
		}
	})
	running.Go(func() {
		for ctx.Err() == nil {
			cl.PollFetches(ctx)
		}
	})
}

// watchStatus runs kagami status ten times per second until ctx ends. It returns the outputs that were not "protected".
func (s *site) watchStatus(ctx context.Context) (looks int, alarms []string) {
	for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil; <-tick {
		looks++
		if code, out := s.tryKagami("", "status"); code != exitOK {
			alarms = append(alarms, time.Now().Format(time.StampMilli)+" "+out)
		}
	}
	return looks, alarms
}

// Broker 1 is also the controller. Broker 2 leads half of the partitions before each restart, and coordinates the
// group.
func TestMirrorStaysProtectedWhileASourceBrokerRestarts(t *testing.T) {
	source := kafka.Start(t, kafka.Options{Brokers: 2, Properties: map[string]string{
		"offsets.topic.replication.factor": "2", "offsets.topic.num.partitions": "1",
		"broker.session.timeout.ms": "9000",
	}})
	cl := testkit.Client(t, source.Addr(1))
	testkit.CreateTopic(t, cl, "t", 4, 2, "min.insync.replicas=1")
	keepWorking(t, source.Bootstrap())
	b := newSite(t)
	nodetest.CreateMirror(t, b.mirrors, "m", map[string]*string{"bootstrap.servers": new(source.Bootstrap())})
	b.mustRunTool("--start --topics t")
	testkit.Eventually(t, func() bool {
		offsets, _ := b.adm.FetchOffsets(t.Context(), "g")
		return len(offsets["t"]) == 4
	})
	b.awaitStatus(exitOK, "is protected")
	awaitISRs := func(size int) {
		testkit.Eventually(t, func() bool {
			topics, _ := kadm.NewClient(cl).ListTopicsWithInternal(t.Context())
			done := len(topics) > 0
			topics.EachPartition(func(p kadm.PartitionDetail) { done = done && len(p.ISR) == size })
			return done
		})
	}

	watching, stop := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer stop()
	var looks int
	var alarms []string
	watcher.Go(func() { looks, alarms = b.watchStatus(watching) })
	for _, halt := range []func(int) error{source.Stop, source.Kill} {
		awaitISRs(2)
		for topic, partitions := range map[string][]int32{"t": {0, 1}, "__consumer_offsets": {0}} {
			for _, p := range partitions {
				require.NoError(t, source.ElectLeader(t.Context(), topic, p, 2))
			}
		}
		t.Log("broker 2 goes down at", time.Now().Format(time.StampMilli))
		require.NoError(t, halt(2))
		awaitISRs(1)
		require.NoError(t, source.Restart(t.Context(), 2))
	}
	awaitISRs(2)
	for range 30 { // enough leader epochs for several epoch bumps here
		leader, _, err := source.Leader(t.Context(), "t", 0)
		require.NoError(t, err)
		require.NoError(t, source.ElectLeader(t.Context(), "t", 0, 3-leader))
	}
	stop()
	watcher.Wait()
	t.Logf("%d of %d looks were not protected", len(alarms), looks)
	require.Empty(t, alarms)
	b.requireAudit("epoch was 11")

	require.NoError(t, source.Kill(2))
	require.NoError(t, source.Kill(1))
	killed := time.Now()
	b.awaitStatus(exitFailed, "is at risk")
	t.Log("the outage was reported after", time.Since(killed))
	require.Less(t, time.Since(killed), 10*time.Second)
}
