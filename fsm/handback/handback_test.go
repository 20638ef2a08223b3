package handback

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

// accepted lists every transition that machines accept from the given states.
func accepted[S ~string](t *testing.T, newMachine func(S) *Machine[S], states ...S) (out []string) {
	t.Helper()
	for _, from := range states {
		m, line := newMachine(from), string(from)+":"
		for _, on := range []messages.HandbackEvent{Start, Prepared, TailSaved, TargetMoved, Joined, Finish, Fence, Verified, Returned, Release, Restored, Fail, Abort, Abandon} {
			if to, err := m.Propose(on); err == nil {
				line += fmt.Sprintf(" %s>%s", on, to)
			} else {
				require.ErrorIs(t, err, ErrRefused)
			}
			require.Equal(t, from, m.State(), "a proposal must not change the state")
		}
		out = append(out, line)
	}
	return out
}

func TestJobTransitions(t *testing.T) {
	require.Equal(t, []string{
		"PREPARING: prepared>COPYING abort>ABORTING abandon>ABORTED",
		"COPYING: finish>VERIFYING abort>ABORTING abandon>ABORTED",
		"VERIFYING: fence>DRAINING abort>ABORTING abandon>ABORTED",
		"DRAINING: release>RELEASING abort>ABORTING abandon>ABORTED",
		"RELEASING: restored>FINISHED abort>ABORTING abandon>ABORTED",
		"ABORTING: restored>ABORTED abandon>ABORTED",
		"FINISHED:",
		"ABORTED:",
	}, accepted(t, NewJob, "PREPARING", "COPYING", "VERIFYING", "DRAINING", "RELEASING", "ABORTING", "FINISHED", "ABORTED"))
}

func TestPartitionTransitions(t *testing.T) {
	require.Equal(t, []string{
		"PLANNED: prepared>SAVING_TAIL fail>FAILED abort>ABORTING",
		"SAVING_TAIL: tail-saved>JOINING fail>FAILED abort>ABORTING",
		"JOINING: target-moved>SAVING_TAIL joined>COPYING fail>FAILED abort>ABORTING",
		"COPYING: fence>DRAINING fail>FAILED abort>ABORTING",
		"DRAINING: verified>HANDING_OVER fail>FAILED abort>ABORTING",
		"HANDING_OVER: returned>HANDED_OVER",
		"FAILED: abort>ABORTING",
		"ABORTING: returned>ABORTED",
		"HANDED_OVER:",
		"ABORTED:",
	}, accepted(t, NewPartition, "PLANNED", "SAVING_TAIL", "JOINING", "COPYING", "DRAINING", "HANDING_OVER", "FAILED", "ABORTING", "HANDED_OVER", "ABORTED"))
}

func TestHostsTruncateOnlyRecordsOutsideTheCopy(t *testing.T) {
	const guestEpoch, keep = 7, -1
	for _, tc := range []struct {
		name                 string
		copyFrom, localStart int64
		host                 Position
		wantEpoch            int32
	}{
		{"old tail", 100, 0, Position{150, 3}, 3},
		{"no tail", 100, 0, Position{100, 3}, keep},
		{"host lost records below the divergence point", 100, 0, Position{80, 3}, keep},
		{"copy in progress", 100, 0, Position{150, guestEpoch}, keep},
		{"host has led since the copy began", 100, 0, Position{150, 9}, 9},
		{"whole log is replaced", 0, 500, Position{300, 3}, 3},
		{"host restarted its log at the local start", 0, 500, Position{500, messages.NoEpoch}, keep},
		{"empty log above the local start", 0, 500, Position{600, messages.NoEpoch}, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := messages.HandbackPartition{Epoch: guestEpoch, Divergence: messages.Divergence{CopyFrom: tc.copyFrom}}
			epoch, must := MustTruncate(p, tc.host, tc.localStart)
			if !must {
				epoch = keep
			}
			require.Equal(t, tc.wantEpoch, epoch)
		})
	}
}

func testBatch(offset int64, epoch int32, producer int64) []byte {
	props := batch.Plain()
	props.BaseOffset, props.LeaderEpoch, props.ProducerID = offset, epoch, producer
	return batch.Append(nil, props, batch.Record{Value: []byte("value")})
}

func TestRewriteChangesOnlyEpochsAndForeignProducerIDs(t *testing.T) {
	p := messages.HandbackPartition{Epoch: 7, Divergence: messages.Divergence{CopyFrom: 10, RemapFrom: 11}}
	got, err := Rewrite(p, slices.Concat(testBatch(9, 3, 5), testBatch(10, 20, 5), testBatch(11, 20, 5), testBatch(12, 20, -1), testBatch(13, 20, 1<<62+5)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(testBatch(9, 3, 5), testBatch(10, 7, 5), testBatch(11, 7, 1<<62+5), testBatch(12, 7, -1), testBatch(13, 7, 1<<62+5)), got)
}

func TestRewriteBeginsAResponseWithAnOffsetJump(t *testing.T) {
	jump := batch.OffsetJump(6, 500, 0, 1, "source")
	got, err := Rewrite(messages.HandbackPartition{}, slices.Concat(testBatch(5, 0, -1), jump[:batch.HeaderSize]))
	require.NoError(t, err)
	require.Equal(t, testBatch(5, 0, -1), got)
	got, err = Rewrite(messages.HandbackPartition{}, slices.Concat(jump, testBatch(500, 0, -1)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(jump, testBatch(500, 0, -1)), got)
}

func TestRewriteRejectsDamagedBatches(t *testing.T) {
	for _, producer := range []int64{5, -1} {
		damaged := testBatch(0, 1, producer)
		damaged[len(damaged)-2] ^= 1
		_, err := Rewrite(messages.HandbackPartition{}, damaged)
		require.ErrorIs(t, err, batch.ErrCorrupt, "producer %d", producer)
	}
}

func TestRewriteEndsBeforeAGapThatFollowersCannotAppend(t *testing.T) {
	got, err := Rewrite(messages.HandbackPartition{}, slices.Concat(testBatch(5, 0, -1), testBatch(6, 0, -1), testBatch(5+math.MaxInt32, 0, -1)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(testBatch(5, 0, -1), testBatch(6, 0, -1)), got)
}
