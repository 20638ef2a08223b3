//go:build bench

package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/e2e"
	"kagami/test/kafka"
)

const (
	targetPartitions = 16
	targetRows       = "defaults,tls,growth,steady,failover,produce,nosync,backlog,mirrormaker,latency,kill,wan,return,target,reverse,estate,share,rounds,consistent,rewind"
	allRows          = targetRows + ",small,scale,estate-reversal"
	backlogTopic     = "backlog"
)

// targets holds the settings and results of TestTargets.
type targets struct {
	ctx            context.Context
	rows           []string
	withKafka      bool
	bytes, backlog int64
	table          strings.Builder
}

// TestTargets measures three nodes and prints each figure next to its target. Apache Kafka and
// MirrorMaker 2 run under the same load, one system at a time. A missed target does not fail the test.
//
//	KAGAMI_BENCH_ROWS             what to measure (defaults,tls,growth,steady,failover,produce,nosync,backlog,mirrormaker,
//	                              latency,kill,wan,return,target,reverse,estate,share,rounds,consistent,rewind);
//	                              "small" measures 100-byte records, "scale" 100,000 partitions, "estate-reversal" only
//	                              that step of "estate", and "all" everything
//	KAGAMI_BENCH_KAFKA            0 skips Kafka and MirrorMaker 2, and mirrors from a Kagami node (1)
//	KAGAMI_BENCH_MB               MiB per produce run, per return and over the simulated link (1024), and per reversal (2048)
//	KAGAMI_BENCH_RUNS             runs after the warm-up (3, and 5 for "failover" and "rewind")
//	KAGAMI_BENCH_BACKLOG_MB       MiB in the backlog (5120)
//	KAGAMI_BENCH_SECONDS          duration of the latency measurements, and of each run of "defaults" and "consistent" (10)
//	KAGAMI_BENCH_LOADS            a regular expression that selects among the loads of the row "defaults"
//	KAGAMI_BENCH_KILL_PARTITIONS  mirrored partitions when a node is killed (1000)
//	KAGAMI_BENCH_STEADY           partition counts of the row "steady" (100,2000)
//	KAGAMI_BENCH_FAILOVER         partition counts of the row "failover" (1000,10000)
//	KAGAMI_BENCH_ESTATE           topic counts of the row "estate" (250,1000)
//	KAGAMI_BENCH_ESTATE_NODES     node counts of the row "estate" (1,3)
//	KAGAMI_BENCH_SCALE            topic counts of the row "scale", with 100 partitions each (100,1000)
//	KAGAMI_BENCH_SCALE_NODES      node counts of the row "scale" (1)
//	KAGAMI_BENCH_SCALE_MB         MiB of memory that those nodes share; the source gets 2 more for each topic (10240)
//	KAGAMI_BENCH_BASELINE         another kagami binary, which takes turns in the rows "failover" and "estate-reversal"
func TestTargets(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 110*time.Minute)
	defer cancel()
	b := &targets{
		ctx: ctx, rows: strings.Split(cmp.Or(os.Getenv("KAGAMI_BENCH_ROWS"), targetRows), ","),
		withKafka: e2e.EnvInt(t, "KAGAMI_BENCH_KAFKA", 1) != 0,
		bytes:     int64(e2e.EnvInt(t, "KAGAMI_BENCH_MB", 1024)) << 20,
		backlog:   int64(e2e.EnvInt(t, "KAGAMI_BENCH_BACKLOG_MB", 5120)) << 20,
	}
	require.Subset(t, strings.Split(allRows+",all", ","), b.rows, "unknown row")
	defer func() {
		writeMachine(os.Stdout)
		fmt.Printf("| Measure | Result | Target | Notes |\n| --- | --- | --- | --- |\n%s\n", &b.table)
	}()
	if b.selected("defaults") {
		t.Run("defaults", b.compareDefaults)
	}
	if b.selected("tls") {
		t.Run("tls", b.compareTLS)
	}
	if b.selected("growth") {
		t.Run("growth", b.measureGrowth)
	}
	if b.selected("steady") {
		t.Run("steady", b.compareSteadyMirroring)
	}
	if b.selected("failover") {
		t.Run("failover", b.compareFailovers)
	}
	if b.selected("produce", "nosync", "small") {
		t.Run("produce", b.compareProduce)
	}
	if b.selected("backlog", "mirrormaker", "latency") {
		t.Run("mirror", b.compareMirroring)
	}
	if b.selected("kill") {
		t.Run("kill", b.measureKills)
	}
	if b.withKafka && b.selected("return") {
		t.Run("return", b.compareReturn)
	}
	if b.withKafka && b.selected("target") {
		t.Run("target", b.measureTarget)
	}
	if b.withKafka && b.selected("reverse") {
		t.Run("reverse", b.measureReversal)
	}
	if b.withKafka && b.selected("estate") {
		t.Run("estate", b.measureEstates)
	}
	if b.withKafka && b.selected("estate-reversal") {
		t.Run("estate-reversal", b.compareReversals)
	}
	if b.withKafka && b.selected("share") {
		t.Run("share", b.compareShareConsumers)
	}
	if b.selected("rounds") {
		t.Run("rounds", b.measureRounds)
	}
	if b.selected("consistent") {
		t.Run("consistent", b.measureConsistentPoint)
	}
	if b.selected("rewind") {
		t.Run("rewind", b.measureRewind)
	}
	if b.selected("scale") {
		t.Run("scale", b.measureScale)
	}
	if b.selected("wan") {
		t.Run("wan", func(t *testing.T) {
			const rate = 100_000_000
			got := measureWANThroughput(ctx, t, startKagami(t, 3, nil), 100*time.Millisecond, rate,
				targetPartitions, b.bytes)
			b.add("Utilization of a 100 ms link of 100 MB/s", got/rate, atLeast(0.8),
				"three nodes; excludes the first tenth of the data")
		})
	}
}

