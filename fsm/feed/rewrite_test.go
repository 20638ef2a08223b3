package feed

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

func producedBatch(offset int64, epoch int32, producer int64) []byte {
	props := batch.Plain()
	props.BaseOffset = offset
	props.LeaderEpoch = epoch
	props.ProducerID = producer
	return batch.Append(nil, props, batch.Record{Value: []byte("value")})
}

func TestRewriteChangesOnlyEpochsAndProducerIDs(t *testing.T) {
	p := messages.TargetPartition{
		Lineage: []messages.EpochStart{{Epoch: 3}, {Epoch: 7, Start: 10}}, ProducerMask: 1 << 40,
	}
	got, _, err := Rewrite(p,
		slices.Concat(producedBatch(9, 1, 5), producedBatch(10, 20, 1<<40+5), producedBatch(11, 20, -1)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(producedBatch(9, 3, 1<<40+5), producedBatch(10, 7, 5), producedBatch(11, 7, -1)),
		got)
}

func TestRewriteBeginsAResponseWithAnOffsetJump(t *testing.T) {
	jump := batch.OffsetJump(6, 500, 0, 1, "source")
	got, _, err := Rewrite(messages.TargetPartition{}, slices.Concat(producedBatch(5, 0, -1), jump[:batch.HeaderSize]))
	require.NoError(t, err)
	require.Equal(t, producedBatch(5, 0, -1), got)
	got, _, err = Rewrite(messages.TargetPartition{}, slices.Concat(jump, producedBatch(500, 0, -1)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(jump, producedBatch(500, 0, -1)), got)
}

func TestRewriteRejectsDamagedBatches(t *testing.T) {
	for _, producer := range []int64{5, -1} {
		damaged := producedBatch(0, 1, producer)
		damaged[len(damaged)-2] ^= 1
		_, _, err := Rewrite(messages.TargetPartition{}, damaged)
		require.ErrorIs(t, err, batch.ErrCorrupt, "producer %d", producer)
	}
}

func TestRewriteEndsBeforeAGapThatFollowersCannotAppend(t *testing.T) {
	got, _, err := Rewrite(messages.TargetPartition{},
		slices.Concat(producedBatch(5, 0, -1), producedBatch(6, 0, -1), producedBatch(5+math.MaxInt32, 0, -1)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(producedBatch(5, 0, -1), producedBatch(6, 0, -1)), got)
}

func TestComparisonToleratesOnlyCompaction(t *testing.T) {
	at := func(offset int64, value string) []byte {
		b := batch.Single(0, []byte("key"), []byte(value))
		batch.SetOffsetAndEpoch(b, offset, 1)
		return b
	}
	ours := slices.Concat(at(0, "a"), at(1, "b"), at(2, "c"))
	const differs = -1
	for _, tc := range []struct {
		name                     string
		theirs                   []byte
		wantPlain, wantCompacted int64
	}{
		{"equal", ours, 3, 3},
		{"incomplete last batch", ours[:len(ours)-1], 2, 2},
		{"missing batch", slices.Concat(at(0, "a"), at(2, "c")), differs, 3},
		{"other record", slices.Concat(at(0, "a"), at(1, "x")), differs, differs},
		{"nothing yet", nil, 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for compacted, want := range map[bool]int64{false: tc.wantPlain, true: tc.wantCompacted} {
				next, err := CompareBatches(ours, tc.theirs, compacted)
				if err != nil {
					next = differs
				}
				require.Equal(t, want, next, "compacted: %t", compacted)
			}
		})
	}
}
