//go:build bench

package bench

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const steadyPerSecond = 5000

// steadyCopy is a topic of the source, with the system that copies it and a consumer of the copy.
type steadyCopy struct {
	topic        string
	source, dest *system
	poll         func(context.Context) ([]*kgo.Record, error) // by default, that of a consumer of dest

	results []map[string]float64 // of each run, by row
}

// compareSteadyMirroring lets three nodes and a default MirrorMaker 2 with three brokers take turns in copying the
// traffic of a default producer.
func (b *targets) compareSteadyMirroring(t *testing.T) {
	for _, partitions := range envInts(t, "KAGAMI_BENCH_STEADY", "100,2000") {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			source := b.startSource(t)
			b.takeTurns(t, "Mirroring", partitions, steadyGoals[partitions],
				b.startSteadyMirror(t, source, int32(partitions)), func() *steadyCopy {
					return b.startSteadyMirrorMaker(t, source, startKafka(t, 3), "peer", int32(partitions))
				})
		})
	}
}

// steadyGoals has the targets of the rows, by the number of partitions.
var steadyGoals = map[int]map[string]target{
	100:  {cpuRow + ratioRow: atMost(0.35), p50Row + ratioRow: atMost(2), p99Row + ratioRow: atMost(1.5)},
	2000: {cpuRow + ratioRow: atMost(0.35), writtenRow + ownRow: atMost(12)},
}

const (
	cpuRow, p50Row, p99Row, writtenRow = "CPU s/GB", "delay p50 in ms", "delay p99 in ms", "bytes written per byte"
	ownRow, ratioRow                   = ": Kagami", ": relative to MirrorMaker 2"
)

// takeTurns measures own and the peer in turns, and reports their medians.
func (b *targets) takeTurns(
	t *testing.T, activity string, partitions int, goals map[string]target, own *steadyCopy,
	startPeer func() *steadyCopy,
) {
	t.Helper()
	d := 3 * benchSeconds(t) // long enough to include the checkpoints of a run's data
	copies := []*steadyCopy{own}
	b.copySteadily(t, own, d/2)
	if b.withKafka {
		copies = append(copies, startPeer())
		b.copySteadily(t, copies[1], 3*d) // the JIT compilers need a long time
	}
	for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		for _, c := range copies {
			syscall.Sync()
			warmMemoryPages(t, int64(d.Seconds())*50<<20)
			run, delays := b.copySteadily(t, c, d)
			c.results = append(c.results, map[string]float64{
				cpuRow: run.CPUPerGB(), writtenRow: run.WrittenPerByte(), p50Row: delays[len(delays)/2],
				p99Row: delays[len(delays)*99/100],
			})
		}
	}
	name := fmt.Sprintf("%s, 5,000 records/s over %d partitions, ", activity, partitions)
	for _, row := range []string{cpuRow, p50Row, p99Row, writtenRow} {
		ours := own.column(row)
		b.add(name+row+ownRow, middle(ours), goalOf(goals, row+ownRow), fmt.Sprintf("median of %.1f", ours))
		if b.withKafka {
			theirs := copies[1].column(row)
			b.add(name+row+ratioRow, middle(ours)/middle(theirs), goalOf(goals, row+ratioRow),
				fmt.Sprintf("its runs: %.1f", theirs))
		}
	}
}

func (c *steadyCopy) column(row string) (values []float64) {
	for _, result := range c.results {
		values = append(values, result[row])
	}
	return values
}

func goalOf[K comparable](goals map[K]target, key K) target {
	if goal := goals[key]; goal != nil {
		return goal
	}
	return noTarget
}

func middle(values []float64) float64 { return median(values, func(v float64) float64 { return v }) }

// appendTimes makes a record's timestamp the time at which the source has received it. Both systems copy that.
var appendTimes = map[string]*string{"message.timestamp.type": new("LogAppendTime")}

func (b *targets) startSteadyMirror(t *testing.T, source *system, partitions int32) *steadyCopy {
	t.Helper()
	c := &steadyCopy{topic: fmt.Sprint("steady-", partitions), source: source, dest: startKagami(t, 3, nil)}
	c.dest.startMirror(b.ctx, t, source.bootstrap, c.topic,
		source.createPartitions(b.ctx, t, c.topic, partitions, appendTimes))
	c.dest.awaitRecords(b.ctx, t, c.topic, 0)
	return c
}

func (b *targets) startSteadyMirrorMaker(
	t *testing.T, source, dest *system, topic string, partitions int32,
) *steadyCopy {
	t.Helper()
	c := &steadyCopy{topic: topic, source: source, dest: dest}
	source.createPartitions(b.ctx, t, c.topic, partitions, appendTimes)
	c.dest.createPartitions(b.ctx, t, c.topic, partitions, nil)
	c.dest.processes = append(c.dest.processes, kafka.MirrorMaker(t, kafka.MirrorMakerOptions{
		Source: source.bootstrap, Destination: c.dest.bootstrap, Topics: c.topic, HeapMB: 1024,
		Properties: map[string]string{"refresh.topics.interval.seconds": "600"}, // its default
	}))
	return c
}

// copySteadily produces for the duration d, and measures the destination until its consumer has all records. It
// returns their sorted delays in milliseconds.
func (b *targets) copySteadily(t *testing.T, c *steadyCopy, d time.Duration) (Run, []float64) {
	t.Helper()
	if c.poll == nil {
		consumer := testkit.Client(t, c.dest.bootstrap, kgo.ConsumeTopics(c.topic))
		c.poll = func(ctx context.Context) ([]*kgo.Record, error) {
			fetches := consumer.PollFetches(ctx)
			return fetches.Records(), fetches.Err()
		}
	}
	ctx, cancel := context.WithTimeout(b.ctx, d+5*time.Minute)
	defer cancel()
	delays := make([]float64, 0, steadyPerSecond*int(d.Seconds()))
	var reading errgroup.Group
	reading.Go(func() error {
		for len(delays) < cap(delays) {
			records, err := c.poll(ctx)
			if err != nil {
				return err
			}
			now := time.Now()
			for _, r := range records {
				delays = append(delays, now.Sub(r.Timestamp).Seconds()*1e3)
			}
		}
		return nil
	})
	defer profileNodes(t, c.topic, c.dest.nodes)()
	run := c.dest.measure(t, func() int64 {
		b.pace(t, c.source, c.topic, steadyPerSecond, d)
		require.NoError(t, reading.Wait())
		return int64(len(delays)) * recordBytes
	})
	slices.Sort(delays)
	t.Logf("%s: %.0f CPU s/GB, %.1f bytes written per byte, p50 %.0f ms, p99 %.0f ms",
		c.topic, run.CPUPerGB(), run.WrittenPerByte(), delays[len(delays)/2], delays[len(delays)*99/100])
	return run, delays
}