func (b *targets) selected(rows ...string) bool {
	return slices.ContainsFunc(b.rows, func(row string) bool { return row == "all" || slices.Contains(rows, row) })
}

// target returns the text for the report's Target column: a benchmark's goal and whether result
// meets it.
type target func(result float64) string

var verdicts = map[bool]string{true: "met", false: "**missed**"}

func atLeast(limit float64) target {
	return func(result float64) string { return fmt.Sprintf("at least %g: %s", limit, verdicts[result >= limit]) }
}

func atMost(limit float64) target {
	return func(result float64) string { return fmt.Sprintf("at most %g: %s", limit, verdicts[result <= limit]) }
}

func noTarget(float64) string { return "" }

// add appends a row to the table, and prints it at once to show progress.
func (b *targets) add(measure string, result float64, goal target, notes string) {
	decimals := 2
	if result >= 100 || result == float64(int(result)) {
		decimals = 0
	}
	row := fmt.Sprintf("| %s | %.*f | %s | %s |\n", measure, decimals, result, goal(result), notes)
	b.table.WriteString(row)
	fmt.Print(row)
}

func (b *targets) addRun(t *testing.T, name string, s *system, run Run) {
	t.Helper()
	b.add(name+", MB/s", run.MBps(), noTarget,
		fmt.Sprintf("%.2f CPU s/GB; %.2f bytes written per byte; peak MiB %v%s",
			run.CPUPerGB(), run.WrittenPerByte(), s.peakMiB(t), run.Note))
}

func (b *targets) compareProduce(t *testing.T) {
	var reference Run
	if b.withKafka {
		// Kafka needs several GB of traffic before the JIT compiler has optimized its data path.
		const warmUps = 3
		t.Run("kafka", func(t *testing.T) { reference = b.measureProduce(t, startKafka(t, 3), "Kafka", "", warmUps) })
	}
	compare := func(row, name string, props map[string]string, throughput target) {
		t.Run(row, func(t *testing.T) {
			run := b.measureProduce(t, startKagami(t, 3, props), name, row, 1)
			if reference.Bytes > 0 {
				b.add(name+": throughput relative to Kafka", run.MBps()/reference.MBps(), throughput, "")
				b.add(name+": CPU per GB relative to Kafka", run.CPUPerGB()/reference.CPUPerGB(), atMost(0.5), "")
			}
			if run.Written > 0 { // Written is zero if the data directories are on tmpfs.
				b.add(name+": bytes written per byte", run.WrittenPerByte(), atMost(3.3), "")
			}
		})
	}
	if b.selected("produce", "small") {
		compare("produce", "Kagami with fsync", nil, atLeast(0.8))
	}
	if b.selected("nosync") {
		compare("nosync", "Kagami without fsync",
			map[string]string{"kagami.journal.sync.interval.ms": "120000"}, atLeast(1.2))
	}
}

