//go:build bench

package bench

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// server is one of the brokers being compared.
type server struct {
	name      string
	bootstrap string
	process   *proc.Process
}

func (s server) cpu(t *testing.T) time.Duration {
	t.Helper()
	cpu, err := s.process.CPU()
	require.NoError(t, err)
	return cpu
}

// TestBrokerPerformanceAgainstKafka compares one Kagami node with one Apache Kafka broker on
// produce and fetch throughput, produce latency and end-to-end latency. Both use the same clients.
//
//	KAGAMI_BENCH_SERVER_MB          MiB per topic (512)
//	KAGAMI_BENCH_SERVER_PARTITIONS  partition counts (1,16)
//	KAGAMI_BENCH_SERVER_RUNS        runs per server; only the last is reported (2)
func TestBrokerPerformanceAgainstKafka(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	t.Setenv(javaOptions, productionJVM)
	broker := kafka.Start(t, kafka.Options{HeapMB: 1024})
	node := e2e.StartNode(t, e2e.NodeOptions{})
	servers := []server{
		{"Apache Kafka 4.4", broker.Bootstrap(), broker.Process(1)}, {kagami, node.Bootstrap(), node.Process()},
	}
	table := serverTable{values: map[string]map[string]float64{}}
	defer func() { fmt.Print("\n" + table.String() + "\n") }()
	for _, partitions := range envInts(t, "KAGAMI_BENCH_SERVER_PARTITIONS", "1,16") {
		for run := range e2e.EnvInt(t, "KAGAMI_BENCH_SERVER_RUNS", 2) {
			for _, s := range servers {
				measureServer(ctx, t, &table, s, fmt.Sprintf("bench-%d-%d", partitions, run), partitions)
			}
		}
	}
}

func measureServer(ctx context.Context, t *testing.T, table *serverTable, s server, topic string, partitions int) {
	t.Helper()
	put := func(what string, v float64) { table.put(fmt.Sprintf("%s, %d partitions", what, partitions), s.name, v) }
	side, err := e2e.NewSide("S", s.bootstrap)
	require.NoError(t, err)
	defer side.Close()
	for _, name := range []string{topic, topic + "-small"} {
		testkit.CreateTopic(t, side.Client(), name, int32(partitions), 1)
	}
	megabytes := e2e.EnvInt(t, "KAGAMI_BENCH_SERVER_MB", 512)
	before := s.cpu(t)
	start := time.Now()
	records := e2e.Records{Count: megabytes << 20 / recordBytes, Size: recordBytes, PerFlush: 20_000}
	require.NoError(t, e2e.Produce(ctx, s.bootstrap, topic, records, kgo.MaxBufferedRecords(100_000),
		kgo.ProducerLinger(5*time.Millisecond)))
	bytes := float64(megabytes << 20)
	put("produce MB/s", bytes/1e6/time.Since(start).Seconds())
	put("produce, server's CPU s/GB", (s.cpu(t)-before).Seconds()/(bytes/1e9))

	for range 2 { // The first run warms the page cache.
		before = s.cpu(t)
		start = time.Now()
		child, err := proc.Start(proc.Spec{
			Name: "fetch", Path: os.Args[0], Log: t.TempDir() + "/fetch.log",
			Env: []string{childTopic + "=" + topic, childBootstrap + "=" + s.bootstrap, childDir + "="},
		})
		require.NoError(t, err)
		<-child.Done()
		require.NoError(t, child.Err(), child.Log())
		n, err := strconv.ParseFloat(strings.TrimSpace(child.Log()), 64)
		require.NoError(t, err)
		put("fetch MB/s", n/1e6/time.Since(start).Seconds())
		put("fetch, server's CPU s/GB", (s.cpu(t)-before).Seconds()/(n/1e9))
	}

	small, err := ProduceSmall(ctx, s.bootstrap, topic+"-small", func() time.Duration { return s.cpu(t) })
	require.NoError(t, err)
	put("small records/s, acks=all", small.PerSecond)
	put("one record, acks=all, p50 ms", small.P50.Seconds()*1e3)
	put("one record, acks=all, p99 ms", small.P99.Seconds()*1e3)
	p50, p99 := endToEndLatency(ctx, t, s.bootstrap, topic+"-small")
	put("produce to consumer, p50 ms", p50.Seconds()*1e3)
	put("produce to consumer, p99 ms", p99.Seconds()*1e3)
	res, err := side.Admin.DeleteTopics(ctx, topic, topic+"-small")
	require.NoError(t, err)
	require.NoError(t, res.Error())
}

// endToEndLatency measures the time from producing a record to consuming it, one record at a time.
func endToEndLatency(ctx context.Context, t *testing.T, bootstrap, topic string) (p50, p99 time.Duration) {
	t.Helper()
	cl, err := smallProducer(bootstrap, topic, kgo.ProducerLinger(0), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()), kgo.FetchMaxWait(time.Second))
	require.NoError(t, err)
	defer cl.Close()
	value := make([]byte, smallRecordBytes)
	next := func(start time.Time) (time.Duration, bool) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		for n := 0; n == 0; {
			f := cl.PollFetches(ctx)
			if ctx.Err() != nil {
				return 0, false
			}
			require.NoError(t, f.Err())
			n = f.NumRecords()
		}
		return time.Since(start), true
	}
	var took []time.Duration
	for len(took) < latencyRecords+100 {
		start := time.Now()
		require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Value: value}).FirstErr())
		if d, ok := next(start); ok { // The consumer may miss records until it has found the log end.
			took = append(took, d)
		}
	}
	took = took[100:]
	slices.Sort(took)
	return took[len(took)/2], took[len(took)*99/100]
}

// serverTable holds the latest result for each metric and server.
type serverTable struct {
	rows, servers []string
	values        map[string]map[string]float64
}

func (s *serverTable) put(row, setup string, v float64) {
	if s.values[row] == nil {
		s.rows = append(s.rows, row)
		s.values[row] = map[string]float64{}
	}
	if !slices.Contains(s.servers, setup) {
		s.servers = append(s.servers, setup)
	}
	s.values[row][setup] = v
}

// String returns a Markdown table. Its ratio column divides the last server's result by the
// first's.
func (s *serverTable) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "| | %s | ratio |\n| --- |%s --- |\n",
		strings.Join(s.servers, " | "), strings.Repeat(" --- |", len(s.servers)))
	for _, row := range s.rows {
		fmt.Fprintf(&b, "| %s |", row)
		for _, setup := range s.servers {
			fmt.Fprintf(&b, " %.4g |", s.values[row][setup])
		}
		fmt.Fprintf(&b, " %.2f |\n", s.values[row][s.servers[len(s.servers)-1]]/s.values[row][s.servers[0]])
	}
	return b.String()
}
