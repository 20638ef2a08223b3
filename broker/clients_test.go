package broker

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// consumeOffsets consumes at least n records and returns their offsets.
func consumeOffsets(t *testing.T, cl *kgo.Client, n int) []int64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	var out []int64
	for len(out) < n {
		fs := cl.PollFetches(ctx)
		require.NoError(t, fs.Err0())
		fs.EachError(func(_ string, _ int32, err error) { require.NoError(t, err) })
		fs.EachRecord(func(r *kgo.Record) { out = append(out, r.Offset) })
	}
	return out
}

// failedOverNode returns a node whose mirrored log ended inside a transaction. The failover then
// appended an abort marker and a MIRROR_PID_RESET batch, neither of which consumers may see.
func failedOverNode(t *testing.T) *fakeNode {
	t.Helper()
	w := newFakeNode(t, onDisk)
	w.createTopic("t", 1, nil)
	w.partition("t", 0).appendMirrored(t,
		txnBatch(0, 1, batch.AttrTransactional), storedBatch(1, 0, "plain"), txnBatch(2, 2, batch.AttrTransactional),
		atOffset(batch.AbortMarker(1, 0, 0, 1), 3), atOffset(batch.CommitMarker(2, 0, 0, 1), 4),
		txnBatch(5, 3, batch.AttrTransactional),
		atOffset(batch.AbortMarker(3, 0, 0, 1), 6), atOffset(batch.MirrorPIDReset(1, 1, "source"), 7),
		storedBatch(8, 1, "after"))
	return w
}

func TestConsumerHonorsIsolationLevelAfterFailover(t *testing.T) {
	w := failedOverNode(t)
	for _, row := range []struct {
		name string
		opt  kgo.Opt
		want []int64
	}{
		{"committed", kgo.FetchIsolationLevel(kgo.ReadCommitted()), []int64{1, 2, 8}},
		{"uncommitted", kgo.FetchIsolationLevel(kgo.ReadUncommitted()), []int64{0, 1, 2, 5, 8}},
	} {
		t.Run("kgo "+row.name, func(t *testing.T) {
			cl := w.client(kgo.ConsumeTopics("t"), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), row.opt)
			require.Equal(t, row.want, consumeOffsets(t, cl, len(row.want)))
		})
	}
}

// A consumer remembers the leader epoch of the last batch that it read. On a mirror topic, that
// epoch comes from the source. The consumer must keep its offset although the destination's own
// leader epoch is higher and changes.
func TestConsumerKeepsPositionWithSourceEpoch(t *testing.T) { consumeAcrossSourceEpochs(t) }

func consumeAcrossSourceEpochs(t *testing.T) *fakeNode {
	t.Helper()
	w := newFakeNode(t, onDisk)
	topic := w.createTopic("t", 1, nil)
	p := w.partition("t", 0)
	lead := func(epoch int32) {
		w.apply(metadata.PartitionRecord(topic.ID, 0, metadata.Partition{
			Leader: 1, LeaderEpoch: epoch, Replicas: []messages.NodeID{1}, ISR: []messages.NodeID{1},
		}))
		p.updateState(func(s *persistence.ReplicaState) { s.LeaderEpoch = epoch })
	}
	lead(22)
	for i := range int64(50) {
		p.appendMirrored(t, storedBatch(i, 12, "v"))
	}
	cl := w.client(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{
		"t": {0: kgo.NewOffset().At(40).WithEpoch(12)},
	}))
	require.Equal(t, int64(40), consumeOffsets(t, cl, 10)[0])
	for epoch := int32(13); epoch <= 25; epoch++ {
		if epoch > 22 {
			lead(epoch + 10)
		}
		p.appendMirrored(t, storedBatch(p.log.End(), epoch, "v"))
	}
	got := consumeOffsets(t, cl, 13)
	require.Equal(t, int64(62), got[len(got)-1])
	return w
}

func TestConcurrentConsumersReceiveEachRecordOnceInOrder(t *testing.T) {
	const partitions, perProducer, producers, consumers = 4, 3000, 2, 3
	w := newFakeNode(t, onDisk)
	w.createTopic("t", partitions, nil)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	for id := range producers {
		cl := w.client(kgo.DefaultProduceTopic("t"), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerLinger(time.Millisecond))
		g.Go(func() error {
			var failed atomic.Pointer[error]
			for i := range perProducer {
				cl.Produce(ctx, &kgo.Record{
					Partition: int32(i % partitions), Key: fmt.Append(nil, id), Value: fmt.Append(nil, i),
				}, func(_ *kgo.Record, err error) {
					if err != nil {
						failed.Store(&err)
					}
				})
			}
			if err := cl.Flush(ctx); err != nil {
				return err
			}
			if err := failed.Load(); err != nil {
				return *err
			}
			return nil
		})
	}
	for range consumers {
		cl := w.client(kgo.ConsumeTopics("t"), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
			kgo.FetchMaxBytes(64<<10), kgo.FetchMaxPartitionBytes(16<<10))
		g.Go(func() error { return consumeInOrder(ctx, cl, producers*perProducer) })
	}
	require.NoError(t, g.Wait())
}

// consumeInOrder consumes n records and checks that offsets are contiguous and that each producer's
// values are in order.
func consumeInOrder(ctx context.Context, cl *kgo.Client, n int) error {
	next := map[int32]int64{}
	last := map[string]int{}
	for got := 0; got < n; {
		fs := cl.PollFetches(ctx)
		if err := fs.Err(); err != nil {
			return err
		}
		for it := fs.RecordIter(); !it.Done(); got++ {
			r := it.Next()
			if r.Offset != next[r.Partition] {
				return fmt.Errorf("partition %d: offset %d, want %d", r.Partition, r.Offset, next[r.Partition])
			}
			next[r.Partition]++
			key := fmt.Sprintf("%d/%s", r.Partition, r.Key)
			value, err := strconv.Atoi(string(r.Value))
			if prev, ok := last[key]; err != nil || (ok && value <= prev) {
				return fmt.Errorf("producer and partition %s: %q after %d", key, r.Value, prev)
			}
			last[key] = value
		}
	}
	return nil
}