// measureProduce returns the run with the median throughput. Each run writes to a new topic.
func (b *targets) measureProduce(t *testing.T, s *system, name, profile string, warmUps int) Run {
	t.Helper()
	produce := func(topic string) Run {
		s.createTopic(b.ctx, t, topic, nil)
		warmMemoryPages(t, 3*b.bytes)
		stop := profileNodes(t, profile, s.nodes) // Each run overwrites the previous run's profiles.
		run := s.measure(t, func() int64 {
			require.NoError(t, ProduceBulk(b.ctx, s.bootstrap, topic, b.bytes))
			return b.bytes
		})
		stop()
		t.Logf("%s: %.0f MB/s, %.2f CPU s/GB", topic, run.MBps(), run.CPUPerGB())
		_, err := s.side.Admin.DeleteTopic(b.ctx, topic)
		require.NoError(t, err)
		// Give the servers time to delete the topic's files in the background.
		require.NoError(t, pause(b.ctx, time.Second))
		syscall.Sync()
		return run
	}
	for i := range warmUps {
		produce(fmt.Sprint("warm-up-", i))
	}
	var runs []Run
	for i := range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		runs = append(runs, produce(fmt.Sprint("run-", i)))
	}
	slices.SortFunc(runs, func(a, b Run) int { return cmp.Compare(a.MBps(), b.MBps()) })
	run := runs[len(runs)/2]
	run.Note = fmt.Sprintf("; range %.0f to %.0f MB/s", runs[0].MBps(), runs[len(runs)-1].MBps())
	b.addRun(t, name+": produce to three replicas", s, run)
	if b.selected("small") {
		s.createTopic(b.ctx, t, "small", nil)
		small, err := ProduceSmall(b.ctx, s.bootstrap, "small", func() time.Duration {
			cpu, _ := s.usage(t)
			return cpu
		})
		require.NoError(t, err)
		b.add(name+": 100-byte records per second", small.PerSecond, noTarget,
			fmt.Sprintf("%s CPU per record; one at a time: p50 %s, p99 %s",
				small.CPU/time.Duration(small.Records), small.P50, small.P99))
	}
	return run
}

// startSource starts a single broker from which to mirror.
func (b *targets) startSource(t *testing.T) *system {
	t.Helper()
	if b.withKafka {
		return startKafka(t, 1)
	}
	return startKagami(t, 1, nil)
}

func (b *targets) compareMirroring(t *testing.T) {
	source := b.startSource(t)
	if b.selected("backlog", "mirrormaker") {
		from := source.createTopic(b.ctx, t, backlogTopic, nil)
		require.NoError(t, ProduceBulk(b.ctx, source.bootstrap, backlogTopic, b.backlog))
		b.compareBacklog(t, source, from, 3)
		if b.selected("mirrormaker") {
			b.compareBacklog(t, source, from, 1)
		}
	}
	if b.selected("latency") {
		t.Run("latency", func(t *testing.T) { b.measureLatency(t, source) })
	}
}

func (b *targets) compareBacklog(t *testing.T, source *system, from client.TopicMetadata, replicas int) {
	t.Helper()
	var run Run
	name := fmt.Sprintf("%d MiB backlog, replication factor %d", b.backlog>>20, replicas)
	t.Run(fmt.Sprint("kagami-", replicas), func(t *testing.T) {
		syscall.Sync()
		dest := startKagami(t, replicas, nil)
		warmMemoryPages(t, int64(replicas)*b.backlog)
		defer profileNodes(t, fmt.Sprint("backlog-", replicas), dest.nodes)()
		atStartup := dest.isolationMessages()
		run = dest.measure(t, func() int64 {
			dest.startMirror(b.ctx, t, source.bootstrap, backlogTopic, from)
			return dest.awaitRecords(b.ctx, t, backlogTopic, b.backlog/recordBytes) * recordBytes
		})
		b.addRun(t, name+": Kagami", dest, run)
		if replicas == 3 {
			b.add(name+": CPU s/GB", run.CPUPerGB(), atMost(5), "sum of the nodes, from the creation of the mirror")
			b.add(name+": isolation log messages", float64(dest.isolationMessages()-atStartup), atMost(0), "")
			b.add(name+": peak memory per node, MiB", float64(slices.Max(dest.peakMiB(t))), atMost(400), "")
		}
	})
	if !b.withKafka || !b.selected("mirrormaker") {
		return
	}
	t.Run(fmt.Sprint("mirrormaker-", replicas), func(t *testing.T) {
		dest := startKafka(t, replicas)
		reference := b.measureMirrorMaker(t, source, dest, backlogTopic, b.backlog)
		b.addRun(t, name+": MirrorMaker 2 and its destination brokers", dest, reference)
		b.add(name+": throughput relative to MirrorMaker 2", run.MBps()/reference.MBps(), noTarget, "")
		b.add(name+": CPU per GB relative to MirrorMaker 2", run.CPUPerGB()/reference.CPUPerGB(), noTarget, "")
	})
}

