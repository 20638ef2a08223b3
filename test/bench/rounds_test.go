//go:build bench

package bench

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/testkit"
)

const (
	roundsTopicPartitions = 100
	roundsPeriod          = 30 * time.Second
)

// measureRounds measures the window of a mirror of 1,000 busy partitions, and the cost of observing
// 10,000 idle ones.
func (b *targets) measureRounds(t *testing.T) {
	source := b.startSource(t)
	dest := startKagami(t, 3, nil)
	adm, err := dest.nodes[0].Admin()
	require.NoError(t, err)
	defer adm.Close()
	require.NoError(t, adm.CreateClusterMirror(b.ctx, "m", map[string]*string{
		"bootstrap.servers": &source.bootstrap, "mirror.topics.include": new("rounds-.*"),
	}))
	var topics []string
	growTo := func(partitions int) {
		for len(topics)*roundsTopicPartitions < partitions {
			topics = append(topics, fmt.Sprint("rounds-", len(topics)))
			_, err := source.side.Admin.CreateTopic(b.ctx, roundsTopicPartitions, 1, nil, topics[len(topics)-1])
			require.NoError(t, err)
		}
		testkit.AwaitWithin(t, 10*time.Minute, "all partitions are protected", func() error {
			if s := b.summarize(t, adm); s.Partitions < partitions || s.CatchingUp+s.AtRisk > 0 {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
	}

	growTo(1000)
	producer := testkit.Client(t, source.bootstrap, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	var window time.Duration
	for start := time.Now(); time.Since(start) < roundsPeriod; {
		var records []*kgo.Record
		for i := range 1000 {
			records = append(records, &kgo.Record{Topic: topics[i%len(topics)], Value: []byte("value")})
		}
		require.NoError(t, producer.ProduceSync(b.ctx, records...).FirstErr())
		s := b.summarize(t, adm)
		require.GreaterOrEqual(t, s.RPO(), time.Duration(0), "the window is unknown")
		window = max(window, s.RPO())
		require.NoError(t, pause(b.ctx, 300*time.Millisecond))
	}
	b.add("Largest window of 1,000 busy partitions, s", window.Seconds(), atMost(3), "")

	// Rounds continue for paused topics, but fetches do not.
	growTo(10_000)
	paused, err := adm.PauseMirrorTopics(b.ctx, "m", topics)
	require.NoError(t, err)
	require.NoError(t, paused.Err())
	onSource, onNodes := b.idleLoad(t, "rounds", source, dest)
	stopped, err := adm.StopMirrorTopics(b.ctx, "m", topics)
	require.NoError(t, err)
	require.NoError(t, stopped.Err())
	testkit.Await(t, "the mirror's deletion", func() error { return adm.DeleteClusterMirror(b.ctx, "m") })
	sourceBase, nodesBase := b.idleLoad(t, "no-mirror", source, dest)
	const row, note = "Rounds over 10,000 idle partitions: % of a core on ", "an upper bound: " +
		"%.1f with a paused mirror, less %.1f without a mirror"
	b.add(row+"the source", onSource-sourceBase, atMost(5), fmt.Sprintf(note, onSource, sourceBase))
	b.add(row+"three nodes", onNodes-nodesBase, atMost(5), fmt.Sprintf(note, onNodes, nodesBase))
}

// idleLoad lets both clusters settle, and returns the percentage of a core that each then uses.
func (b *targets) idleLoad(t *testing.T, profile string, source, dest *system) (onSource, onDest float64) {
	t.Helper()
	require.NoError(t, pause(b.ctx, 3*roundsPeriod)) // checkpoints of 10,000 changed partitions go on for a minute
	defer startProfiles(b.ctx, t, profile, fmt.Sprint("profile?seconds=", roundsPeriod.Seconds()), dest.nodes...)()
	var inner Run
	outer := source.measure(t, func() int64 {
		inner = dest.measure(t, func() int64 { require.NoError(t, pause(b.ctx, roundsPeriod)); return 0 })
		return 0
	})
	return 100 * outer.CPU.Seconds() / outer.Time.Seconds(), 100 * inner.CPU.Seconds() / inner.Time.Seconds()
}

// summarize returns the protection of all partitions of mirror "m".
func (b *targets) summarize(t *testing.T, adm *client.Client) (s protection.Summary) {
	t.Helper()
	d, err := adm.DescribeClusterMirrors(b.ctx, []string{"m"}, client.DescribeOptions{IncludeStarting: true})
	require.NoError(t, err)
	for _, p := range d.Mirrors["m"].Partitions {
		s.Add(messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}, p.Protection)
	}
	return s
}
