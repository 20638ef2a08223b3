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
	"kagami/internal/protection"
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
	runs := map[bool][]Run{}
	var trails []float64
	// The runs with and without the point alternate, so that a drift of the machine affects both.
	for i := range 2 * e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		t.Run(fmt.Sprint("run-", i), func(t *testing.T) {
			enabled := i%2 == 1
			m := b.mirrorTransactions(t, source, fmt.Sprint("transactions-", i), targetPartitions, pointInterval, enabled)
			require.NoError(t, pause(b.ctx, pointWarmUp))
			period := time.Duration(e2e.EnvInt(t, "KAGAMI_BENCH_SECONDS", 10)) * time.Second
			runs[enabled] = append(runs[enabled], m.dest.measure(t, func() int64 {
				before := m.bytes.Load()
				for start := time.Now(); time.Since(start) < period; {
					trail, err := m.trail(b.ctx) // Both kinds of run pay for the status requests.
					require.Equal(t, enabled, err == nil, "%v", err)
					if enabled {
						trails = append(trails, trail.Seconds())
					}
					require.NoError(t, pause(b.ctx, pointInterval))
				}
				return m.bytes.Load() - before
			}))
		})
	}
	require.False(t, t.Failed())
	slices.Sort(trails)
	b.add("Consistent point behind the window, p99 in s", trails[len(trails)*99/100], atMost(2),
		fmt.Sprintf("p50 %.2f s; %d producers commit %d records every %s", trails[len(trails)/2], pointProducers, pointRecords, pointInterval))
	with, without := median(runs[true], Run.CPUPerGB), median(runs[false], Run.CPUPerGB)
	b.add("CPU of three nodes with the consistent point, relative to without", with/without, atMost(1.1), fmt.Sprintf("%.1f and %.1f CPU s/GB", with, without))
	t.Run("failover", func(t *testing.T) { b.measureRollback(t, source) })
}

// measureRollback kills the source under load, while every partition has an open transaction.
func (b *targets) measureRollback(t *testing.T, source *system) {
	t.Helper()
	const topic, partitions = "in-flight", 1000
	m := b.mirrorTransactions(t, source, topic, partitions, time.Second, true)
	open := transactionalProducer(t, source, topic, "open")
	require.NoError(t, beginAndProduce(b.ctx, open, 0, partitions, partitions))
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
	b.add("Failover of 1,000 partitions with transactions in flight, s", time.Since(start).Seconds(), atMost(3), "as kagami failover, which polls every 250 ms")
}

// transactionalMirror is three nodes that mirror a topic under a transactional load.
type transactionalMirror struct {
	dest  *system
	adm   *client.Client
	bytes atomic.Int64 // committed on the source
}

// mirrorTransactions starts the nodes and the load, which run until the test ends. If the consistent
// point is enabled, it waits for one.
func (b *targets) mirrorTransactions(t *testing.T, source *system, topic string, partitions int, interval time.Duration, enabled bool) *transactionalMirror {
	t.Helper()
	source.createPartitions(b.ctx, t, topic, int32(partitions), nil)
	m := &transactionalMirror{dest: startKagami(t, 3, nil)}
	var err error
	m.adm, err = m.dest.nodes[0].Admin()
	require.NoError(t, err)
	t.Cleanup(m.adm.Close)
	require.NoError(t, m.adm.CreateClusterMirror(b.ctx, "m", map[string]*string{
		"bootstrap.servers": &source.bootstrap, "mirror.topics.include": &topic, "mirror.consistent.point": new(strconv.FormatBool(enabled)),
	}))
	var running sync.WaitGroup
	t.Cleanup(running.Wait) // It runs after the producers are closed.
	for i := range pointProducers {
		// Each run fences the producers of the previous one, which aborts their open transactions.
		cl, ctx := transactionalProducer(t, source, topic, fmt.Sprint("load-", i)), t.Context()
		running.Go(func() {
			for n, pace := i, time.Tick(interval); ; n += pointProducers {
				err := beginAndProduce(ctx, cl, n*pointRecords, pointRecords, partitions)
				if err == nil {
					err = cl.EndTransaction(ctx, kgo.TryCommit)
				}
				if err != nil {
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
		if _, err := m.trail(b.ctx); enabled && err != nil {
			return err
		}
		if s := b.summarize(t, m.adm); s.Partitions < partitions || s.RPO() < 0 || m.bytes.Load() == 0 {
			return fmt.Errorf("%d bytes committed; %+v", m.bytes.Load(), s)
		}
		return nil
	})
	return m
}

func transactionalProducer(t *testing.T, source *system, topic, id string) *kgo.Client {
	t.Helper()
	return testkit.Client(t, source.bootstrap, kgo.TransactionalID(id), kgo.TransactionTimeout(clusterTimeout), kgo.DefaultProduceTopic(topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
}

// beginAndProduce begins a transaction and writes count records to the partitions in turn, from first on.
func beginAndProduce(ctx context.Context, cl *kgo.Client, first, count, partitions int) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	value, records := make([]byte, recordBytes), make([]*kgo.Record, count)
	rand.Read(value)
	for i := range records {
		records[i] = &kgo.Record{Partition: int32((first + i) % partitions), Value: value}
	}
	return cl.ProduceSync(ctx, records...).FirstErr()
}

// trail returns by how much the age of the consistent point exceeds the largest window of a partition.
func (m *transactionalMirror) trail(ctx context.Context) (time.Duration, error) {
	all, _ := messages.CompilePatterns([]string{".*"})
	status, err := m.adm.Status(ctx, "m", all)
	if err != nil {
		return 0, err
	}
	point, ok := protection.Find(status[0].Findings, "consistent-point")
	if !ok {
		return 0, errors.New("the mirror has no consistent point")
	}
	var window time.Duration
	for _, p := range status[0].Details {
		window = max(window, p.Protection.RPO)
	}
	return max(0, time.Since(point.Since)-window), nil
}
