package persistence

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

// buildBatch builds a batch of n records with the given offsets and epoch.
func buildBatch(base int64, n int, epoch int32, ts int64, value string) []byte {
	p := batch.Plain()
	p.BaseOffset = base
	p.LeaderEpoch = epoch
	recs := make([]batch.Record, n)
	for i := range recs {
		recs[i] = batch.Record{Timestamp: ts + int64(i), Key: []byte("k"), Value: []byte(value)}
	}
	return batch.Append(nil, p, recs...)
}

var testTP = messages.TopicPartition{Topic: "a.b", Partition: 3}

func openTestManager(t *testing.T, dir string, fsys FS) *Manager {
	t.Helper()
	m, err := Open(t.Context(), dir, Options{ClusterID: "c", NodeID: 1, FS: fsys, FlushInterval: -1})
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Close() })
	return m
}

func readAll(t *testing.T, l Log) []byte {
	t.Helper()
	var out []byte
	for off := l.LogStart(); off < l.End(); {
		c, err := l.Read(off, 1<<20, l.End(), true)
		require.NoError(t, err)
		if c.Len == 0 {
			break
		}
		b, err := c.ReadAll()
		require.NoError(t, err)
		c.Release()
		out = append(out, b...)
		require.Greater(t, c.NextOffset, off)
		off = c.NextOffset
	}
	return out
}

func TestBackgroundFlushLeavesSmallAppendsToTheOwner(t *testing.T) {
	m, err := Open(t.Context(), t.TempDir(), Options{FlushInterval: -1, FlushBytesMin: 1000})
	require.NoError(t, err)
	defer func() { require.NoError(t, m.Close()) }()
	l, err := m.Create(t.Context(), Info{
		TopicPartition: testTP, Key: messages.PartitionKey{TopicID: messages.NewTopicID()},
	}, Config{})
	require.NoError(t, err)
	m.flushes.flush(1)
	appendAndFlush := func(value string) {
		_, err := l.Append(buildBatch(l.End(), 1, 0, 1000, value), AppendOptions{})
		require.NoError(t, err)
		m.flushes.flush(1)
	}
	appendAndFlush(string(make([]byte, 500)))
	require.Zero(t, l.RecoveryPoint())
	appendAndFlush(string(make([]byte, 500)))
	require.EqualValues(t, 2, l.RecoveryPoint())
}

func TestTruncatedLogSurvivesReopen(t *testing.T) {
	for _, clean := range []bool{true, false} {
		dir := t.TempDir()
		m := openTestManager(t, dir, nil)
		info := Info{TopicPartition: testTP, Key: messages.PartitionKey{TopicID: messages.NewTopicID(), CreatedAt: 7}}
		l, err := m.Create(t.Context(), info, Config{SegmentBytes: 2000, IndexIntervalBytes: 200})
		require.NoError(t, err)
		var want []byte
		for i := range 50 {
			b := buildBatch(int64(i*2), 2, int32(i/10), int64(1000+i), "value")
			_, err := l.Append(b, AppendOptions{CheckCRC: true})
			require.NoError(t, err)
			want = append(want, b...)
		}
		require.Equal(t, want, readAll(t, l))
		result, err := l.Truncate(61)
		require.NoError(t, err)
		require.Equal(t, Truncation{From: 60, To: 100, Records: 40, Bytes: int64(len(want)) * 20 / 50}, result)
		want = want[:len(want)*30/50]
		require.True(t, bytes.Equal(want, readAll(t, l)))
		require.Len(t, l.Epochs(), 3)
		if clean {
			require.NoError(t, m.Close())
		} else {
			require.NoError(t, m.lock.Close()) // simulate a process crash
		}
		m = openTestManager(t, dir, nil)
		require.Len(t, m.Infos(), 1)
		require.Equal(t, info.Key.CreatedAt, m.Infos()[0].Key.CreatedAt)
		require.Equal(t, info.Key.TopicID, m.Infos()[0].Key.TopicID)
		l, err = m.Open(t.Context(), testTP, Config{SegmentBytes: 2000, IndexIntervalBytes: 200})
		require.NoError(t, err)
		require.EqualValues(t, 60, l.End())
		require.Equal(t, want, readAll(t, l))
		require.Len(t, l.Epochs(), 3)
		b := buildBatch(60, 1, 5, 1, "x")
		_, err = l.Append(b, AppendOptions{})
		require.NoError(t, err)
		require.Equal(t, append(want, b...), readAll(t, l))
	}
}

// hookFS calls beforeOpen once, before the next file is opened.
type hookFS struct {
	OSFS
	beforeOpen func()
}

func (f *hookFS) OpenFile(name string, create bool) (File, error) {
	if hook := f.beforeOpen; hook != nil {
		f.beforeOpen = nil
		hook()
	}
	return f.OSFS.OpenFile(name, create)
}

func TestReadOfConcurrentlyDeletedSegmentIsOutOfRange(t *testing.T) {
	fsys := &hookFS{}
	m := openTestManager(t, t.TempDir(), fsys)
	// Cache only one open file, so that the Read below must reopen its segment. Opening the file runs
	// beforeOpen, which deletes that segment.
	m.cache.max = 1
	l, err := m.Create(t.Context(), Info{TopicPartition: testTP}, Config{SegmentBytes: 100})
	require.NoError(t, err)
	appendNext(t, l.(*segmentLog), 3)
	fsys.beforeOpen = func() { require.NoError(t, l.RaiseLogStart(2)) }
	_, err = l.Read(0, 1, l.End(), true)
	require.ErrorIs(t, err, ErrOffsetOutOfRange)
}

func TestMaxTimestampIgnoresConcurrentlyTruncatedRecords(t *testing.T) {
	fsys := &hookFS{}
	m := openTestManager(t, t.TempDir(), fsys)
	m.cache.max = 1 // as above
	l, err := m.Create(t.Context(), Info{TopicPartition: testTP}, Config{SegmentBytes: 100})
	require.NoError(t, err)
	appendNext(t, l.(*segmentLog), 3)
	// Truncate the log when the lookup has finished with the first two segments and opens the third.
	opens := 0
	var hook func()
	hook = func() {
		if opens++; opens < 3 {
			fsys.beforeOpen = hook
			return
		}
		_, err := l.Truncate(1)
		require.NoError(t, err)
	}
	fsys.beforeOpen = hook
	got, found, err := l.MaxTimestamp()
	require.NoError(t, err)
	require.True(t, found)
	require.EqualValues(t, 1, l.End())
	require.Equal(t, TimestampOffset{Timestamp: 1000}, got)
}
