package persistence_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

const largestJump = 1<<30 - 1

func logWith(
	t *testing.T, fsys *faultfs.FS, cfg persistence.Config, appends ...[]byte,
) (*persistence.Manager, persistence.Log) {
	t.Helper()
	m, l, err := openOrCreate(t, fsys, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Close() })
	for _, b := range appends {
		_, err = l.Append(b, persistence.AppendOptions{CheckCRC: true})
		require.NoError(t, err)
	}
	return m, l
}

func TestLogThatBeginsWithAnOffsetJumpRollsAndExpires(t *testing.T) {
	fsys := faultfs.New()
	cfg := persistence.Config{SegmentMillis: 1000}
	m, _ := logWith(t, fsys, cfg, batch.OffsetJump(0, largestJump, 0, 500, "source"),
		keyedBatch(largestJump, 1000, "k", "old"), keyedBatch(largestJump+1, 5000, "k", "new"))
	require.NoError(t, m.Close())
	_, l := logWith(t, fsys, cfg)
	first, _, err := l.OffsetForTimestamp(501)
	require.NoError(t, err)
	require.EqualValues(t, largestJump, first.Offset)

	_, err = l.ApplyRetention(t.Context(), persistence.RetentionPolicy{
		NowMillis: 5000, Millis: 2000, Bytes: -1, HighWatermark: l.End(),
	})
	require.NoError(t, err)
	require.EqualValues(t, largestJump+1, l.LogStart())
}

// A read ends with its segment, so it returns both batches only if they are in the same one.
func TestNoSegmentEndsInsideAnOffsetJump(t *testing.T) {
	record := keyedBatch(0, 1000, "k", "v")
	jump := batch.OffsetJump(1, 500, 0, 9000, "source")
	following := slices.Concat(jump, keyedBatch(500, 9000, "k", string(make([]byte, 400))))
	type layout struct {
		cfg     persistence.Config
		appends [][]byte
	}
	layouts := map[string]layout{
		"time": {persistence.Config{SegmentMillis: 1000}, [][]byte{record, jump}},
		"offsets": {appends: [][]byte{
			batch.OffsetJump(0, largestJump, 0, 1, "source"), batch.Filler(largestJump, largestJump+9, 0, 1),
			batch.OffsetJump(largestJump+10, 2*largestJump+10, 0, 1, "source"),
		}},
	}
	for size := len(jump); size < len(record)+len(jump)+10; size += 10 {
		layouts[fmt.Sprint(size, " bytes")] = layout{
			persistence.Config{SegmentBytes: size}, [][]byte{record, following},
		}
	}
	for name, tc := range layouts {
		_, l := logWith(t, faultfs.New(), tc.cfg, tc.appends...)
		empty, err := batch.ParseHeader(tc.appends[len(tc.appends)-1])
		require.NoError(t, err)
		read, err := persistence.ReadBatches(l, empty.BaseOffset, 1<<20, l.End())
		require.NoError(t, err)
		require.GreaterOrEqual(t, len(read), len(jump), name)
	}
}

// In a segment with gaps, a damaged header would make all offsets doubtful.
func TestDamageBehindAnOffsetJumpCostsOnlyLaterBatches(t *testing.T) {
	const segment = "/data/t-0/00000000000000000000.log"
	fsys := faultfs.New()
	last := keyedBatch(501, 1000, "k", "lost")
	intact := slices.Concat(keyedBatch(0, 1000, "k", "old"), batch.OffsetJump(1, 500, 0, 1000, "source"),
		keyedBatch(500, 1000, "k", "new"))
	m, l := logWith(t, fsys, persistence.Config{}, intact, last)
	inHole, err := persistence.ReadBatches(l, 200, 1, l.End())
	require.NoError(t, err)
	marker, err := batch.ParseHeader(inHole)
	require.NoError(t, err)
	require.EqualValues(t, 499, marker.BaseOffset)
	require.NoError(t, m.Close())

	batch.SetOffsetAndEpoch(last, 400, 0)
	require.NoError(t, persistence.ReplaceFile(fsys, segment, slices.Concat(intact, last)))
	require.NoError(t, persistence.ReplaceFile(fsys, "/data/t-0/accept-data-loss", nil))
	_, l = logWith(t, fsys, persistence.Config{})
	read, err := persistence.ReadBatches(l, 0, 1<<20, 501)
	require.NoError(t, err)
	require.Equal(t, intact, read)
}