// measureMirrorMaker measures a MirrorMaker 2 that is tuned for throughput. The first two fifths of
// the backlog warm up the JVMs, and the next fifth is measured.
func (b *targets) measureMirrorMaker(t *testing.T, source, dest *system, topic string, bytes int64) Run {
	t.Helper()
	dest.createTopic(b.ctx, t, topic, nil)
	warmMemoryPages(t, int64(dest.replicas)*bytes*3/5)
	dest.processes = append(dest.processes, kafka.MirrorMaker(t, kafka.MirrorMakerOptions{
		Source: source.bootstrap, Destination: dest.bootstrap, Topics: topic, Tasks: 4, HeapMB: 1024,
		Properties: map[string]string{
			"A.consumer.max.poll.records": "5000", "A.consumer.receive.buffer.bytes": "-1",
			"A->B.offset.lag.max":   "100000",
			"B.producer.batch.size": "1000000", "B.producer.linger.ms": "50", "B.producer.max.request.size": "8388608",
			"B.producer.buffer.memory": "67108864", "B.producer.send.buffer.bytes": "-1",
			"B.producer.enable.idempotence": "true", "B.producer.max.in.flight.requests.per.connection": "5",
			"offset.storage.partitions": "1", "status.storage.partitions": "1",
		},
	}))
	records := bytes / recordBytes
	first := dest.awaitRecords(b.ctx, t, topic, records*2/5)
	return dest.measure(t, func() int64 {
		return (dest.awaitRecords(b.ctx, t, topic, min(first+records/5, records)) - first) * recordBytes
	})
}

// measureLatency measures the time from an append on the source until a consumer of the mirror has
// the record. A first pass consumes directly from the source. That pass warms up the source and
// shows how much of the latency is not caused by mirroring.
func (b *targets) measureLatency(t *testing.T, source *system) {
	t.Helper()
	syscall.Sync()
	configs := map[string]*string{"message.timestamp.type": new("LogAppendTime")}
	source.createTopic(b.ctx, t, "direct", configs)
	_, direct := b.appendToRead(t, source, source, "direct")
	dest := startKagami(t, 3, nil)
	dest.startMirror(b.ctx, t, source.bootstrap, "latency", source.createTopic(b.ctx, t, "latency", configs))
	require.NoError(t, ProduceBulk(b.ctx, source.bootstrap, "latency", targetPartitions*recordBytes))
	dest.awaitRecords(b.ctx, t, "latency", targetPartitions)
	defer profileNodes(t, "latency", dest.nodes)()
	p50, p99 := b.appendToRead(t, source, dest, "latency")
	b.add("Source append to readable on three nodes at 1,000 records/s, p99 in ms", p99, atMost(10),
		fmt.Sprintf("p50 %.1f ms; p99 of a consumer of the source %.1f ms", p50, direct))
}

// appendToRead produces one record per millisecond to the partitions in turn, and returns percentiles
// of the records' age, in milliseconds, when they are read. Append times are rounded down to a
// millisecond, so the results are up to 1 ms too high.
func (b *targets) appendToRead(t *testing.T, source, dest *system, topic string) (p50, p99 float64) {
	t.Helper()
	// Ignore the first records, because the source's JIT compiler occupies half a core until it has
	// optimized the fetch path.
	const warmUp = 20_000
	count := warmUp + 1000*e2e.EnvInt(t, "KAGAMI_BENCH_SECONDS", 10)
	producer, err := smallProducer(source.bootstrap, topic, kgo.ProducerLinger(0))
	require.NoError(t, err)
	defer producer.Close()
	consumer, err := kgo.NewClient(kgo.SeedBrokers(dest.bootstrap), kgo.ConsumeTopics(topic),
		kgo.MetadataMinAge(100*time.Millisecond))
	require.NoError(t, err)
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(b.ctx, time.Duration(count)*time.Millisecond+time.Minute)
	defer cancel()
	var producing sync.WaitGroup
	defer producing.Wait()
	producing.Go(func() {
		value := make([]byte, recordBytes)
		start := time.Now()
		rand.Read(value)
		for i := range count {
			time.Sleep(time.Until(start.Add(time.Duration(i) * time.Millisecond)))
			// Ignore produce errors. A lost record makes the consumer time out, which fails the
			// test.
			producer.Produce(ctx, &kgo.Record{Value: value}, nil)
		}
	})
	var ages []float64
	for len(ages) < count {
		fetches := consumer.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { ages = append(ages, time.Since(r.Timestamp).Seconds()*1e3) })
	}
	ages = ages[warmUp:]
	slices.Sort(ages)
	return ages[len(ages)/2], ages[len(ages)*99/100]
}
