package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

func TestCommitRequiresCurrentMemberAndGeneration(t *testing.T) {
	w := newFixture(t)
	require.ErrorIs(t, w.commit(groups.Sender{Group: "g", Generation: 1, Member: "x"}, "t", 1),
		messages.ErrIllegalGeneration)
	require.Zero(t, w.core.Groups())
	require.NoError(t, w.commit(nonMember, "t", 1), "an empty group accepts any commit")
	m := w.createStableGroup(1)[0]
	require.ErrorIs(t, w.commit(nonMember, "t", 2), messages.ErrUnknownMember)
	stale := senderOf(m)
	stale.Generation--
	require.ErrorIs(t, w.commit(stale, "t", 2), messages.ErrIllegalGeneration)
	require.NoError(t, w.commit(senderOf(m), "t", 3))
	require.Equal(t, int64(3), w.offset("t"))
	other := w.send(joinRequest("", ""))
	require.NoError(t, w.commit(senderOf(m), "t", 4), "a member may commit before it rejoins")
	again := w.send(joinRequest(m.Member, ""))
	next := responseTo[*groups.Joined](w, again)
	require.ErrorIs(t, w.commit(senderOf(next), "t", 5), messages.ErrRebalanceInProgress)
	w.syncMembers(again, other)
	require.NoError(t, w.commit(senderOf(next), "t", 5))
}

func TestCommitIsAcknowledgedAndVisibleOnlyWhenDurable(t *testing.T) {
	w := newFixture(t)
	w.deferWrites = true
	c := w.send(commitRequest(nonMember, "t", 9))
	require.NotContains(t, w.responses, c)
	require.Equal(t, int64(-1), w.offset("t"))
	del := w.send(groups.Delete{Group: "g"})
	require.NotContains(t, w.responses, del, "the deletion waits for the commit")
	w.deferWrites = false
	w.storeWrites()
	require.NoError(t, responseTo[*groups.Committed](w, c).Err)
	require.NoError(t, responseTo[*groups.Done](w, del).Err)
	require.Zero(t, w.core.Groups())
	w.replay()
	require.Zero(t, w.core.Groups(), "the tombstones are in the log")
}

func TestOversizedCommitMetadataFailsOnlyItsPartition(t *testing.T) {
	w := newFixture(t)
	got := responseTo[*groups.Committed](w,
		w.send(groups.Commit{Sender: nonMember, RetentionMillis: -1, Positions: []groups.Position{
			{Topic: "a", Offset: 1, Metadata: "0123456789"}, {Topic: "b", Offset: 2, Metadata: "01234567890"},
		}}))
	require.NoError(t, got.Positions[0])
	require.ErrorIs(t, got.Positions[1], messages.ErrOffsetMetadataTooLarge)
	all := responseTo[*groups.Fetched](w, w.send(groups.Fetch{Group: "g", All: true}))
	require.Equal(t, []groups.Position{{Topic: "a", Offset: 1, Metadata: "0123456789"}}, all.Positions)
}

func TestGroupsAndOffsetsInUseCannotBeDeleted(t *testing.T) {
	w := newFixture(t)
	del := groups.DeleteOffsets{
		Group: "g", Topics: []groups.Partitions{
			{Topic: "t", Partitions: []int32{0}}, {Topic: "u", Partitions: []int32{0}},
		},
	}
	require.ErrorIs(t, responseTo[*groups.Committed](w, w.send(del)).Err, messages.ErrUnknownGroup)
	require.ErrorIs(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err, messages.ErrUnknownGroup)
	m := w.createStableGroup(1)[0]
	require.NoError(t, w.commit(senderOf(m), "t", 1))
	require.NoError(t, w.commit(senderOf(m), "u", 1))
	require.ErrorIs(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err, messages.ErrNonEmptyGroup)
	got := responseTo[*groups.Committed](w, w.send(del))
	require.ErrorIs(t, got.Positions[0], messages.ErrGroupSubscribed)
	require.NoError(t, got.Positions[1])
	require.Equal(t, []int64{1, -1}, []int64{w.offset("t"), w.offset("u")})
	w.advance(session)
	require.NoError(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err)
	require.Equal(t, "Dead", w.state())
	w.replay()
	require.Zero(t, w.core.Groups())
}

func TestOffsetsExpireAfterRetention(t *testing.T) {
	w := newFixture(t)
	m := w.createStableGroup(1)[0]
	require.NoError(t, w.commit(senderOf(m), "t", 1))
	require.NoError(t, w.commit(senderOf(m), "unread", 1))
	for range retention / (session - 1) {
		w.advance(session - 1)
		require.NoError(t, w.heartbeat(m))
	}
	w.advance(session - 1)
	w.applyEffects(w.core.Expire(w.now))
	require.Equal(t, []int64{1, -1}, []int64{w.offset("t"), w.offset("unread")}, "the members read t")
	w.advance(session)
	require.Equal(t, "Empty", w.state())
	w.advance(retention - session)
	w.applyEffects(w.core.Expire(w.now))
	require.Equal(t, int64(1), w.offset("t"), "the time counts from when it became empty")
	w.advance(session)
	w.applyEffects(w.core.Expire(w.now))
	require.Zero(t, w.core.Groups())

	require.NoError(t, w.commit(nonMember, "t", 1))
	w.advance(retention - 1)
	w.applyEffects(w.core.Expire(w.now))
	require.Equal(t, int64(1), w.offset("t"))
	w.advance(1)
	w.applyEffects(w.core.Expire(w.now))
	require.Zero(t, w.core.Groups())
}

func TestOffsetsOfDeletedTopicsAreRemoved(t *testing.T) {
	w := newFixture(t)
	require.NoError(t, w.commit(nonMember, "t", 1))
	require.NoError(t, w.commit(nonMember, "gone", 1))
	w.applyEffects(w.core.TopicsGone(func(topic string) bool { return topic == "t" }))
	require.Equal(t, []int64{1, -1}, []int64{w.offset("t"), w.offset("gone")})
}

func TestRequireStableRejectsPendingOffsets(t *testing.T) {
	w := newFixture(t)
	require.NoError(t, w.commit(nonMember, "t", 5))
	require.NoError(t, w.commit(nonMember, "u", 6))
	w.core.groups["g"].txns = map[int64]map[offsetKey]groups.Offset{7: {{"t", 0}: {Offset: 9}}}
	for _, row := range []struct {
		name, topic string
		stable, all bool
		want        error
		offset      int64
	}{
		{"an open transaction", "t", true, false, messages.ErrUnstableOffset, -1},
		{"stable offsets not required", "t", false, false, nil, 5},
		{"another partition", "u", true, false, nil, 6},
		{"all", "", true, true, messages.ErrUnstableOffset, -1},
	} {
		t.Run(row.name, func(t *testing.T) {
			req := groups.Fetch{Group: "g", Epoch: -1, RequireStable: row.stable, All: row.all}
			if !row.all {
				req.Topics = []groups.Partitions{{Topic: row.topic, Partitions: []int32{0}}}
			}
			got := responseTo[*groups.Fetched](w, w.send(req)).Positions[0]
			require.ErrorIs(t, got.Err, row.want)
			require.Equal(t, row.offset, got.Offset)
		})
	}
}
