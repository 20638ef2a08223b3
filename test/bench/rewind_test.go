//go:build bench

package bench

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/rewind"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/testkit"
)

// measureRewind measures what the history of restore points and the rewind window cost.
func (b *targets) measureRewind(t *testing.T) {
	b.measureHistorySize(t)
	t.Run("cpu", b.measureHistoryCPU)
	t.Run("restoration", b.measureRestoration)
}

// buildWithoutHistory returns a server that keeps no restore points. No setting turns them off.
func buildWithoutHistory(t *testing.T) string {
	t.Helper()
	const start = "m.ensure(ctx, mi.Name)"
	original, err := filepath.Abs("../../actors/rewind/manager.go")
	require.NoError(t, err)
	code, err := os.ReadFile(original)
	require.NoError(t, err)
	require.Contains(t, string(code), start)
	dir := t.TempDir()
	changed := filepath.Join(dir, "manager.go")
	overlay := filepath.Join(dir, "overlay.json")
	program := filepath.Join(dir, "kagami")
	replacements, err := json.Marshal(map[string]map[string]string{"Replace": {original: changed}})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(changed, bytes.Replace(code, []byte(start), []byte("_ = mi"), 1), 0o600))
	require.NoError(t, os.WriteFile(overlay, replacements, 0o600))
	out, err := exec.CommandContext(t.Context(), "go", "build", "-overlay", overlay, "-ldflags=-s -w", "-o", program,
		"kagami/cmd/kagami").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// measureHistoryCPU lets a cluster with the history and one without mirror the same traffic at the same time. Each run
// includes one point.
func (b *targets) measureHistoryCPU(t *testing.T) {
	const topic, partitions, groups = "history", 100, 100
	nodes := allNodes(e2e.StartCluster(t, e2e.ClusterOptions{
		Program: buildWithoutHistory(t), Properties: clusterProperties(nil), Direct: true, DefaultTimers: true,
	}))
	source := b.startSource(t)
	with := startKagami(t, 3, nil)
	without := connect(t, nodes[0].Bootstrap(), 3).measuring(nodes)
	created := source.createPartitions(b.ctx, t, topic, partitions, nil)
	var offsets kadm.Offsets
	for p := range int32(partitions) {
		offsets.AddOffset(topic, p, 0, messages.NoEpoch)
	}
	for i := range groups {
		testkit.Await(t, "a commit", func() error {
			return source.side.Admin.CommitAllOffsets(b.ctx, fmt.Sprint("group-", i), offsets)
		})
	}
	for _, dest := range []*system{with, without} {
		dest.startMirror(b.ctx, t, source.bootstrap, topic, created)
		dest.awaitRecords(b.ctx, t, topic, 0)
	}
	b.pace(t, source, topic, steadyPerSecond, 10*time.Second)
	var ratios []float64
	for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 5) {
		withBefore := cpuOf(t, with.nodes)
		withoutBefore := cpuOf(t, without.nodes)
		b.pace(t, source, topic, steadyPerSecond, time.Minute)
		ratios = append(ratios, float64(cpuOf(t, with.nodes)-withBefore)/float64(cpuOf(t, without.nodes)-withoutBefore))
	}
	total := source.awaitRecords(b.ctx, t, topic, 0)
	with.awaitRecords(b.ctx, t, topic, total)
	without.awaitRecords(b.ctx, t, topic, total)
	b.add("CPU of three nodes with restore points, relative to without", middle(ratios), atMost(1.05),
		fmt.Sprintf("median of %.3f; 5,000 records/s over %d partitions, and %d groups", ratios, partitions, groups))
}

