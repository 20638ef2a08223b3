package groupsync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/fetch"
	"kagami/messages"
	pb "kagami/messages/proto"
)

func TestOffsetsAreClampedToLocalLog(t *testing.T) {
	rows := []struct{ start, end, source, want int64 }{
		{0, 40, 90, 40}, {0, 100, 90, 90}, {50, 100, 10, 50}, {0, 0, 100, 0}, {100, 100, 30, 100}, {0, 100, 100, 100},
		{0, 100, 0, 0}, {50, 100, 50, 50},
	}
	for _, row := range rows {
		got := logRange{start: row.start, end: row.end, startEpoch: 1, endEpoch: 2}.clamp(fetch.CommittedOffset{
			Offset: row.source, LeaderEpoch: 7, Metadata: "m",
		})
		want := fetch.CommittedOffset{Offset: row.want, LeaderEpoch: 2, Metadata: "m"}
		switch {
		case row.source > row.end:
			want.LeaderEpoch = 2
			want.Metadata = ""
		case row.source < row.start:
			want.LeaderEpoch = 1
			want.Metadata = ""
		}
		require.Equal(t, want, got, "%+v", row)
	}
	require.Equal(t, int32(1), logRange{end: 10, endEpoch: 2}.clamp(fetch.CommittedOffset{
		Offset: 9, LeaderEpoch: 1,
	}).LeaderEpoch, "an epoch of the log is kept")
	require.Equal(t, int32(-1),
		logRange{endEpoch: messages.NoEpoch}.clamp(fetch.CommittedOffset{Offset: 9}).LeaderEpoch,
		"no epoch is known here")
}

func TestOffsetPlanSkipsActiveGroupsAndMissingLogs(t *testing.T) {
	source := map[messages.TopicPartition]fetch.CommittedOffset{
		actortest.TP("t", 0): {Offset: 0, LeaderEpoch: -1}, actortest.TP("t", 1): {Offset: messages.NoOffset},
		actortest.TP("t", 2): {Offset: 5}, actortest.TP("u", 0): {Offset: 5},
	}
	ranges := map[messages.TopicPartition]logRange{
		actortest.TP("t", 0): {end: 10}, actortest.TP("t", 1): {end: 10}, actortest.TP("t", 2): {end: 10},
	}
	require.Nil(t, planGroupOffsets("g", source, ranges, nil), "nothing is known of the group")
	require.Nil(t, planGroupOffsets("g", source, ranges, &localGroup{live: true}))
	require.Nil(t, planGroupOffsets("g", source, nil, &localGroup{}), "no local log")
	got := planGroupOffsets("g", source, ranges,
		&localGroup{offsets: map[messages.TopicPartition]int64{actortest.TP("t", 2): 0}})
	require.Equal(t, []*pb.GroupOffset{
		{Topic: "t", Offset: 0, LeaderEpoch: -1, Was: -1}, {Topic: "t", Partition: 2, Offset: 5, Was: 0},
	}, got.Offsets)
}

func TestOffsetSyncPauseBoundsTheLoad(t *testing.T) {
	require.Less(t, offsetSyncPause(100, 5000, time.Millisecond), time.Second)
	require.Equal(t, 5*time.Second, offsetSyncPause(10_000, 0, 0))
	require.Equal(t, 50*time.Second, offsetSyncPause(1, 1_000_000, 0))
	require.Equal(t, 5*time.Second, offsetSyncPause(1, 1, time.Minute),
		"a timeout does not postpone the next sync for long")
}
