//go:build bench

package bench

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// load is traffic from producers with the Java client's default settings.
type load struct {
	name                  string
	partitions, producers int32
	recordBytes           int
	java                  bool // Kafka's ProducerPerformance sends the records
}

var defaultLoads = []load{
	{name: "1 partition", partitions: 1, producers: 1, recordBytes: recordBytes},
	{name: "16 partitions", partitions: 16, producers: 1, recordBytes: recordBytes},
	{name: "100 partitions", partitions: 100, producers: 1, recordBytes: recordBytes},
	{name: "100-byte records", partitions: 16, producers: 1, recordBytes: smallRecordBytes},
	{name: "50 producers", partitions: 16, producers: 50, recordBytes: recordBytes},
	{name: "ProducerPerformance", partitions: 16, recordBytes: recordBytes, java: true},
}

// defaultProducer returns an idempotent producer with the Java client's batch size, linger and buffer size.
func defaultProducer(t *testing.T, s *system, topic string, recordBytes int) *kgo.Client {
	t.Helper()
	cl, err := smallProducer(s.bootstrap, topic,
		append(s.security, kgo.ProducerBatchMaxBytes(16<<10), kgo.ProducerLinger(5*time.Millisecond),
			kgo.MaxBufferedRecords(32<<20/recordBytes), kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil)),
			kgo.MetadataMinAge(50*time.Millisecond))...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

// keyedRecords returns a function that makes the i-th record, with a key of its own and a random value.
func keyedRecords(size int) func(i int) *kgo.Record {
	const values = 4099
	random := make([]byte, values*size)
	rand.Read(random)
	return func(i int) *kgo.Record {
		return &kgo.Record{Key: strconv.AppendInt(nil, int64(i), 10), Value: random[i%values*size:][:size]}
	}
}

func benchSeconds(t *testing.T) time.Duration {
	t.Helper()
	return time.Duration(e2e.EnvInt(t, "KAGAMI_BENCH_SECONDS", 10)) * time.Second
}

// saturate produces l to a new topic as fast as the system allows, and measures what it acknowledges in d.
func (b *targets) saturate(t *testing.T, s *system, topic string, l load, d time.Duration) Run {
	t.Helper()
	s.createPartitions(b.ctx, t, topic, l.partitions, nil)
	syscall.Sync()
	warmMemoryPages(t, int64(d.Seconds())*300<<20)
	defer profileNodes(t, topic, s.nodes)()
	if l.java {
		return b.runProducerPerformance(t, s, topic, l)
	}
	ctx, cancel := context.WithCancel(b.ctx)
	var acknowledged atomic.Int64
	var failure atomic.Pointer[error]
	var producers sync.WaitGroup
	record := keyedRecords(l.recordBytes)
	for range l.producers {
		cl := defaultProducer(t, s, topic, l.recordBytes*int(l.producers)) // together they buffer as much as one
		producers.Go(func() {
			defer cl.Close()
			for i := 0; ctx.Err() == nil; i++ {
				cl.Produce(ctx, record(i), func(r *kgo.Record, err error) {
					if err == nil {
						acknowledged.Add(int64(len(r.Value)))
					} else if ctx.Err() == nil {
						failure.Store(&err)
					}
				})
			}
		})
	}
	defer producers.Wait()
	defer cancel()
	require.NoError(t, pause(ctx, time.Second))
	return s.measure(t, func() int64 {
		before := acknowledged.Load()
		require.NoError(t, pause(ctx, d))
		require.Nil(t, failure.Load())
		return acknowledged.Load() - before
	})
}

// runProducerPerformance takes the rate from the tool's summary, which excludes the start of its JVM.
func (b *targets) runProducerPerformance(t *testing.T, s *system, topic string, l load) Run {
	t.Helper()
	const records = 250_000
	t.Setenv(javaOptions, productionJVM)
	var out kafka.Result
	run := s.measure(t, func() int64 {
		var err error
		out, err = kafka.Tool(b.ctx, kafka.ProducerPerf, "--bootstrap-server", s.bootstrap, "--topic", topic,
			"--num-records", fmt.Sprint(records), "--record-size", fmt.Sprint(l.recordBytes), "--throughput", "-1")
		require.NoError(t, err)
		return records * int64(l.recordBytes)
	})
	var perSecond float64
	lines := out.Lines()
	_, err := fmt.Sscanf(lines[len(lines)-1], fmt.Sprint(records)+" records sent, %g", &perSecond)
	require.NoError(t, err, out.Stdout)
	run.Time = time.Duration(records / perSecond * float64(time.Second))
	return run
}

