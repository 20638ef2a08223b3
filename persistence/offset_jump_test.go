package persistence_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

// A partition that was empty at the failover begins with a batch that has no timestamp.
func TestLogThatBeginsWithAnOffsetJumpRollsAndExpires(t *testing.T) {
	const size = 1<<30 - 1
	fsys, cfg := faultfs.New(), persistence.Config{SegmentMillis: 1000}
	m, l, err := openOrCreate(t, fsys, cfg)
	require.NoError(t, err)
	for _, b := range [][]byte{batch.OffsetJump(0, size-1, 0), keyedBatch(size, 1000, "k", "old"), keyedBatch(size+1, 5000, "k", "new")} {
		_, err = l.Append(b, persistence.AppendOptions{CheckCRC: true})
		require.NoError(t, err)
	}
	require.NoError(t, m.Close())
	_, l, err = openOrCreate(t, fsys, cfg)
	require.NoError(t, err)
	first, _, err := l.OffsetForTimestamp(0)
	require.NoError(t, err)
	require.EqualValues(t, size, first.Offset)

	_, err = l.ApplyRetention(t.Context(), persistence.RetentionPolicy{NowMillis: 5000, Millis: 2000, Bytes: -1, HighWatermark: l.End()})
	require.NoError(t, err)
	require.EqualValues(t, size+1, l.LogStart())
}
