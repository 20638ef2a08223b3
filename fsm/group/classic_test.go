package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

func TestNewMembersExtendInitialRebalanceDelay(t *testing.T) {
	w := newFixture(t)
	a := w.send(joinRequest("", ""))
	w.advance(delay - 1)
	require.NotContains(t, w.responses, a)
	b := w.send(joinRequest("", ""))
	w.advance(delay)
	require.NotContains(t, w.responses, a, "a new member extends the delay")
	w.advance(delay)
	ja := responseTo[*groups.Joined](w, a)
	jb := responseTo[*groups.Joined](w, b)
	require.Equal(t, int32(1), ja.Generation)
	require.Equal(t, ja.Member, jb.Leader)
	require.Len(t, ja.Members, 2)
	require.Empty(t, jb.Members, "only the leader gets the member list")
}

func TestInvalidJoinGroupIsRejected(t *testing.T) {
	short := joinRequest("", "")
	long := joinRequest("", "")
	none := joinRequest("", "")
	other := joinRequest("", "")
	short.SessionMillis, long.SessionMillis, none.Protocols, other.ProtocolType = 5_999, 1_800_001, nil, "connect"
	nameless := joinRequest("", "")
	nameless.Group = ""
	for _, row := range []struct {
		name    string
		members int
		req     groups.Join
		want    error
	}{
		{"session too short", 0, short, messages.ErrInvalidSessionTimeout},
		{"session too long", 0, long, messages.ErrInvalidSessionTimeout},
		{"no group id", 0, nameless, messages.ErrInvalidGroupID},
		{"unknown member of no group", 0, joinRequest("x", ""), messages.ErrUnknownMember},
		{"unknown member", 1, joinRequest("x", ""), messages.ErrUnknownMember},
		{"unknown static member", 1, joinRequest("x", "i"), messages.ErrUnknownMember},
		{"no protocol", 0, none, messages.ErrInconsistentProtocol},
		{"another protocol", 1, joinRequest("", "", "sticky"), messages.ErrInconsistentProtocol},
		{"another type", 1, other, messages.ErrInconsistentProtocol},
		{"full", 4, joinRequest("", ""), messages.ErrGroupFull},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newFixture(t)
			if row.members > 0 {
				w.createStableGroup(row.members)
			}
			got := responseTo[*groups.Joined](w, w.send(row.req))
			require.ErrorIs(t, got.Err, row.want)
			require.Equal(t, int32(-1), got.Generation)
			if row.members == 0 {
				require.Zero(t, w.core.Groups(), "a rejected join must not create the group")
			}
		})
	}
}

// A new member must rejoin with the ID that it is given, and an unused ID expires (KIP-394).
func TestJoinRequiresMemberID(t *testing.T) {
	w := newFixture(t)
	j := joinRequest("", "")
	j.NeedsID = true
	got := responseTo[*groups.Joined](w, w.send(j))
	require.ErrorIs(t, got.Err, messages.ErrMemberIDRequired)
	require.NotEmpty(t, got.Member)
	again := w.send(joinRequest(got.Member, ""))
	w.advance(delay)
	require.Equal(t, got.Member, responseTo[*groups.Joined](w, again).Member)

	w = newFixture(t)
	w.send(j)
	w.advance(session)
	require.Zero(t, w.core.Groups())
}

func TestRebalanceRemovesMemberThatDoesNotRejoin(t *testing.T) {
	w := newFixture(t)
	m := w.createStableGroup(2)
	c := w.send(joinRequest("", ""))
	require.ErrorIs(t, w.heartbeat(m[0]), messages.ErrRebalanceInProgress)
	a := w.send(joinRequest(m[0].Member, ""))
	for range 3 {
		w.advance(session - 1)
		require.ErrorIs(t, w.heartbeat(m[1]), messages.ErrRebalanceInProgress)
	}
	w.advance(session)
	next := w.syncMembers(a, c)
	require.Equal(t, int32(2), next[0].Generation)
	require.ErrorIs(t, w.heartbeat(m[1]), messages.ErrUnknownMember)
	require.ErrorIs(t, w.heartbeat(m[0]), messages.ErrIllegalGeneration)
	require.NoError(t, w.heartbeat(next[0]))
}

