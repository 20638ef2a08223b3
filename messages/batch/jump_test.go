package batch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOffsetJumpIsAnEmptyBatchAHoleAndTheMarker(t *testing.T) {
	empty, raw, rest, err := Next(OffsetJump(10, 500, 7, 1234, "source"))
	require.NoError(t, err)
	require.NoError(t, CheckCRC(raw))
	marker, raw, rest, err := Next(rest)
	require.NoError(t, err)
	require.NoError(t, CheckCRC(raw))
	require.Empty(t, rest)
	control, err := ParseControl(raw)
	require.NoError(t, err)

	require.Equal(t, ControlMirrorPIDReset, control.Type)
	require.Equal(t, []int64{10, 10, 499, 488}, []int64{
		empty.BaseOffset, empty.LastOffset(), marker.BaseOffset, marker.Hole(),
	})
	require.Equal(t, []int64{1234, 1234}, []int64{empty.MaxTimestamp, marker.MaxTimestamp})
	require.Equal(t, []int32{7, 7}, []int32{empty.LeaderEpoch, marker.LeaderEpoch})
	require.True(t, empty.BeginsJump() && !empty.LacksRecords() && !marker.BeginsJump())
	for next, want := range map[int64]bool{10: false, 11: true, 200: true, 499: true, 500: false} {
		require.Equal(t, want, marker.Follows(next), next)
	}
}

func TestOtherBatchesAreNoPartOfAnOffsetJump(t *testing.T) {
	sequenced := Plain()
	sequenced.BaseSequence = 5
	for name, raw := range map[string][]byte{
		"filler": Filler(10, 10, 0, 1), "marker": MirrorPIDReset(0, 1, "source"), "abort": AbortMarker(1, 0, 0, 1),
		"sequence without a producer": Append(nil, sequenced, Record{}),
	} {
		h, err := ParseHeader(raw)
		require.NoError(t, err)
		require.False(t, h.BeginsJump() || h.Hole() != 0, name)
	}
}
