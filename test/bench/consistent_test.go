//go:build bench

package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/testkit"
)

const (
	pointProducers = 4
	pointRecords   = 100 // per transaction
	// pointInterval is the default commit interval of Kafka Streams with exactly_once_v2.
	pointInterval = 100 * time.Millisecond
	pointWarmUp   = 5 * time.Second
)

// measureConsistentPoint measures how far the consistent point trails the window, what it costs, and how
// long a failover to it takes.
func (b *targets) measureConsistentPoint(t *testing.T) {
	source := b.startSource(t)
	b.measurePointCost(t, source, true)
	b.measurePointCost(t, source, false)
	require.NoError(t, source.processes[0].Kill())
	var seconds []float64
	for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		require.True(t, t.Run("failover", func(t *testing.T) {
			seconds = append(seconds, b.measureRollback(t, b.startSource(t)).Seconds())
		}))
	}
	slices.Sort(seconds)
	b.add("Failover of 1,000 partitions with transactions in flight, s", seconds[len(seconds)/2], atMost(3),
		fmt.Sprintf("%.2f; as kagami failover, which polls every 250 ms", seconds))
}

// measurePointCost alternates runs with and without the point, so that a drift of the machine affects both.
func (b *targets) measurePointCost(t *testing.T, source *system, transactions bool) {
	t.Helper()
	runs := map[bool][]Run{}
	var trails []float64
	for i := range 2 * e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		load := pointLoad{
			fmt.Sprint("transactions-", transactions, "-", i), targetPartitions, pointInterval, transactions, i%2 == 1,
		}
		require.True(t, t.Run(load.topic, func(t *testing.T) {
			m := b.mirrorLoad(t, source, load)
			require.NoError(t, pause(b.ctx, pointWarmUp))
			period := time.Duration(e2e.EnvInt(t, "KAGAMI_BENCH_SECONDS", 10)) * time.Second
			runs[load.enabled] = append(runs[load.enabled], m.dest.measure(t, func() int64 {
				before := m.bytes.Load()
				for start := time.Now(); time.Since(start) < period; {
					trail, err := m.trail(b.ctx) // Both kinds of run pay for the status requests.
					require.Equal(t, load.hasPoint(), err == nil, "%v", err)
					if load.hasPoint() {
						trails = append(trails, trail.Seconds())
					}
					require.NoError(t, pause(b.ctx, pointInterval))
				}
				return m.bytes.Load() - before
			}))
		}))
	}
	with := median(runs[true], Run.CPUPerGB)
	without := median(runs[false], Run.CPUPerGB)
	costs := fmt.Sprintf("%.1f and %.1f CPU s/GB", with, without)
	if !transactions {
		b.add("The same without transactions", with/without, atMost(1.05), costs)
		return
	}
	slices.Sort(trails)
	b.add("Consistent point behind the window, p99 in s", trails[len(trails)*99/100], atMost(2),
		fmt.Sprintf("p50 %.2f s; %d producers commit %d records every %s",
			trails[len(trails)/2], pointProducers, pointRecords, pointInterval))
	b.add("CPU of three nodes with the consistent point, relative to without", with/without, atMost(1.1), costs)
}

// measureRollback kills the source under load, while every partition has an open transaction.
func (b *targets) measureRollback(t *testing.T, source *system) time.Duration {
	t.Helper()
	const topic, partitions = "in-flight", 1000
	m := b.mirrorLoad(t, source, pointLoad{topic, partitions, time.Second, true, true})
	open := pointProducer(t, source, topic, "open")
	require.NoError(t, open.BeginTransaction())
	require.NoError(t, produceInTurn(b.ctx, open, 0, partitions, partitions))
	written := time.Now()
	testkit.Await(t, "the open transaction to be copied", func() error {
		if elapsed, s := time.Since(written), b.summarize(t, m.adm); s.RPO() < 0 || s.RPO() > elapsed {
			return fmt.Errorf("the window is %s", s.RPO())
		}
		_, err := m.trail(b.ctx)
		return err
	})
	defer func() {
		for i, n := range m.dest.nodes {
			saveLog(t, n, fmt.Sprint("rollback-", i))
		}
	}()
	defer startProfiles(b.ctx, t, "rollback", "profile?seconds=5", m.dest.nodes...)()
	require.NoError(t, source.processes[0].Kill())
	start := time.Now()
	_, err := failover.Failover(b.ctx, m.adm, failover.Options{Topics: []string{".*"}})
	require.NoError(t, err)
	return time.Since(start)
}

