//go:build integration

package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

// compactionConfigs are the configs for an eagerly compacted topic with about 130 test records
// per segment.
var compactionConfigs = []string{
	"cleanup.policy=compact", "segment.bytes=1048576", "min.cleanable.dirty.ratio=0.01", "retention.ms=-1",
}

// compactionWriter produces a deterministic workload of repeated keys, tombstones, two codecs,
// and committed and aborted transactions.
type compactionWriter struct {
	plain, txn *kgo.Client
	topic      string
	rng        *rand.Rand
	next       int
	want       map[string]string // last committed value of each key
}

func newCompactionWriter(tb testing.TB, bootstrap, topic string) *compactionWriter {
	tb.Helper()
	w := &compactionWriter{topic: topic, rng: rand.New(rand.NewPCG(1, 2)), want: map[string]string{}}
	w.plain = testkit.Client(tb, bootstrap, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	w.txn = testkit.Client(tb, bootstrap, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.TransactionalID("lifecycle-"+topic), kgo.ProducerBatchCompression(kgo.Lz4Compression()))
	return w
}

func (w *compactionWriter) nextRecord() *kgo.Record {
	r := &kgo.Record{
		Topic: w.topic, Key: fmt.Appendf(nil, "key-%d", w.rng.IntN(23)),
		Timestamp: loadStart.Add(time.Duration(w.next) * time.Millisecond),
	}
	if w.rng.IntN(9) > 0 {
		r.Value = make([]byte, 8000)
		for i := range r.Value {
			r.Value[i] = "abcdefghijklmnop"[w.rng.IntN(16)]
		}
		copy(r.Value, fmt.Sprintf("value-%d-", w.next))
	}
	w.next++
	return r
}

func (w *compactionWriter) trackCommitted(r *kgo.Record) {
	w.want[string(r.Key)] = string(r.Value)
	if r.Value == nil {
		delete(w.want, string(r.Key))
	}
}

// write produces n records individually, with a transaction after every tenth.
func (w *compactionWriter) write(ctx context.Context, n int) error {
	for i := range n {
		r := w.nextRecord()
		if err := w.plain.ProduceSync(ctx, r).FirstErr(); err != nil {
			return fmt.Errorf("produce: %w", err)
		}
		w.trackCommitted(r)
		if i%10 != 9 {
			continue
		}
		if err := w.transact(ctx, i%20 == 9); err != nil {
			return err
		}
	}
	return nil
}

func (w *compactionWriter) transact(ctx context.Context, commit bool) error {
	if err := w.txn.BeginTransaction(); err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	for range 3 {
		r := w.nextRecord()
		if err := w.txn.ProduceSync(ctx, r).FirstErr(); err != nil {
			return fmt.Errorf("produce in a transaction: %w", err)
		}
		if commit {
			w.trackCommitted(r)
		}
	}
	if err := w.txn.EndTransaction(ctx, kgo.TransactionEndTry(commit)); err != nil {
		return fmt.Errorf("end a transaction: %w", err)
	}
	return nil
}

// survivor is a data or control record that compaction has kept.
type survivor struct {
	offset  int64
	key     string
	value   string
	control bool
}

// readSurvivors returns the records of partition 0 below endOffset that compaction has kept.
func readSurvivors(ctx context.Context, bootstrap, topic string, endOffset int64, opts ...kgo.Opt) ([]survivor, error) {
	cl, err := testkit.NewClient(bootstrap,
		append(opts, kgo.KeepControlRecords(), kgo.FetchMaxPartitionBytes(64<<20), kgo.FetchMaxBytes(64<<20),
			kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}))...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	var out []survivor
	// Any record at or after endOffset-1 ends the loop. Waiting for exactly endOffset-1 could hang,
	// because a read_committed consumer never receives that record if its transaction was aborted.
	for next := int64(0); next < endOffset; {
		f := cl.PollFetches(ctx)
		if err := f.Err0(); err != nil {
			return nil, err
		}
		f.EachRecord(func(r *kgo.Record) {
			next = r.Offset + 1
			if r.Offset < endOffset {
				out = append(out, survivor{r.Offset, string(r.Key), string(r.Value), r.Attrs.IsControl()})
			}
		})
		if len(f.Records()) == 0 && ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return out, nil
}

// lastValues returns the latest value of each key, with tombstones applied.
func lastValues(all []survivor) map[string]string {
	out := map[string]string{}
	for _, s := range all {
		if s.control {
			continue
		}
		out[s.key] = s.value
		if s.value == "" {
			delete(out, s.key)
		}
	}
	return out
}

// compactionPoints lists the fault points at which the node can crash while the log cleaner
// replaces old segments with a compacted one.
var compactionPoints = []string{
	"file.data.cleaned.write.half", "file.data.cleaned.sync.before", "file.data.manifest.write.half",
	"file.data.manifest.sync.before",
	"file.data.index.rename.after", "file.data.timeindex.rename.before", "file.data.log.rename.before",
	"file.data.log.rename.after",
}

// After a crash during compaction, the node still has the latest value of every key and finishes
// compacting. The test uses half of the fault points unless KAGAMI_CRASHPOINTS is set.
func TestCrashDuringCompactionKeepsLatestValues(t *testing.T) {
	t.Parallel()
	server, err := FaultServer()
	require.NoError(t, err)
	points := compactionPoints
	if os.Getenv("KAGAMI_CRASHPOINTS") == "" {
		points = sampleEvenly(points, len(points)/2)
	}
	for _, point := range points {
		t.Run(point, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
			defer cancel()
			node := StartNode(t, NodeOptions{
				Program:    server,
				Properties: map[string]string{"log.cleaner.backoff.ms": "100", "log.cleaner.enable": "false"},
			})
			side, err := node.Side()
			require.NoError(t, err)
			testkit.CreateTopic(t, side.cl, "t", 1, 1, compactionConfigs...)
			w := newCompactionWriter(t, node.Bootstrap(), "t")
			require.NoError(t, w.write(ctx, 220))
			ends, err := side.TopicEnds(ctx, "t")
			require.NoError(t, err)
			side.Close()
			require.NoError(t, node.Stop())
			require.NoError(t, node.Configure(map[string]string{"log.cleaner.enable": "true"}))
			node.SetEnv("KAGAMI_FAULT_POINT=" + point + ":1")
			_ = node.Start(ctx) // Ignore the error, because the injected crash may happen before the node is ready.
			select {
			case <-node.Process().Done():
			case <-ctx.Done():
				t.Fatal("the node didn't reach the point")
			}
			node.SetEnv()
			require.NoError(t, node.Start(ctx))
			ours, err := readSurvivors(ctx, node.Bootstrap(), "t", ends[0].End,
				kgo.FetchIsolationLevel(kgo.ReadCommitted()))
			require.NoError(t, err)
			require.True(t, slices.IsSortedFunc(ours, func(a, b survivor) int { return int(a.offset - b.offset) }))
			require.Equal(t, w.want, lastValues(ours))
			require.NoError(t, testkit.Poll(ctx, func() error {
				n := 0
				err := node.eachBatch("t-0", func(b Batch, _ []byte) error { n += int(b.Count); return nil })
				if err == nil && n > int(ends[0].End)*4/5 {
					err = fmt.Errorf("%d of %d records are left", n, ends[0].End)
				}
				return err
			}))
		})
	}
}
