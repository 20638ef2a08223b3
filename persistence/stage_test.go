package persistence

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

// The staged appends span three segments. Each number of them is committed in turn, and the rest is
// discarded.
func TestStagedAppendsCommitInOrder(t *testing.T) {
	var appends [][]byte
	for i := range 5 {
		appends = append(appends, buildBatch(int64(i), 1, 1, 1000, "value"))
	}
	cfg := Config{SegmentBytes: 2 * len(appends[0])}
	for committed := range len(appends) + 1 {
		dir := t.TempDir()
		m := openTestManager(t, dir, nil)
		l, err := m.Create(t.Context(), Info{TopicPartition: testTP}, cfg)
		require.NoError(t, err)
		w := &l.(*segmentLog).writer
		for _, b := range appends {
			require.NoError(t, w.stageLocked(b))
		}
		require.NoError(t, l.Sync())
		for i, b := range appends[:committed] {
			require.EqualValues(t, i, l.End())
			_, err := l.Append(b, AppendOptions{Staged: true})
			require.NoError(t, err)
			require.Len(t, w.staged, len(appends)-i-1)
		}
		require.NoError(t, l.Unstage())
		want := string(bytes.Join(appends[:committed], nil))
		require.Equal(t, want, string(readAll(t, l)))

		require.NoError(t, m.lock.Close()) // simulate a process crash
		l, err = openTestManager(t, dir, nil).Open(t.Context(), testTP, cfg)
		require.NoError(t, err)
		require.Equal(t, want, string(readAll(t, l)))
		require.EqualValues(t, len(want), l.SizeBytes())
	}
}
