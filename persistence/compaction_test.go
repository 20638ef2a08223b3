package persistence_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
)

// keyedBatch builds a batch of one record. An empty value makes it a tombstone.
func keyedBatch(offset, millis int64, key, value string) []byte {
	p := batch.Plain()
	p.BaseOffset = offset
	r := batch.Record{Timestamp: millis, Key: []byte(key), Value: []byte(value)}
	if value == "" {
		r.Value = nil
	}
	return batch.Append(nil, p, r)
}

// fillKeyed appends n records that cycle through the given number of keys. Each value has size
// bytes.
func fillKeyed(tb testing.TB, l persistence.Log, n, keys, size int) {
	tb.Helper()
	for i := range n {
		b := keyedBatch(l.End(), int64(1000+i), fmt.Sprint("key ", i%keys), strings.Repeat("v", size))
		_, err := l.Append(b, persistence.AppendOptions{})
		require.NoError(tb, err)
	}
}

func forcedCompactionPolicy(l persistence.Log) persistence.CompactionPolicy {
	return persistence.CompactionPolicy{NowMillis: 1 << 40, Force: true, HighWatermark: l.End()}
}

func newDiskLog(t *testing.T, cfg persistence.Config) persistence.Log {
	t.Helper()
	m, err := persistence.Open(t.Context(), t.TempDir(), options(nil))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, m.Close()) })
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, cfg)
	require.NoError(t, err)
	return l
}

func countRecords(tb testing.TB, l persistence.Log) (n int) {
	tb.Helper()
	for _, b := range logtest.Split(logtest.Contents(tb, l, 1<<20)) {
		h, err := batch.ParseHeader(b)
		require.NoError(tb, err)
		n += int(h.Records)
	}
	return n
}

// Compaction must keep the end offset of the last segment that it cleans. Truncating the log to the
// first dirty offset must therefore put the log end at exactly that offset.
func TestCompactionPreservesSegmentEndOffset(t *testing.T) {
	l := newDiskLog(t, persistence.Config{SegmentBytes: 500})
	fillKeyed(t, l, 40, 3, 10)
	c, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.NoError(t, err)
	require.Equal(t, 1, c.Passes)
	result, err := l.Truncate(c.CleanedTo)
	require.NoError(t, err)
	require.Equal(t, c.CleanedTo, result.From)
	require.Equal(t, c.CleanedTo, l.End())
	require.Equal(t, 3, countRecords(t, l))
}

// segmentio/kafka-go never advances past a response that has only an empty batch. A read does not
// span segments, so compaction must not leave such a batch at the end of each segment.
func TestCompactionLeavesNoEmptyBatchesBetweenSegments(t *testing.T) {
	for name, earlier := range map[string][]byte{
		"new log": nil, "log with an empty batch": batch.Filler(1, 5, 0, 1000),
	} {
		t.Run(name, func(t *testing.T) {
			fsys := faultfs.New()
			cfg := persistence.Config{SegmentBytes: 1 << 20}
			m, l, err := openOrCreate(t, fsys, cfg)
			require.NoError(t, err)
			_, err = l.Append(append(keyedBatch(0, 1000, "once", "v"), earlier...), persistence.AppendOptions{})
			require.NoError(t, err)
			fillKeyed(t, l, 6000, 10, 1000)
			c, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
			require.NoError(t, err)
			want := 1 + 10 + int(l.End()-c.CleanedTo)
			require.Equal(t, want, countRecords(t, l))
			require.Len(t, logtest.Split(logtest.Contents(t, l, 1<<20)), want, "every batch has one record")

			// Most segments are now empty files.
			require.NoError(t, m.Close())
			m, l, err = openOrCreate(t, fsys, cfg)
			require.NoError(t, err)
			require.Zero(t, l.LogStart())
			require.Len(t, logtest.Split(logtest.Contents(t, l, 1<<20)), want)
			require.NoError(t, m.Close())
		})
	}
}

func TestOfflineScanReportsLostSegmentOfCompactedLog(t *testing.T) {
	dir := t.TempDir()
	m := openStore(t, dir, options(nil))
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{SegmentBytes: 500})
	require.NoError(t, err)
	fillKeyed(t, l, 40, 3, 10)
	_, err = l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.NoError(t, err)
	require.NoError(t, m.Close())
	require.NoError(t, os.Remove(filepath.Join(dir, crashTP.String(), "00000000000000000006.log")))

	logs, err := persistence.ListOfflineLogs(dir)
	require.NoError(t, err)
	require.ErrorIs(t, logs[0].Scan(0, func(batch.Header, []byte) bool { return true }), persistence.ErrCorrupt)
}