func TestSessionTimeoutRemovesClassicMember(t *testing.T) {
	w := newFixture(t)
	m := w.createStableGroup(2)
	w.advance(session - 1)
	require.NoError(t, w.heartbeat(m[0]))
	w.advance(1)
	require.ErrorIs(t, w.heartbeat(m[0]), messages.ErrRebalanceInProgress)
	next := w.syncMembers(w.send(joinRequest(m[0].Member, "")))
	require.Equal(t, int32(2), next[0].Generation)
	w.advance(session)
	require.Equal(t, "Empty", w.state())
}

func TestMemberThatNeverSyncsIsRemoved(t *testing.T) {
	w := newFixture(t)
	a := w.send(joinRequest("", ""))
	b := w.send(joinRequest("", ""))
	w.advance(2 * delay)
	ja := responseTo[*groups.Joined](w, a)
	jb := responseTo[*groups.Joined](w, b)
	w.send(groups.Sync{Sender: senderOf(ja)})
	require.Equal(t, "Stable", w.state())
	for range 4 {
		w.advance(session - 1)
		_, _ = w.heartbeat(ja), w.heartbeat(jb)
	}
	require.Equal(t, "PreparingRebalance", w.state())
	require.ErrorIs(t, w.heartbeat(jb), messages.ErrUnknownMember)
}

func TestInvalidSyncGroupIsRejected(t *testing.T) {
	w := newFixture(t)
	m := w.createStableGroup(1)[0]
	syncWith := func(change func(*groups.Sync)) error {
		s := groups.Sync{Sender: senderOf(m)}
		change(&s)
		return responseTo[*groups.Synced](w, w.send(s)).Err
	}
	require.NoError(t, syncWith(func(*groups.Sync) {}))
	require.ErrorIs(t, syncWith(func(s *groups.Sync) { s.Generation = 7 }), messages.ErrIllegalGeneration)
	require.ErrorIs(t, syncWith(func(s *groups.Sync) { s.Member = "x" }), messages.ErrUnknownMember)
	require.ErrorIs(t, syncWith(func(s *groups.Sync) { s.Group = "other" }), messages.ErrUnknownMember)
	require.ErrorIs(t, syncWith(func(s *groups.Sync) { s.Protocol = new("sticky") }), messages.ErrInconsistentProtocol)
	require.ErrorIs(t, syncWith(func(s *groups.Sync) { s.ProtocolType = new("connect") }),
		messages.ErrInconsistentProtocol)
	w.send(joinRequest("", ""))
	require.ErrorIs(t, syncWith(func(*groups.Sync) {}), messages.ErrRebalanceInProgress)
}

// SyncGroup responses wait until the assignment is durable, and fail if another rebalance begins
// first.
func TestSyncGroupWaitsUntilAssignmentIsStored(t *testing.T) {
	w := newFixture(t)
	a := w.send(joinRequest("", ""))
	w.advance(delay)
	j := responseTo[*groups.Joined](w, a)
	w.deferWrites = true
	s := w.send(groups.Sync{Sender: senderOf(j), Assignments: map[string][]byte{j.Member: []byte("x")}})
	require.NotContains(t, w.responses, s)
	require.Equal(t, "CompletingRebalance", w.state())
	w.send(joinRequest("", ""))
	require.ErrorIs(t, responseTo[*groups.Synced](w, s).Err, messages.ErrRebalanceInProgress)
	w.deferWrites = false
	w.storeWrites()
	require.Equal(t, "PreparingRebalance", w.state())
}

func TestLeaveGroupTriggersRebalance(t *testing.T) {
	w := newFixture(t)
	m := w.createStableGroup(2)
	left := responseTo[*groups.Left](w,
		w.send(groups.Leave{Group: "g", Members: []groups.LeavingMember{{Member: m[0].Member}, {Member: "x"}}}))
	require.NoError(t, left.Err)
	require.NoError(t, left.Members[0])
	require.ErrorIs(t, left.Members[1], messages.ErrUnknownMember)
	require.ErrorIs(t, w.heartbeat(m[1]), messages.ErrRebalanceInProgress)
	next := w.syncMembers(w.send(joinRequest(m[1].Member, "")))
	require.Equal(t, m[1].Member, next[0].Leader)
	w.send(groups.Leave{Group: "g", Members: []groups.LeavingMember{{Member: m[1].Member}}})
	require.Equal(t, "Empty", w.state())
	other := responseTo[*groups.Left](w,
		w.send(groups.Leave{Group: "other", Members: []groups.LeavingMember{{Member: "x"}}}))
	require.ErrorIs(t, other.Members[0], messages.ErrUnknownMember)
}

