package persistence

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
)

// idempotentBatch builds a batch of one record of producer 9.
func idempotentBatch(base int64) []byte {
	p := batch.Props{BaseOffset: base, ProducerID: 9, BaseSequence: int32(base)}
	return batch.Append(nil, p, batch.Record{Timestamp: 1000 + base, Value: make([]byte, 300)})
}

// A flush captures the log end and the producer state (an index checkpoint), and persists them
// later. Here the log changes in between, and then the process crashes. A checkpoint that became
// stale must be discarded, and recovery must restore all batches and producers.
func TestFlushDiscardsStaleIndexCheckpoint(t *testing.T) {
	cfg := Config{SegmentBytes: 4000, IndexIntervalBytes: 500}
	for _, row := range []struct {
		name   string
		change func(t *testing.T, l *segmentLog)
		kept   bool
	}{
		{"nothing", func(*testing.T, *segmentLog) {}, true},
		{"appends", func(t *testing.T, l *segmentLog) {
			t.Helper()
			appendNext(t, l, 3)
		}, true},
		{"a new segment", func(t *testing.T, l *segmentLog) {
			t.Helper()
			appendNext(t, l, 20)
		}, false},
		{"truncation below the checkpoint", func(t *testing.T, l *segmentLog) {
			t.Helper()
			_, err := l.Truncate(2)
			require.NoError(t, err)
		}, false},
		{"truncation and appends past the checkpoint", func(t *testing.T, l *segmentLog) {
			t.Helper()
			_, err := l.Truncate(2)
			require.NoError(t, err)
			appendNext(t, l, 6)
		}, false},
		{"log start above the checkpoint", func(t *testing.T, l *segmentLog) {
			t.Helper()
			appendNext(t, l, 3)
			require.NoError(t, l.RaiseLogStart(7))
		}, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			dir := t.TempDir()
			m := openTestManager(t, dir, nil)
			opened, err := m.Create(t.Context(), Info{TopicPartition: testTP}, cfg)
			require.NoError(t, err)
			l := opened.(*segmentLog)
			appendNext(t, l, 5)
			l.writer.mu.Lock()
			at, err := l.writer.prepareCheckpoint()
			l.writer.mu.Unlock()
			require.NoError(t, err)
			require.EqualValues(t, 5, at.end)
			row.change(t, l)
			require.NoError(t, l.flusher.flush(at))
			require.Equal(t, row.kept, l.flusher.set.indexCheckpoint == at.end)
			require.Equal(t, l.End(), l.RecoveryPoint())
			start := l.LogStart()
			end := l.End()
			want := readAll(t, l)
			producers := l.Producers()
			require.NoError(t, m.lock.Close()) // simulate a process crash

			m = openTestManager(t, dir, nil)
			again, err := m.Open(t.Context(), testTP, cfg)
			require.NoError(t, err)
			require.Equal(t, start, again.LogStart())
			require.Equal(t, end, again.End())
			require.Equal(t, want, readAll(t, again))
			require.Equal(t, producers, again.Producers())
		})
	}
}

func appendNext(t *testing.T, l *segmentLog, n int) {
	t.Helper()
	for range n {
		_, err := l.Append(idempotentBatch(l.End()), AppendOptions{CheckCRC: true})
		require.NoError(t, err)
	}
}