func TestRetentionDeletesEmptySegmentsOnlyWithExpiredOnes(t *testing.T) {
	l := newDiskLog(t, persistence.Config{SegmentBytes: 500})
	fillKeyed(t, l, 40, 1, 10)
	c, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.NoError(t, err)
	p := persistence.RetentionPolicy{NowMillis: 2000, Millis: 5000, Bytes: -1, HighWatermark: c.CleanedTo}
	start, err := l.PlanRetention(t.Context(), p)
	require.NoError(t, err)
	require.Zero(t, start)
	p.NowMillis = 10_000
	start, err = l.PlanRetention(t.Context(), p)
	require.NoError(t, err)
	require.Equal(t, c.CleanedTo, start)
}

func TestDirtyRatioAndLagDecideWhenCompactionRuns(t *testing.T) {
	const first, end = 1000, 1039 // timestamps of the first and last record
	for _, c := range []struct {
		name string
		p    persistence.CompactionPolicy
		due  bool
		next int64
	}{
		{"all of it is dirty", persistence.CompactionPolicy{NowMillis: 5000, MinDirtyRatio: 0.99}, true, 0},
		{
			"dirty ratio does not exceed the minimum",
			persistence.CompactionPolicy{NowMillis: 5000, MinDirtyRatio: 1}, false, 0,
		},
		{
			"younger than min.compaction.lag.ms",
			persistence.CompactionPolicy{NowMillis: end, MinLagMillis: 1000}, false, 2000,
		},
		{
			"partly older than min.compaction.lag.ms",
			persistence.CompactionPolicy{NowMillis: end, MinLagMillis: 25}, true, 0,
		},
		{
			"within max.compaction.lag.ms",
			persistence.CompactionPolicy{NowMillis: first + 500, MinDirtyRatio: 1, MaxLagMillis: 500},
			false, first + 501,
		},
		{
			"older than max.compaction.lag.ms",
			persistence.CompactionPolicy{NowMillis: first + 501, MinDirtyRatio: 1, MaxLagMillis: 500}, true, 0,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newDiskLog(t, persistence.Config{SegmentBytes: 500})
			fillKeyed(t, l, 40, 3, 10)
			c.p.HighWatermark = l.End()
			got, err := l.Compact(t.Context(), c.p)
			require.NoError(t, err)
			require.Equal(t, c.due, got.Passes > 0)
			if c.next > 0 {
				// NextDue depends on a segment's newest timestamp, and a segment spans about 6 ms.
				require.InDelta(t, c.next, got.NextDue, 6)
			}
			if !c.due {
				require.Equal(t, 40, countRecords(t, l))
				return
			}
			again, err := l.Compact(t.Context(), persistence.CompactionPolicy{
				NowMillis: 1 << 40, Force: true, HighWatermark: got.CleanedTo,
			})
			require.NoError(t, err)
			require.Zero(t, again.Passes, "no records were appended since the last compaction")
		})
	}
}

func TestCompactionStopsAtHighWatermarkAndOpenTransaction(t *testing.T) {
	l := newDiskLog(t, persistence.Config{SegmentBytes: 500})
	fillKeyed(t, l, 40, 1, 10)
	p := forcedCompactionPolicy(l)
	p.HighWatermark = 20
	c, err := l.Compact(t.Context(), p)
	require.NoError(t, err)
	require.LessOrEqual(t, c.CleanedTo, int64(20))
	require.Greater(t, c.CleanedTo, int64(10))
	require.Equal(t, 40-int(c.CleanedTo)+1, countRecords(t, l))
	txn := logtest.Build(logtest.Spec{Base: l.End(), Count: 1, Time: 2000, Producer: 5, Txn: true})
	open := l.End()
	_, err = l.Append(txn, persistence.AppendOptions{})
	require.NoError(t, err)
	fillKeyed(t, l, 40, 1, 10)
	c, err = l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.NoError(t, err)
	require.LessOrEqual(t, c.CleanedTo, open)
}

func TestCompactionTakesSeveralPassesWhenOffsetMapIsFull(t *testing.T) {
	m, err := persistence.Open(t.Context(), t.TempDir(), options(nil))
	require.NoError(t, err)
	defer func() { require.NoError(t, m.Close()) }()
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{SegmentBytes: 20_000})
	require.NoError(t, err)
	fillKeyed(t, l, 6000, 2500, 1)
	p := forcedCompactionPolicy(l)
	p.MapBytes = 1
	c, err := l.Compact(t.Context(), p)
	require.NoError(t, err)
	require.Greater(t, c.Passes, 3)
	seen := map[string]bool{}
	for _, b := range logtest.Split(logtest.Contents(t, l, 1<<20)) {
		for r := range batch.Records(b) {
			require.False(t, seen[string(r.Key)] && r.Offset < c.CleanedTo, "duplicate of %s at offset %d",
				r.Key, r.Offset)
			seen[string(r.Key)] = true
		}
	}
	require.Len(t, seen, 2500)
}