// pace produces records at a steady rate, and returns the median time until one is acknowledged.
func (b *targets) pace(t *testing.T, s *system, topic string, perSecond int, d time.Duration) time.Duration {
	t.Helper()
	cl := defaultProducer(t, s, topic, recordBytes)
	record := keyedRecords(recordBytes)
	start := time.Now()
	took := make([]time.Duration, perSecond*int(d.Seconds()))
	errs := make([]error, len(took))
	for i := range took {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / time.Duration(perSecond))))
		sent := time.Now()
		cl.Produce(b.ctx, record(i), func(_ *kgo.Record, err error) {
			took[i] = time.Since(sent)
			errs[i] = err
		})
	}
	require.NoError(t, cl.Flush(b.ctx))
	require.Equal(t, []error{nil}, slices.Compact(errs))
	slices.Sort(took)
	return took[len(took)/2]
}

const transactionRecords = 20

// transact commits one transaction after another for the duration d.
func (b *targets) transact(t *testing.T, s *system, topic string, d time.Duration) Run {
	t.Helper()
	cl, err := testkit.NewClient(s.bootstrap, kgo.TransactionalID("bench"), kgo.DefaultProduceTopic(topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(t, err)
	defer cl.Close()
	record := keyedRecords(recordBytes)
	records := make([]*kgo.Record, transactionRecords)
	commit := func() {
		require.NoError(t, cl.BeginTransaction())
		for i := range records {
			records[i] = record(i)
		}
		require.NoError(t, cl.ProduceSync(b.ctx, records...).FirstErr())
		require.NoError(t, cl.EndTransaction(b.ctx, kgo.TryCommit))
	}
	commit() // finds the coordinator
	return s.measure(t, func() (bytes int64) {
		for start := time.Now(); time.Since(start) < d; bytes += transactionRecords * recordBytes {
			commit()
		}
		return bytes
	})
}

// consume reads a topic from its start to its end with a new consumer.
func (b *targets) consume(t *testing.T, s *system, topic string) Run {
	t.Helper()
	left := s.awaitRecords(b.ctx, t, topic, 0)
	return s.measure(t, func() (bytes int64) {
		cl, err := testkit.NewClient(s.bootstrap, kgo.ConsumeTopics(topic))
		require.NoError(t, err)
		defer cl.Close()
		for left > 0 {
			fetches := cl.PollFetches(b.ctx)
			require.NoError(t, fetches.Err())
			fetches.EachRecord(func(r *kgo.Record) {
				left = left - 1
				bytes = bytes + int64(len(r.Value))
			})
		}
		return bytes
	})
}

// compareDefaults runs each load against three nodes and three Kafka brokers in turn, so that a change
// in the machine's speed affects both.
func (b *targets) compareDefaults(t *testing.T) {
	selected := regexp.MustCompile(os.Getenv("KAGAMI_BENCH_LOADS"))
	d := benchSeconds(t)
	names := []string{"Kagami"}
	systems := []*system{startKagami(t, 3, nil)}
	if b.withKafka {
		names = append(names, "Kafka")
		systems = append(systems, startKafka(t, 3))
	}
	saturate := func(s *system, topic string, l load, d time.Duration) Run {
		run := b.saturate(t, s, topic, l, d)
		_, err := s.side.Admin.DeleteTopic(b.ctx, topic)
		require.NoError(t, err)
		require.NoError(t, pause(b.ctx, time.Second)) // the servers delete the files in the background
		return run
	}
	// compare returns each system's best run, and reports the ratio of their results. Even after the warm-up,
	// some of Kafka's runs are half as fast as others, so the median would flatter Kagami.
	compare := func(
		name string, measure func(s *system, iteration int) Run, result func(Run) float64,
		best func(x, y float64) float64,
	) []Run {
		runs := make([]Run, len(systems))
		results := make([][]float64, len(systems))
		for iteration := range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
			for i, s := range systems {
				run := measure(s, iteration)
				results[i] = append(results[i], result(run))
				if iteration == 0 || best(result(run), result(runs[i])) == result(run) {
					runs[i] = run
				}
			}
		}
		if b.withKafka {
			b.add("Default producer, "+name+" relative to Kafka", result(runs[0])/result(runs[1]), noTarget,
				fmt.Sprintf("best of %.1f and of %.1f", results[0], results[1]))
		}
		return runs
	}
	for i, s := range systems {
		warmUp := []time.Duration{d, 15 * d}[i] // Kafka's JIT compiler needs a long time
		saturate(s, "warm-up-16", defaultLoads[1], warmUp)
		saturate(s, "warm-up-1", defaultLoads[0], warmUp)
	}
	for n, l := range defaultLoads {
		if !selected.MatchString(l.name) {
			continue
		}
		runs := compare(l.name+": throughput", func(s *system, iteration int) Run {
			return saturate(s, fmt.Sprintf("defaults-%d-%d", n, iteration), l, d)
		}, Run.MBps, math.Max)
		for i, run := range runs {
			b.addRun(t, names[i]+": default producer, "+l.name, systems[i], run)
		}
		if runs[0].Written > 0 {
			b.add("Default producer, "+l.name+": bytes written per byte", runs[0].WrittenPerByte(), atMost(4.5), "")
		}
	}
	b.add("Default producer: peak memory per node, MiB", float64(slices.Max(systems[0].peakMiB(t))), atMost(300), "")
	for _, s := range systems {
		b.saturate(t, s, "filled", defaultLoads[1], d)
	}
	if selected.MatchString("consumer") {
		for i, run := range compare("consumer of those batches: throughput", func(s *system, _ int) Run {
			return b.consume(t, s, "filled")
		}, Run.MBps, math.Max) {
			b.addRun(t, names[i]+": consumer of those batches", systems[i], run)
		}
	}
	if selected.MatchString("transactions") {
		const name = "transactions of 20 records per second"
		perSecond := func(r Run) float64 { return float64(r.Bytes/transactionRecords/recordBytes) / r.Time.Seconds() }
		for i, run := range compare(name, func(s *system, _ int) Run { return b.transact(t, s, "filled", d) },
			perSecond, math.Max) {
			b.add(names[i]+": "+name, perSecond(run), noTarget, "")
		}
	}
	if selected.MatchString("latency") {
		const name = "acknowledgement p50 at 1,000 records/s"
		defer profileNodes(t, "acknowledgement", systems[0].nodes)()
		millis := func(r Run) float64 { return r.Time.Seconds() * 1e3 }
		for i, run := range compare(name, func(s *system, _ int) Run {
			return Run{Time: b.pace(t, s, "filled", 1000, d)}
		}, millis, math.Min) {
			b.add(names[i]+": "+name+", ms", millis(run), noTarget, "includes the linger")
		}
	}
}

// compareTLS runs the load with 16 partitions with TLS, for clients and between the servers.
func (b *targets) compareTLS(t *testing.T) {
	measure := func(name string, start func(*testing.T) *system, warmUps time.Duration) (run Run) {
		t.Run(name, func(t *testing.T) {
			s := start(t)
			b.saturate(t, s, "warm-up", defaultLoads[1], warmUps*benchSeconds(t))
			run = b.saturate(t, s, "tls", defaultLoads[1], benchSeconds(t))
			b.addRun(t, name+": default producer, 16 partitions, TLS", s, run)
		})
		return run
	}
	run := measure("Kagami", startKagamiWithTLS, 1)
	if b.withKafka {
		reference := measure("Kafka", func(t *testing.T) *system { t.Helper(); return startBrokers(t, 3, true) }, 15)
		b.add("Default producer, 16 partitions, TLS: throughput relative to Kafka",
			run.MBps()/reference.MBps(), noTarget, "")
	}
}

// measureGrowth compares what the busiest of six nodes writes for each produced byte with the busiest of three.
func (b *targets) measureGrowth(t *testing.T) {
	busiest := map[int]float64{}
	for _, count := range []int{3, 6} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			s := startKagami(t, count, nil)
			testkit.Await(t, "the journal to spread", func() error {
				return s.nodes[0].CheckJournalSpread(b.ctx, count)
			})
			written := func() (each []int64) {
				for _, p := range s.processes {
					n, err := p.Written()
					require.NoError(t, err)
					each = append(each, n)
				}
				return each
			}
			before := written()
			b.saturate(t, s, fmt.Sprint("growth-", count), load{
				partitions: 24, producers: 1, recordBytes: recordBytes,
			}, benchSeconds(t))
			produced := s.awaitRecords(b.ctx, t, fmt.Sprint("growth-", count), 0) * recordBytes
			for i, n := range written() {
				t.Logf("node %d wrote %.2f bytes per byte of %d MB",
					i+1, float64(n-before[i])/float64(produced), produced/1e6)
				busiest[count] = max(busiest[count], float64(n-before[i])/float64(produced))
			}
		})
	}
	b.add("Bytes that the busiest node writes, six nodes relative to three", busiest[6]/busiest[3], atMost(0.6),
		fmt.Sprintf("%.2f and %.2f bytes per produced byte; default producer, 24 partitions", busiest[6], busiest[3]))
}