// pointLoad describes producers that each write pointRecords per interval, and the mirror of their topic.
type pointLoad struct {
	topic        string
	partitions   int
	interval     time.Duration
	transactions bool
	enabled      bool // mirror.consistent.point
}

func (l pointLoad) hasPoint() bool { return l.transactions && l.enabled }

// loadedMirror is three nodes that mirror a topic under a pointLoad.
type loadedMirror struct {
	dest  *system
	adm   *client.Client
	bytes atomic.Int64 // committed on the source
}

// mirrorLoad starts the nodes and the load, which run until the test ends. It waits for the consistent
// point, if there will be one.
func (b *targets) mirrorLoad(t *testing.T, source *system, load pointLoad) *loadedMirror {
	t.Helper()
	source.createPartitions(b.ctx, t, load.topic, int32(load.partitions), nil)
	m := &loadedMirror{dest: startKagami(t, 3, nil)}
	var err error
	m.adm, err = m.dest.nodes[0].Admin()
	require.NoError(t, err)
	t.Cleanup(m.adm.Close)
	require.NoError(t, m.adm.CreateClusterMirror(b.ctx, "m", map[string]*string{
		"bootstrap.servers": &source.bootstrap, "mirror.topics.include": &load.topic,
		"mirror.consistent.point": new(strconv.FormatBool(load.enabled)),
	}))
	var running sync.WaitGroup
	t.Cleanup(running.Wait) // It runs after the producers are closed.
	for i := range pointProducers {
		id := ""
		// Each run fences the producers of the previous one, which aborts their open transactions.
		if load.transactions {
			id = fmt.Sprint("load-", i)
		}
		cl := pointProducer(t, source, load.topic, id)
		ctx := t.Context()
		running.Go(func() {
			for n, pace := i, time.Tick(load.interval); ; n += pointProducers {
				if err := load.write(ctx, cl, n*pointRecords); err != nil {
					if ctx.Err() == nil {
						t.Logf("producer %d has stopped: %v", i, err)
					}
					return
				}
				m.bytes.Add(pointRecords * recordBytes)
				<-pace
			}
		})
	}
	testkit.AwaitWithin(t, clusterTimeout, "the mirror to be ready", func() error {
		if _, err := m.trail(b.ctx); load.hasPoint() && err != nil {
			return err
		}
		if s := b.summarize(t, m.adm); s.Partitions < load.partitions || s.RPO() < 0 || m.bytes.Load() == 0 {
			return fmt.Errorf("%d bytes committed; %+v", m.bytes.Load(), s)
		}
		return nil
	})
	return m
}

func (l pointLoad) write(ctx context.Context, cl *kgo.Client, first int) error {
	if !l.transactions {
		return produceInTurn(ctx, cl, first, pointRecords, l.partitions)
	}
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	if err := produceInTurn(ctx, cl, first, pointRecords, l.partitions); err != nil {
		return err
	}
	return cl.EndTransaction(ctx, kgo.TryCommit)
}

// pointProducer returns a producer, which is transactional unless id is empty.
func pointProducer(t *testing.T, source *system, topic, id string) *kgo.Client {
	t.Helper()
	opts := []kgo.Opt{
		kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
	}
	if id != "" {
		opts = append(opts, kgo.TransactionalID(id), kgo.TransactionTimeout(clusterTimeout))
	}
	return testkit.Client(t, source.bootstrap, opts...)
}

// produceInTurn writes count records to the partitions in turn, from first on.
func produceInTurn(ctx context.Context, cl *kgo.Client, first, count, partitions int) error {
	value := make([]byte, recordBytes)
	records := make([]*kgo.Record, count)
	rand.Read(value)
	for i := range records {
		records[i] = &kgo.Record{Partition: int32((first + i) % partitions), Value: value}
	}
	return cl.ProduceSync(ctx, records...).FirstErr()
}

// trail returns by how much the age of the consistent point exceeds the largest window of a partition.
func (m *loadedMirror) trail(ctx context.Context) (time.Duration, error) {
	all, _ := messages.CompilePatterns([]string{".*"})
	status, err := m.adm.Status(ctx, "m", all)
	if err != nil {
		return 0, err
	}
	if len(status[0].Points) == 0 {
		return 0, errors.New("the mirror has no consistent point")
	}
	point := slices.MinFunc(status[0].Points, func(a, b protection.Point) int { return a.At.Compare(b.At) })
	var window time.Duration
	for _, p := range status[0].Details {
		window = max(window, p.Protection.RPO)
	}
	return max(0, time.Since(point.At)-window), nil
}