// Compaction must not disturb concurrent reads and appends, or change the bytes of an earlier Read
// whose result is still in use.
func TestCompactionDoesNotDisturbReadsAndAppends(t *testing.T) {
	o := options(nil)
	o.OpenFilesMax = 1
	m, err := persistence.Open(t.Context(), t.TempDir(), o)
	require.NoError(t, err)
	defer func() { require.NoError(t, m.Close()) }()
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{SegmentBytes: 2000})
	require.NoError(t, err)
	fillKeyed(t, l, 200, 10, 10)
	chunk, err := l.Read(0, 600, l.End(), true)
	require.NoError(t, err)
	before, err := chunk.ReadAll()
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	failed := make(chan error, 3)
	for range 2 {
		go func() { failed <- readRepeatedly(ctx, l) }()
	}
	more := make(chan struct{}, 60)
	go func() {
		failed <- func() error {
			for i := 0; ; i++ {
				if i%20 == 0 {
					// Append only 20 batches per Compact call below, so that each compaction can finish.
					select {
					case <-more:
					case <-ctx.Done():
						return nil
					}
				}
				if _, err := l.Append(keyedBatch(l.End(), 5000, fmt.Sprint("key ", i%10), "new"),
					persistence.AppendOptions{}); err != nil {
					return err
				}
			}
		}()
	}()
	for range cap(more) {
		more <- struct{}{}
		_, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
		require.NoError(t, err)
	}
	stop()
	for range 3 {
		require.NoError(t, <-failed)
	}
	after, err := chunk.ReadAll()
	require.NoError(t, err)
	require.True(t, bytes.Equal(before, after))
	chunk.Release()
	require.Less(t, m.Stats().OpenFiles, 5)
}

// readRepeatedly reads the log from start to end until ctx is done, checking CRCs and offset
// order.
func readRepeatedly(ctx context.Context, l persistence.Log) error {
	for ctx.Err() == nil {
		for off := l.LogStart(); off < l.End(); {
			c, err := l.Read(off, 700, l.End(), true)
			if err != nil {
				return err
			}
			b, err := c.ReadAll()
			c.Release()
			if err != nil {
				return err
			}
			if len(b) == 0 {
				break
			}
			for len(b) > 0 {
				h, whole, rest, err := batch.Next(b)
				if err == nil {
					err = batch.CheckCRC(whole)
				}
				if err != nil || h.LastOffset() < off {
					return fmt.Errorf("batch at %d for %d: %w", h.BaseOffset, off, err)
				}
				off = h.LastOffset() + 1
				b = rest
			}
		}
	}
	return nil
}

func TestCompactionOnFullDiskChangesNothing(t *testing.T) {
	fsys := faultfs.New()
	m, l, err := openCompactionTestLog(t, fsys)
	require.NoError(t, err)
	// So that the first segment needs a write.
	_, err = l.Append(keyedBatch(0, 1000, "once", "v"), persistence.AppendOptions{})
	require.NoError(t, err)
	fillKeyed(t, l, 59, 40, 10)
	before := logtest.Contents(t, l, 1<<20)
	require.NoError(t, l.Flush())
	fsys.Fault = func(op faultfs.Op) error {
		if op.Kind == "write" && strings.Contains(op.Name, ".cleaned") {
			return syscall.ENOSPC
		}
		return nil
	}
	_, err = l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.ErrorIs(t, err, persistence.ErrStorage)
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.True(t, bytes.Equal(before, logtest.Contents(t, l, 1<<20)))
	fillKeyed(t, l, 1, 40, 10)
	fsys.Fault = nil
	c, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.NoError(t, err)
	require.Positive(t, c.Segments)
	require.Less(t, len(logtest.Contents(t, l, 1<<20)), len(before))
	require.NoError(t, m.Close())
}

