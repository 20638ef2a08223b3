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
	consumer     *kgo.Client

	cpu, written, p50, p99 []float64 // of each run
}

// compareSteadyMirroring lets three nodes and a default MirrorMaker 2 with three brokers take turns in copying the
// traffic of a default producer.
func (b *targets) compareSteadyMirroring(t *testing.T) {
	for _, partitions := range envInts(t, "KAGAMI_BENCH_STEADY", "100,2000") {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			// A run is long enough to include the checkpoints of its data.
			source, d := b.startSource(t), 3*benchSeconds(t)
			copies := []*steadyCopy{b.startSteadyMirror(t, source, int32(partitions))}
			b.copySteadily(t, copies[0], d/2)
			if b.withKafka {
				copies = append(copies, b.startSteadyMirrorMaker(t, source, int32(partitions)))
				b.copySteadily(t, copies[1], 3*d) // the JIT compilers need a long time
			}
			for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
				for _, c := range copies {
					syscall.Sync()
					warmMemoryPages(t, int64(d.Seconds())*50<<20)
					run, delays := b.copySteadily(t, c, d)
					c.cpu, c.written = append(c.cpu, run.CPUPerGB()), append(c.written, run.WrittenPerByte())
					c.p50, c.p99 = append(c.p50, delays[len(delays)/2]), append(c.p99, delays[len(delays)*99/100])
				}
			}
			b.reportSteadyMirroring(partitions, copies)
		})
	}
}

func (b *targets) reportSteadyMirroring(partitions int, copies []*steadyCopy) {
	name := fmt.Sprintf("Mirroring 5,000 records/s over %d partitions, ", partitions)
	for _, row := range []struct {
		name            string
		of              func(*steadyCopy) []float64
		goal, ratioGoal map[int]target // by the number of partitions
	}{
		{"CPU s/GB", func(c *steadyCopy) []float64 { return c.cpu }, nil, map[int]target{100: atMost(0.35), 2000: atMost(0.35)}},
		{"delay p50 in ms", func(c *steadyCopy) []float64 { return c.p50 }, nil, map[int]target{100: atMost(2)}},
		{"delay p99 in ms", func(c *steadyCopy) []float64 { return c.p99 }, nil, map[int]target{100: atMost(1.5)}},
		{"bytes written per byte", func(c *steadyCopy) []float64 { return c.written }, map[int]target{2000: atMost(12)}, nil},
	} {
		own := row.of(copies[0])
		b.add(name+row.name+": Kagami", middle(own), goalOf(row.goal, partitions), fmt.Sprintf("median of %.1f", own))
		if b.withKafka {
			peer := row.of(copies[1])
			b.add(name+row.name+": relative to MirrorMaker 2", middle(own)/middle(peer), goalOf(row.ratioGoal, partitions), fmt.Sprintf("its runs: %.1f", peer))
		}
	}
}

func goalOf(goals map[int]target, partitions int) target {
	if goal := goals[partitions]; goal != nil {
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
	c.dest.startMirror(b.ctx, t, source.bootstrap, c.topic, source.createPartitions(b.ctx, t, c.topic, partitions, appendTimes))
	c.dest.awaitRecords(b.ctx, t, c.topic, 0)
	return c
}

func (b *targets) startSteadyMirrorMaker(t *testing.T, source *system, partitions int32) *steadyCopy {
	t.Helper()
	c := &steadyCopy{topic: "peer", source: source, dest: startKafka(t, 3)}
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
	if c.consumer == nil {
		var err error
		c.consumer, err = testkit.NewClient(c.dest.bootstrap, kgo.ConsumeTopics(c.topic))
		require.NoError(t, err)
		t.Cleanup(c.consumer.Close)
	}
	ctx, cancel := context.WithTimeout(b.ctx, d+5*time.Minute)
	defer cancel()
	delays := make([]float64, 0, steadyPerSecond*int(d.Seconds()))
	var reading errgroup.Group
	reading.Go(func() error {
		for len(delays) < cap(delays) {
			fetches := c.consumer.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}
			now := time.Now()
			fetches.EachRecord(func(r *kgo.Record) { delays = append(delays, now.Sub(r.Timestamp).Seconds()*1e3) })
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
	t.Logf("%s: %.0f CPU s/GB, %.1f bytes written per byte, p50 %.0f ms, p99 %.0f ms", c.topic, run.CPUPerGB(), run.WrittenPerByte(), delays[len(delays)/2], delays[len(delays)*99/100])
	return run, delays
}
