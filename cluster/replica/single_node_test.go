package replica

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/metadata"
)

// singleNode is a single-node cluster with real segments, metadata store and replicas.
type singleNode struct {
	tb          testing.TB
	dir         string
	manager     *persistence.Manager
	checkpoints *checkpoint.Store
	meta        *Replica
	store       *metadata.Store
	replicas    *Replicas
	cancel      func()
	claims      int32
	unsynced    *atomic.Pointer[string] // if set, fsync fails for paths that contain the stored string
	disk        *faultfs.FS             // if set, replaces the real file system
}

func startNode(tb testing.TB, dataDir string) *singleNode {
	tb.Helper()
	n := &singleNode{tb: tb, dir: dataDir}
	n.start()
	return n
}

func (n *singleNode) start() {
	n.tb.Helper()
	ctx := n.tb.Context()
	log := zap.NewNop()
	var err error
	o := persistence.Options{NodeID: 1, FS: persistence.OSFS{}, Logger: log}
	if n.unsynced != nil {
		o.FS = failingFS{unsynced: n.unsynced}
		o.FlushInterval = -1
	}
	if n.disk != nil {
		o.FS = n.disk
		o.FlushInterval = -1
	}
	n.manager, err = persistence.Open(ctx, n.dir, o)
	require.NoError(n.tb, err)
	n.checkpoints, err = checkpoint.Open(o.FS, n.dir, log)
	require.NoError(n.tb, err)
	n.meta, err = OpenMetadataReplica(ctx, 1, n.manager, n.checkpoints, log)
	require.NoError(n.tb, err)
	n.claims = n.meta.State().LeaderEpoch + 1
	require.NoError(n.tb, n.meta.Claim(ctx, n.claims))
	n.store, err = metadata.Open(ctx, metadata.Options{
		FS: o.FS, Journal: n.meta, Source: n.meta, Dir: n.dir + "/" + messages.ClusterMetadataTopic + "-0",
		Now: func() int64 { return time.Now().UnixMilli() }, Logger: log,
	})
	require.NoError(n.tb, err)
	n.replicas = NewReplicas(ctx, ReplicasOptions{
		Node: 1, Logs: n.manager, Checkpoints: n.checkpoints, Metadata: n.meta, Logger: log,
	})
	n.cancel = n.store.Subscribe(n.replicas.Apply)
	require.NoError(n.tb, n.replicas.WaitApplied(ctx, n.store.Image().Offset()))
}

func (n *singleNode) stop() {
	n.tb.Helper()
	n.cancel()
	require.NoError(n.tb, n.replicas.Close())
	require.NoError(n.tb, n.store.Close())
	require.NoError(n.tb, n.meta.Close())
	require.NoError(n.tb, n.checkpoints.Close())
	require.NoError(n.tb, n.manager.Close())
}

func (n *singleNode) writeMetadata(records ...metadata.Record) {
	n.tb.Helper()
	offset, err := n.store.Append(n.tb.Context(), records, messages.Requester{Principal: "User:test"})
	require.NoError(n.tb, err)
	require.NoError(n.tb, n.replicas.WaitApplied(n.tb.Context(), offset))
}

func (n *singleNode) get(topic string, partition int32) *Replica {
	n.tb.Helper()
	r, err := n.replicas.Leading(messages.TopicPartition{Topic: topic, Partition: partition}, messages.TopicID{})
	require.NoError(n.tb, err)
	return r
}

func heapBytes() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestLostDirectoryKeepsPartitionOfflineUntilItIsRecreated(t *testing.T) {
	n := startNode(t, t.TempDir())
	n.writeMetadata(topicRecords("t", 1, 1)...)
	n.get("t", 0)
	tp := messages.TopicPartition{Topic: "t"}
	dir := filepath.Join(n.dir, "t-0")
	n.stop()
	require.NoError(t, os.RemoveAll(dir))
	for range 2 {
		n.start()
		_, err := n.replicas.Leading(tp, messages.TopicID{})
		require.ErrorContains(t, err, "the directory is missing")
		require.Equal(t, []messages.TopicPartition{tp}, n.manager.Damaged())
		n.stop()
	}
	require.NoError(t, os.Mkdir(dir, 0o700))
	n.start()
	require.Zero(t, n.get("t", 0).State().End)
	n.stop()
}

