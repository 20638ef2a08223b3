package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/wire"
)

// createTwoMemberClassicGroup creates a stable classic group whose two members each own half of topic t.
func createTwoMemberClassicGroup(w *fixture) []*groups.Joined {
	w.t.Helper()
	joins := []Ticket{w.send(joinRequest("", "")), w.send(joinRequest("", ""))}
	w.advance(2 * delay)
	var out []*groups.Joined
	assignments := map[string][]byte{}
	for i, t := range joins {
		j := responseTo[*groups.Joined](w, t)
		require.NoError(w.t, j.Err)
		out = append(out, j)
		assignments[j.Member] = wire.EncodeAssignment(1,
			[]groups.Partitions{{Topic: "t", Partitions: []int32{int32(i * 2), int32(i*2 + 1)}}})
	}
	for _, j := range out {
		require.NoError(w.t,
			responseTo[*groups.Synced](w, w.send(groups.Sync{Sender: senderOf(j), Assignments: assignments})).Err)
	}
	return out
}

// rejoin sends JoinGroup and SyncGroup for a member that owns no partitions.
func (f *fixture) rejoin(id string) (*groups.Joined, []groups.Partitions) {
	f.t.Helper()
	j := responseTo[*groups.Joined](f, f.send(joinRequest(id, "")))
	require.NoError(f.t, j.Err)
	s := responseTo[*groups.Synced](f, f.send(groups.Sync{Sender: senderOf(j)}))
	require.NoError(f.t, s.Err)
	got, ok := wire.DecodeAssignment(s.Assignment)
	require.True(f.t, ok)
	return j, got
}

// A classic group is upgraded when a consumer-protocol member joins, and downgraded when that
// member leaves. Both changes survive a replay of the log.
func TestGroupMigratesToConsumerProtocolAndBack(t *testing.T) {
	w := newConsumerFixture(t, 4)
	m := createTwoMemberClassicGroup(w)
	require.NoError(t, w.commit(senderOf(m[0]), "t", 7))
	n := w.newClient("n")
	require.NoError(t, n.join().Err)
	require.Empty(t, n.partitions("t"))
	d := w.describeGroup()
	require.Equal(t, "Reconciling", d.State)
	require.Len(t, d.Members, 3)
	require.ErrorIs(t, responseTo[*groups.Described](w, w.send(groups.Describe{Group: "g"})).Err,
		messages.ErrUnknownGroup)
	require.Equal(t, groups.TypeConsumer, w.core.List()[0].Type)
	require.NoError(t, w.commit(senderOf(m[0]), "t", 8), "the classic member keeps its generation")
	require.ErrorIs(t, w.heartbeat(m[0]), messages.ErrRebalanceInProgress)
	w.replay()
	require.ErrorIs(t, w.heartbeat(m[1]), messages.ErrRebalanceInProgress)
	for _, old := range m {
		j, got := w.rejoin(old.Member)
		require.Empty(t, j.Leader, "the coordinator assigns")
		require.NotEmpty(t, got)
		require.NoError(t, w.heartbeat(j))
		old.Generation = j.Generation
	}
	heartbeatUntilStable(n)
	require.Len(t, n.partitions("t"), 1)
	require.Equal(t, "Stable", w.describeGroup().State)
	require.Equal(t, int64(8), w.offset("t"))

	require.NoError(t, n.sendEpoch(groups.EpochLeave).Err)
	require.Equal(t, groups.TypeClassic, w.core.List()[0].Type)
	require.ErrorIs(t, w.heartbeat(m[0]), messages.ErrRebalanceInProgress)
	w.replay()
	require.Equal(t, "Stable", w.state(), "the unfinished rebalance is not persisted")
	require.NoError(t, w.heartbeat(m[0]))
	require.Equal(t, int64(8), w.offset("t"))
	a := w.send(joinRequest(m[0].Member, "", "range", "sticky"))
	w.send(joinRequest(m[1].Member, ""))
	require.Greater(t, responseTo[*groups.Joined](w, a).Generation, m[0].Generation)
}