// A static member rejoins with a new member ID without a rebalance, and its old ID is fenced. The
// change survives a coordinator restart (KIP-345, KIP-814).
func TestStaticMemberRejoinsWithoutRebalance(t *testing.T) {
	w := newFixture(t)
	a := w.send(joinRequest("", "one"))
	b := w.send(joinRequest("", "two"))
	w.advance(2 * delay)
	m := w.syncMembers(a, b)
	back := responseTo[*groups.Joined](w, w.send(joinRequest("", "one")))
	require.NoError(t, back.Err)
	require.NotEqual(t, m[0].Member, back.Member)
	require.Equal(t, m[0].Generation, back.Generation)
	require.True(t, back.SkipAssignment, "a returning leader must skip the assignment")
	require.Len(t, back.Members, 2)
	old := groups.Heartbeat{Sender: senderOf(m[0])}
	old.Instance = "one"
	require.ErrorIs(t, responseTo[*groups.Done](w, w.send(old)).Err, messages.ErrFencedInstance)
	s := responseTo[*groups.Synced](w, w.send(groups.Sync{Sender: senderOf(back)}))
	require.Equal(t, "for "+m[0].Member, string(s.Assignment), "the member keeps its assignment")

	w.replay()
	require.NoError(t, w.heartbeat(back))
	oldClient := joinRequest("", "two")
	oldClient.SupportsSkipAssignment = false
	third := responseTo[*groups.Joined](w, w.send(oldClient))
	require.NoError(t, third.Err)
	require.Equal(t, back.Member, third.Leader)

	gone := responseTo[*groups.Left](w,
		w.send(groups.Leave{Group: "g", Members: []groups.LeavingMember{{Instance: "two"}}}))
	require.NoError(t, gone.Members[0])
	require.Equal(t, "PreparingRebalance", w.state())
}

// A repeated JoinGroup triggers a rebalance only if it comes from the leader or changes the
// protocols.
func TestRepeatedJoinRebalancesOnlyWhenNeeded(t *testing.T) {
	for _, row := range []struct {
		name    string
		member  int
		changed bool
		want    string
	}{
		{"follower", 1, false, "Stable"},
		{"follower with other protocols", 1, true, "PreparingRebalance"},
		{"leader", 0, false, "PreparingRebalance"},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newFixture(t)
			m := w.createStableGroup(2)
			j := joinRequest(m[row.member].Member, "")
			if row.changed {
				j = joinRequest(m[row.member].Member, "", "range", "sticky")
			}
			ticket := w.send(j)
			require.Equal(t, row.want, w.state())
			if row.want == "Stable" {
				require.Equal(t, int32(1), responseTo[*groups.Joined](w, ticket).Generation)
			}
		})
	}
}

func TestGroupSelectsMostPreferredProtocol(t *testing.T) {
	w := newFixture(t)
	a := w.send(joinRequest("", "", "range", "sticky"))
	w.send(joinRequest("", "", "sticky", "range"))
	w.send(joinRequest("", "", "other", "sticky", "range"))
	w.advance(4 * delay)
	require.Equal(t, "sticky", responseTo[*groups.Joined](w, a).Protocol)
}

func TestGenerationAndOffsetsSurviveReplay(t *testing.T) {
	w := newFixture(t)
	m := w.createStableGroup(2)
	require.NoError(t, w.commit(senderOf(m[1]), "t", 5))
	w.replay()
	require.Equal(t, "Stable", w.state())
	require.NoError(t, w.heartbeat(m[0]))
	require.NoError(t, w.heartbeat(m[1]))
	require.Equal(t, int64(5), w.offset("t"))
	require.NoError(t, w.commit(senderOf(m[0]), "t", 6))
	w.advance(session)
	require.Equal(t, "Empty", w.state(), "sessions restart when the log is loaded")
	w.replay()
	require.Equal(t, "Empty", w.state())
	require.Equal(t, int64(6), w.offset("t"))
}