// A disk error while a compacted segment is replacing the old ones makes the log read-only.
// Recovery completes the replacement.
func TestRecoveryCompletesFailedSegmentSwap(t *testing.T) {
	for _, kind := range []string{"remove", "rename"} {
		t.Run(kind, func(t *testing.T) {
			fsys := faultfs.New()
			_, l, err := openCompactionTestLog(t, fsys)
			require.NoError(t, err)
			fillKeyed(t, l, 60, 3, 10)
			if kind == "remove" {
				// Only a second compaction removes files, when it merges the segments that the first one
				// shrank. So run the first one now.
				_, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
				require.NoError(t, err)
				fillKeyed(t, l, 20, 3, 10)
			}
			require.NoError(t, l.Flush())
			prepared := false
			committed := false
			fsys.Fault = func(op faultfs.Op) error {
				if committed && op.Kind == kind {
					return syscall.EIO
				}
				committed = committed || (op.Kind == "sync" && strings.HasSuffix(op.Name, ".manifest") && prepared)
				prepared = prepared || strings.HasSuffix(op.Name, ".cleaned")
				return nil
			}
			_, err = l.Compact(t.Context(), forcedCompactionPolicy(l))
			require.ErrorIs(t, err, persistence.ErrStorage)
			want := logtest.Contents(t, l, 300)
			_, err = l.Append(keyedBatch(l.End(), 1, "k", "v"), persistence.AppendOptions{})
			require.ErrorIs(t, err, persistence.ErrStorage)
			_, l, err = openCompactionTestLog(t, fsys.Restart(faultfs.LoseUnsynced, nil))
			require.NoError(t, err)
			require.True(t, bytes.Equal(want, logtest.Contents(t, l, 1<<20)))
		})
	}
}

func TestCompactionDoesNotRewriteCorruptBatch(t *testing.T) {
	dir := t.TempDir()
	m, err := persistence.Open(t.Context(), dir, options(nil))
	require.NoError(t, err)
	defer func() { require.NoError(t, m.Close()) }()
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{SegmentBytes: 500})
	require.NoError(t, err)
	fillKeyed(t, l, 30, 3, 10)
	require.NoError(t, l.Flush())
	f, err := os.OpenFile(filepath.Join(dir, "t-0", "00000000000000000000.log"), os.O_RDWR, 0)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte{0xff}, 100)
	require.NoError(t, errors.Join(err, f.Close()))
	content := func() []byte {
		c, err := l.Read(0, 400, l.End(), true)
		require.NoError(t, err)
		defer c.Release()
		b, err := c.ReadAll()
		require.NoError(t, err)
		return b
	}
	before := content()
	_, err = l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.ErrorIs(t, err, persistence.ErrCorrupt)
	require.True(t, bytes.Equal(before, content()))
	left, err := filepath.Glob(filepath.Join(dir, "t-0", "*.cleaned"))
	require.NoError(t, err)
	require.Empty(t, left)
}

// The offsets up to which the log was compacted (CleanedTo) and tombstones were removed (PurgedTo)
// survive a clean restart and a crash. A truncation lowers them.
func TestCompactionProgressSurvivesRestart(t *testing.T) {
	fsys := faultfs.New()
	m, l, err := openCompactionTestLog(t, fsys)
	require.NoError(t, err)
	fillKeyed(t, l, 20, 3, 10)
	_, err = l.Append(keyedBatch(l.End(), 1000, "key 1", ""), persistence.AppendOptions{})
	require.NoError(t, err)
	fillKeyed(t, l, 21, 1, 10)
	p := forcedCompactionPolicy(l)
	_, err = l.Compact(t.Context(), p)
	require.NoError(t, err)
	require.Zero(t, l.PurgedTo())
	fillKeyed(t, l, 21, 1, 10)
	p.HighWatermark = l.End()
	c, err := l.Compact(t.Context(), p)
	require.NoError(t, err)
	require.Equal(t, int64(21), l.PurgedTo())
	require.NoError(t, m.Close())
	for range 2 {
		_, l, err = openCompactionTestLog(t, fsys)
		require.NoError(t, err)
		require.Equal(t, int64(21), l.PurgedTo())
		p.HighWatermark = c.CleanedTo
		again, err := l.Compact(t.Context(), p)
		require.NoError(t, err)
		require.Zero(t, again.Passes, "%+v", again)
		require.Equal(t, c.CleanedTo, again.CleanedTo)
		fillKeyed(t, l, 1, 1, 10)
		require.NoError(t, l.Flush())
		fsys = fsys.Restart(faultfs.LoseNothing, nil)
	}
	_, l, err = openCompactionTestLog(t, fsys)
	require.NoError(t, err)
	_, err = l.Truncate(15)
	require.NoError(t, err)
	require.LessOrEqual(t, l.PurgedTo(), int64(15))
}