func TestNodeWithTopicsDoesNotStartWithoutItsMetadataLog(t *testing.T) {
	n := startNode(t, t.TempDir())
	n.writeMetadata(topicRecords("t", 1, 1)...)
	n.get("t", 0)
	n.stop()
	dir := filepath.Join(n.dir, messages.ClusterMetadataTopic+"-0")
	require.NoError(t, os.RemoveAll(dir))
	for range 3 { // missing, empty, and as the refused start has left it
		logs, err := persistence.Open(t.Context(), n.dir, persistence.Options{
			NodeID: 1, FS: persistence.OSFS{}, Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		checkpoints, err := checkpoint.Open(persistence.OSFS{}, n.dir, zap.NewNop())
		require.NoError(t, err)
		_, err = OpenMetadataReplica(t.Context(), 1, logs, checkpoints, zap.NewNop())
		require.ErrorContains(t, err, persistence.LostMetadataRemedy)
		require.NoError(t, checkpoints.Close())
		require.NoError(t, logs.Close())
		require.NoError(t, os.MkdirAll(dir, 0o700))
	}
}

// A log that has never been written to is not flushed, but the claim of its leadership is checkpointed.
func TestPowerLossDoesNotMakeNewLogsLookLost(t *testing.T) {
	n := &singleNode{tb: t, dir: faultDir, disk: newFaultFS(t)}
	losePower := func() {
		n.disk = n.disk.Restart(faultfs.LoseUnsynced, nil)
		n.cancel()
		_ = errors.Join(n.replicas.Close(), n.store.Close(), n.meta.Close(), n.checkpoints.Close(), n.manager.Close())
		n.start()
	}
	n.start()
	losePower()
	n.writeMetadata(topicRecords("t", 1, 1)...)
	n.get("t", 0)
	losePower()
	n.get("t", 0)
	n.stop()
}

// Offsets that are reused after a truncation hold the new records, also after restarts.
func TestOffsetsAreReusedAfterTruncation(t *testing.T) {
	n := startNode(t, t.TempDir())
	n.writeMetadata(topicRecords("t", 1, 1, messages.MirrorNameConfig, "m")...)
	ctx := t.Context()
	r := n.get("t", 0)
	mode := func(m messages.Mode) {
		t.Helper()
		_, err := r.SetMode(ctx, m)
		require.NoError(t, err)
	}
	mirror := func(from, to int64, epoch int32) {
		t.Helper()
		for ; from < to; from++ {
			b := batch.Append(nil, batch.Plain(), batch.Record{Value: fmt.Appendf(nil, "e%d-%d", epoch, from)})
			batch.SetOffsetAndEpoch(b, from, epoch)
			_, err := r.AppendMirror(ctx, from, b)
			require.NoError(t, err)
		}
	}
	truncation := func(to int64) {
		t.Helper()
		mode(messages.ModeSealed)
		c, err := r.Truncate(ctx, to, testRemoval)
		require.NoError(t, err)
		require.Equal(t, to, c.From)
		mode(messages.ModeMirroring)
	}
	values := func() (out []string) {
		t.Helper()
		out, err := readValues(r)
		require.NoError(t, err)
		return out
	}
	bump := wire.NewPtrPartitionChangeRecord()
	bump.TopicID = r.Key().TopicID
	bump.PartitionID = 0
	bump.MinLeaderEpoch = 8
	n.writeMetadata(bump)
	mode(messages.ModeSealed)
	mode(messages.ModeMirroring)
	mirror(0, 25, 1)
	truncation(18)
	mirror(18, 30, 2)
	n.stop()
	n.start()
	r = n.get("t", 0)
	got := values()
	require.Len(t, got, 30)
	require.Equal(t, "e1-17", got[17])
	require.Equal(t, "e2-18", got[18])
	require.Equal(t, messages.ModeMirroring, r.State().Mode)
	truncation(5)
	mirror(5, 12, 3)
	n.stop()
	n.start()
	r = n.get("t", 0)
	got = values()
	require.Len(t, got, 12)
	require.Equal(t, []string{"e1-4", "e3-5"}, got[4:6])
	require.Equal(t, []persistence.EpochEntry{{Epoch: 1, StartOffset: 0}, {Epoch: 3, StartOffset: 5}}, r.Log().Epochs())
	n.stop()
}

// After a failover, a producer of the source can retry a batch, and continue after batches that were not copied.
func TestSourceProducerContinuesAfterReset(t *testing.T) {
	n := startNode(t, t.TempDir())
	n.writeMetadata(topicRecords("t", 1, 1)...)
	ctx := t.Context()
	r := n.get("t", 0)
	require.NoError(t, r.Claim(ctx, 3))
	_, err := r.SetMode(ctx, messages.ModeMirroring)
	require.NoError(t, err)
	produce := func(seq int32, value string) []byte {
		return batch.Append(nil, batch.Props{ProducerID: 0, ProducerEpoch: 0, BaseSequence: seq},
			batch.Record{Value: []byte(value)})
	}
	for i := range int64(4) {
		b := produce(int32(i), "mirrored")
		batch.SetOffsetAndEpoch(b, i, 2)
		_, err := r.AppendMirror(ctx, i, b)
		require.NoError(t, err)
	}
	sealed, err := r.SetMode(ctx, messages.ModeSealed)
	require.NoError(t, err)
	require.Equal(t, int64(4), sealed)
	require.Equal(t, int32(2), r.Log().EpochForOffset(sealed-1), "last mirror epoch")
	require.NoError(t, r.Claim(ctx, 4))
	_, err = r.AppendInternal(ctx, batch.MirrorPIDReset(4, 1, "src"))
	require.NoError(t, err)
	_, err = r.SetMode(ctx, messages.ModeWritable)
	require.NoError(t, err)
	var dup *persistence.DuplicateError
	_, err = r.produce(ctx, produce(2, "mirrored"), anyEpoch)
	require.ErrorAs(t, err, &dup)
	require.Equal(t, int64(2), dup.FirstOffset)
	info, err := r.produce(ctx, produce(9, "new"), anyEpoch)
	require.NoError(t, err)
	require.Equal(t, int64(5), info.FirstOffset)
	_, err = r.produce(ctx, produce(9, "new"), anyEpoch)
	require.ErrorAs(t, err, &dup)
	require.Equal(t, int64(5), dup.FirstOffset)
	require.Equal(t, int64(6), r.State().End)
	n.stop()
}

// BenchmarkNodeStart measures startup time and heap use with many idle partitions.
func BenchmarkNodeStart(b *testing.B) {
	for _, partitions := range []int{1000, 10_000} {
		b.Run(fmt.Sprintf("partitions=%d", partitions), func(b *testing.B) {
			n := startNode(b, b.TempDir())
			for i := range partitions / 100 {
				n.writeMetadata(topicRecords(fmt.Sprintf("t%d", i), byte(i), 100)...)
			}
			n.stop()
			n.manager = nil
			n.checkpoints = nil
			n.meta = nil
			n.store = nil
			n.replicas = nil
			n.cancel = nil
			before := heapBytes()
			n.start()
			per := float64(heapBytes()-before) / float64(partitions)
			for b.Loop() {
				b.StopTimer()
				n.stop()
				b.StartTimer()
				n.start()
			}
			b.ReportMetric(per, "heap-B/partition") // includes the log and the metadata image
			n.stop()
		})
	}
}

func BenchmarkSegmentsAppend(b *testing.B) {
	for _, size := range []int{1 << 10, 64 << 10} {
		raw := batch.Append(nil, batch.Plain(), batch.Record{Value: make([]byte, size-100)})
		n := startNode(b, b.TempDir())
		n.writeMetadata(topicRecords("t", 1, 2)...)
		client := n.get("t", 0)
		mirror := n.get("t", 1)
		if _, err := mirror.SetMode(b.Context(), messages.ModeMirroring); err != nil {
			b.Fatal(err)
		}
		b.Run(fmt.Sprintf("client/batch=%dKiB", size>>10), func(b *testing.B) {
			b.ReportAllocs()
			b.SetBytes(int64(len(raw)))
			for b.Loop() {
				if _, err := client.produce(b.Context(), raw, anyEpoch); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(fmt.Sprintf("mirror/batch=%dKiB", size>>10), func(b *testing.B) {
			b.ReportAllocs()
			b.SetBytes(int64(len(raw)))
			for b.Loop() {
				end := mirror.State().End
				batch.SetOffsetAndEpoch(raw, end, 0)
				if _, err := mirror.AppendMirror(b.Context(), end, raw); err != nil {
					b.Fatal(err)
				}
			}
		})
		n.stop()
	}
}

// planTruncation must predict the removed records and bytes exactly, even for a large log, because
// its numbers are reported if a crash interrupts the truncation.
func TestPlannedTruncationIsExact(t *testing.T) {
	for _, op := range []journal.Operation{
		{Kind: journal.OpTruncate, Offset: 30},
		{Kind: journal.OpTruncate, Offset: 2},
		{Kind: journal.OpRestartAt, Offset: 1000},
		{Kind: journal.OpRestartAt, Offset: 5},
	} {
		m, err := persistence.Open(t.Context(), t.TempDir(), persistence.Options{FlushInterval: -1})
		require.NoError(t, err)
		tp := messages.TopicPartition{Topic: "t"}
		l, err := m.Create(t.Context(), persistence.Info{TopicPartition: tp},
			persistence.Config{SegmentBytes: 40 << 20})
		require.NoError(t, err)
		value := make([]byte, 6<<20)
		for i := range int64(12) { // 72 MiB, one record in every ten offsets
			b := batch.Single(1, nil, value)
			batch.SetOffsetAndEpoch(b, 10*i, 0)
			_, err := l.Append(b, persistence.AppendOptions{})
			require.NoError(t, err)
		}
		require.NoError(t, l.RaiseLogStart(15))
		d := &applier{log: l}
		plan := d.planTruncation(op)
		truncation, err := d.truncate(op)
		require.NoError(t, err)
		require.Positive(t, truncation.Records)
		require.Less(t, truncation.Records, int64(11))
		require.Equal(t, []int64{truncation.Records, truncation.Bytes, truncation.To}, []int64{
			plan.Records, plan.Bytes, plan.To,
		}, "%v", op)
		require.NoError(t, m.Close())
	}
}