func TestClassicMembersRejoinWhenTheirTopicsChange(t *testing.T) {
	w := newConsumerFixture(t, 4)
	m := createTwoMemberClassicGroup(w)
	n := w.newClient("n")
	n.join()
	joined := make([]*groups.Joined, 2)
	for i, old := range m {
		joined[i], _ = w.rejoin(old.Member)
	}
	heartbeatUntilStable(n)
	w.setTopics(w.topics.withTopic("other", 1))
	require.NoError(t, w.heartbeat(joined[0]))
	require.Equal(t, w.topics.version, w.core.groups["g"].consumer.topicsVersion)
	w.setTopics(w.topics.withTopic("t", 6))
	require.ErrorIs(t, w.heartbeat(joined[0]), messages.ErrRebalanceInProgress)
	_, got := w.rejoin(joined[0].Member)
	require.Len(t, got[0].Partitions, 2)
}

func TestMigrationRespectsPolicyAndProtocolType(t *testing.T) {
	for _, policy := range []Migration{MigrateNever, MigrateUp, MigrateDown, MigrateBoth} {
		t.Run(policy.String(), func(t *testing.T) {
			require.Equal(t, policy, ParseMigration(policy.String()))
			w := newConsumerFixture(t, 4)
			config := testConfig()
			config.Migration = policy
			w.core.SetConfig(config)
			m := createTwoMemberClassicGroup(w)
			n := w.newClient("n")
			if policy == MigrateNever || policy == MigrateDown {
				require.ErrorIs(t, n.join().Err, messages.ErrUnknownGroup)
				require.NoError(t, w.heartbeat(m[0]))
				return
			}
			require.NoError(t, n.join().Err)
			n.sendEpoch(groups.EpochLeave)
			want := groups.TypeConsumer
			if policy == MigrateBoth {
				want = groups.TypeClassic
			}
			require.Equal(t, want, w.core.List()[0].Type)
		})
	}
	w := newConsumerFixture(t, 4)
	j := joinRequest("", "")
	j.ProtocolType = "connect"
	w.send(j)
	w.advance(delay)
	require.ErrorIs(t, w.newClient("n").join().Err, messages.ErrUnknownGroup)
}

func TestEmptyGroupSwitchesProtocolAndKeepsOffsets(t *testing.T) {
	w := newConsumerFixture(t, 4)
	for _, m := range createTwoMemberClassicGroup(w) {
		w.send(groups.Leave{Group: "g", Members: []groups.LeavingMember{{Member: m.Member}}})
	}
	require.NoError(t, w.commit(nonMember, "t", 7))
	n := w.newClient("n")
	require.NoError(t, n.join().Err)
	require.Len(t, n.partitions("t"), 4)
	w.replay()
	require.NoError(t, n.heartbeat().Err)
	n.sendEpoch(groups.EpochLeave)
	require.Len(t, createTwoMemberClassicGroup(w), 2)
	require.Equal(t, groups.TypeClassic, w.core.List()[0].Type)
	require.Equal(t, int64(7), w.offset("t"))
	w.replay()
	require.Equal(t, "Stable", w.state())
}

func TestLeaveGroupRemovesMembersOfMixedProtocolGroup(t *testing.T) {
	w := newConsumerFixture(t, 4)
	m := createTwoMemberClassicGroup(w)
	n := w.newClient("n")
	n.joinRequest.Instance = "i"
	n.join()
	leave := func(members ...groups.LeavingMember) []error {
		return responseTo[*groups.Left](w, w.send(groups.Leave{Group: "g", Members: members})).Members
	}
	require.ErrorIs(t, leave(groups.LeavingMember{Member: "x"})[0], messages.ErrUnknownMember)
	errs := leave(groups.LeavingMember{Member: m[0].Member}, groups.LeavingMember{Member: m[0].Member},
		groups.LeavingMember{Member: m[1].Member, Instance: "i"})
	require.NoError(t, errs[0])
	require.ErrorIs(t, errs[1], messages.ErrUnknownMember)
	require.ErrorIs(t, errs[2], messages.ErrFencedInstance)
	heartbeatUntilStable(n)
	require.Equal(t, []int32{1}, n.partitions("t"), "the classic member must revoke partition 3 first")
	for range 2 { // Let the classic member's session expire while member n keeps sending heartbeats.
		w.advance(session / 2)
		n.heartbeat()
	}
	heartbeatUntilStable(n)
	require.Len(t, w.describeGroup().Members, 1, "the session of the classic member is over")
	n.heartbeat()
	require.NoError(t, leave(groups.LeavingMember{Instance: "i"})[0], "by an administrator")
	require.ErrorIs(t, n.heartbeat().Err, messages.ErrUnknownMember)
}