// measureHistorySize encodes the points of a mirror in which every partition is busy and every group is a little
// behind.
func (b *targets) measureHistorySize(t *testing.T) {
	t.Helper()
	const topics, partitions, topicsPerGroup, pointsPerDay = 1000, 10, 3, 24 * 60
	random := rand.New(rand.NewPCG(1, 1))
	o := rewind.Observation{
		Groups: map[string]rewind.Group{}, Logs: map[messages.TopicPartition]rewind.Log{},
		Topics: map[string]rewind.Topic{}, EndedAt: time.Now().UnixMilli(),
	}
	name := func(i int) string { return fmt.Sprintf("company.team-%d.events-%d", i%topics/20, i%topics) }
	for i := range topics {
		o.Topics[name(i)] = rewind.Topic{
			Created: int64(i), Appeared: make([]int64, partitions),
			Configs: map[string]string{"retention.ms": "604800000"},
		}
		for p := range int32(partitions) {
			start := random.Int64N(1e9)
			end := start + random.Int64N(1e7)
			o.Logs[messages.TopicPartition{Topic: name(i), Partition: p}] = rewind.Log{
				Start: start, End: end, Stable: end, CompleteAt: o.EndedAt,
			}
		}
	}
	for i := range topics {
		offsets := map[string][]messages.PartitionOffset{}
		for j := range topicsPerGroup * partitions {
			tp := messages.TopicPartition{Topic: name(i + j/partitions), Partition: int32(j % partitions)}
			offsets[tp.Topic] = append(offsets[tp.Topic], messages.PartitionOffset{
				Partition: tp.Partition, Offset: o.Logs[tp].End - random.Int64N(1000),
			})
		}
		o.Groups[fmt.Sprint("application-", i)] = rewind.Group{Offsets: offsets}
	}
	o.Earlier = o.Logs
	history, err := rewind.Load(nil)
	require.NoError(t, err)
	began := time.Now()
	record, err := history.Add(history.Next(o))
	require.NoError(t, err)
	b.add("History of 10,000 busy partitions and 1,000 groups, MiB written per day",
		float64(len(record.Value))*pointsPerDay/(1<<20), noTarget,
		fmt.Sprintf("30,000 group offsets; a point has %d KiB and takes %s to encode",
			len(record.Value)>>10, time.Since(began).Round(time.Millisecond)))
	b.add("The same, MiB kept", float64(len(record.Value)*countKeptPoints(t))/(1<<20), noTarget, "after thinning")
}

// countKeptPoints returns how many points a history has after two days.
func countKeptPoints(t *testing.T) (kept int) {
	t.Helper()
	history, err := rewind.Load(nil)
	require.NoError(t, err)
	for at := time.Minute.Milliseconds(); at <= 2*rewind.Span.Milliseconds(); at += time.Minute.Milliseconds() {
		_, err := history.Add(rewind.Point{At: at})
		require.NoError(t, err)
		removed, err := history.Thin(at, 0, nil)
		require.NoError(t, err)
		kept += 1 - len(removed) // points without topics pass nothing on
	}
	return kept
}

// measureRestoration reads a changelog into a map, once with a day of updates and once with only the last one of each
// key.
func (b *targets) measureRestoration(t *testing.T) {
	const keys, updatesPerDay = 100_000, 100 * 24 * 60 * 60
	dest := startKagami(t, 3, nil)
	restore := func(records int) float64 {
		topic := fmt.Sprint("changelog-", records)
		dest.createPartitions(b.ctx, t, topic, 1, nil)
		producer := testkit.Client(t, dest.bootstrap, kgo.DefaultProduceTopic(topic))
		for i := range records {
			producer.Produce(b.ctx, &kgo.Record{
				Key: fmt.Append(nil, "key-", i%keys), Value: fmt.Appendf(nil, "%0100d", i),
			}, nil)
		}
		require.NoError(t, producer.Flush(b.ctx))
		began := time.Now()
		state := map[string][]byte{}
		for consumer, read := testkit.Client(t, dest.bootstrap, kgo.ConsumeTopics(topic)), 0; read < records; {
			fetches := consumer.PollFetches(b.ctx)
			require.NoError(t, fetches.Err())
			fetches.EachRecord(func(r *kgo.Record) { state[string(r.Key)] = bytes.Clone(r.Value) })
			read += fetches.NumRecords()
		}
		return time.Since(began).Seconds()
	}
	b.add("Restoring 100,000 keys with a day of 100 updates/s, s", restore(keys+updatesPerDay), noTarget,
		fmt.Sprintf("%.2f s if compacted; one partition, into a map", restore(keys)))
}
