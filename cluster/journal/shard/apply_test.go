package shard

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
)

var errNotApplied = errors.New("not applied")

// slowDiskNode takes a millisecond for each entry, and fails the one at the position failAt.
type slowDiskNode struct {
	Applier
	failAt  int64
	applied atomic.Int32
}

func (n *slowDiskNode) Apply(_ context.Context, position int64, _ journal.Entry, _ *Proposal) error {
	time.Sleep(time.Millisecond)
	if position == n.failAt {
		return errNotApplied
	}
	n.applied.Add(1)
	return nil
}

func TestEntriesOfAMessageWaitForTheDiskTogether(t *testing.T) {
	for name, tc := range map[string]struct {
		op    journal.Operation
		count int
		limit time.Duration
	}{
		"few appends":  {journal.Operation{Kind: journal.OpAppend}, 3, 3 * time.Millisecond},
		"many appends": {journal.Operation{Kind: journal.OpAppend}, 1000, 20 * time.Millisecond},
		"removals":     {journal.Operation{Kind: journal.OpRaiseLogStart}, 10, time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := &slowDiskNode{failAt: journal.At(2, 1)}
				s := &Shard{applier: node, set: &Set{opts: Options{}.WithDefaults()}}
				entries := slices.Repeat([]journal.Entry{{Op: tc.op}}, tc.count)
				began := time.Now()
				require.NoError(t, s.applyEntries(t.Context(), 1, entries, nil))
				require.EqualValues(t, tc.count, node.applied.Load())
				require.LessOrEqual(t, time.Since(began), tc.limit)

				require.ErrorIs(t, s.applyEntries(t.Context(), 2, entries, nil), errNotApplied)
			})
		})
	}
}

func TestLowFileLimitAppliesFewerEntriesAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Shard{applier: &slowDiskNode{}, set: &Set{opts: Options{ApplyParallel: 2}.WithDefaults()}}
		entries := slices.Repeat([]journal.Entry{{Op: journal.Operation{Kind: journal.OpAppend}}}, 100)
		began := time.Now()
		require.NoError(t, s.applyEntries(t.Context(), 1, entries, nil))
		require.Equal(t, 50*time.Millisecond, time.Since(began))
	})
}
