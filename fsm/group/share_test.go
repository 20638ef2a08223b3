package group

import (
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

func (f *fixture) alterShare(r groups.AlterShare) error {
	f.t.Helper()
	r.Group = "g"
	return responseTo[*groups.Done](f, f.send(r)).Err
}

func (f *fixture) lookupShareGroup() *groups.LookupShareResponse {
	f.t.Helper()
	return responseTo[*groups.LookupShareResponse](f, f.send(groups.LookupShare{Group: "g"}))
}

func TestShareGroupPersistsAndRejectsOtherGroupRequests(t *testing.T) {
	w := newFixture(t)
	one := messages.TopicID{1}
	two := messages.TopicID{2}
	require.ErrorIs(t, w.lookupShareGroup().Err, messages.ErrUnknownGroup)
	require.ErrorIs(t, w.alterShare(groups.AlterShare{Remove: []messages.TopicID{one}}), messages.ErrUnknownGroup)
	require.NoError(t, w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{
		{ID: two, Name: "u", Partitions: []int32{1}}, {ID: one, Name: "t", Partitions: []int32{2, 0}},
	}}))
	require.NoError(t,
		w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{1, 0}}}}))
	stored := len(w.log)
	require.NoError(t,
		w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{1}}}}))
	require.Len(t, w.log, stored, "an unchanged group is not stored again")
	want := &groups.LookupShareResponse{
		State: "Empty", Epoch: 1, Topics: []groups.ShareTopic{
			{ID: one, Name: "t", Partitions: []int32{0, 1, 2}}, {ID: two, Name: "u", Partitions: []int32{1}},
		},
	}
	require.Equal(t, want, w.lookupShareGroup())
	w.replay()
	require.Equal(t, want, w.lookupShareGroup())
	require.Equal(t, groups.Listed{
		Group: "g", ProtocolType: "share", State: "Empty", Type: "share", Offsets: 4, Epoch: 1,
	}, w.core.List()[0])

	// The share group rejects requests that are meant for other group types.
	require.ErrorIs(t, responseTo[*groups.Joined](w, w.send(joinRequest("", ""))).Err, messages.ErrInconsistentProtocol)
	require.ErrorIs(t, w.commit(nonMember, "t", 1), messages.ErrUnknownGroup)
	require.Equal(t, int64(-1), w.offset("t"))
	require.ErrorIs(t, responseTo[*groups.Done](w,
		w.send(groups.Heartbeat{Sender: groups.Sender{Group: "g", Member: "m"}})).Err, messages.ErrUnknownMember)
	require.ErrorIs(t, responseTo[*groups.Described](w, w.send(groups.Describe{Group: "g"})).Err,
		messages.ErrUnknownGroup)
	require.ErrorIs(t, responseTo[*groups.Committed](w, w.send(offsetSyncRequest("t", messages.NoOffset, 5))).Err,
		messages.ErrUnknownGroup)
	require.Equal(t, groups.TypeShare,
		responseTo[*groups.LookupOffsetsResponse](w, w.send(groups.LookupOffsets{Group: "g"})).Type)
	w.advance(retention * 2)
	w.applyEffects(w.core.Expire(w.now))
	require.Equal(t, want, w.lookupShareGroup(), "share groups do not expire")

	w.applyEffects(w.core.TopicsGone(func(topic string) bool { return topic == "u" }))
	require.Equal(t, want.Topics[1:], w.lookupShareGroup().Topics)
	require.NoError(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err)
	require.Zero(t, w.core.Groups())
	w.replay()
	require.Zero(t, w.core.Groups())
	require.NoError(t, w.commit(nonMember, "t", 1))
	require.ErrorIs(t,
		w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{1}}}}),
		messages.ErrUnknownGroup, "a group of another type is never overwritten")
	require.ErrorIs(t, w.lookupShareGroup().Err, messages.ErrUnknownGroup)
}

func TestShareGroupRejectsJoinWhileBeingCreated(t *testing.T) {
	w := newFixture(t)
	w.deferWrites = true
	alter := w.send(groups.AlterShare{
		Group: "g", Add: []groups.ShareTopic{{ID: messages.TopicID{1}, Name: "t", Partitions: []int32{0}}},
	})
	require.NotContains(t, w.responses, alter)
	require.ErrorIs(t, responseTo[*groups.Joined](w, w.send(joinRequest("", ""))).Err, messages.ErrInconsistentProtocol)
	w.deferWrites = false
	w.storeWrites()
	require.NoError(t, responseTo[*groups.Done](w, alter).Err)
}

func TestShareMembersCoverAllPartitions(t *testing.T) {
	w := newFixture(t)
	topic := messages.TopicID{1}
	w.core.SetTopics(oneTopic{topic})
	config := w.core.config
	config.Share = ConsumerConfig{Session: 1000, Interval: 100}
	config.ShareSizeMax = 3
	w.core.SetConfig(config)
	epochs := map[string]int32{}
	heartbeat := func(member string) *groups.ShareHeartbeatResponse {
		r := responseTo[*groups.ShareHeartbeatResponse](w,
			w.send(groups.ShareHeartbeat{Group: "g", Member: member, Epoch: epochs[member], Topics: []string{"t"}}))
		epochs[member] = r.Epoch
		return r
	}
	assigned := func(members ...string) (out [][]int32) {
		for _, member := range members {
			out = append(out, heartbeat(member).Assigned[0].Partitions)
		}
		return out
	}
	first := heartbeat("a")
	require.Empty(t, first.Assigned, "partitions without share state are not assigned")
	require.NoError(t, w.alterShare(groups.AlterShare{Add: first.Uninitialized}))
	require.Equal(t, [][]int32{{0, 1}}, assigned("a"))
	require.Equal(t, [][]int32{{1}, {0}, {0}}, assigned("b", "c", "a"), "members outnumber partitions and share them")
	require.ErrorIs(t, heartbeat("d").Err, messages.ErrGroupFull)
	require.ErrorIs(t, w.alterShare(groups.AlterShare{Remove: []messages.TopicID{topic}}), messages.ErrNonEmptyGroup)
	require.ErrorIs(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err, messages.ErrNonEmptyGroup)

	w.advance(600)
	heartbeat("b")
	w.advance(600)
	require.Equal(t, [][]int32{{0, 1}}, assigned("b"), "the other sessions have expired")
	require.ErrorIs(t, heartbeat("a").Err, messages.ErrUnknownMember)
	epochs["b"] += 5
	require.ErrorIs(t, heartbeat("b").Err, messages.ErrFencedMemberEpoch)
}

func TestShareMembersSurviveACoordinatorChange(t *testing.T) {
	w := newFixture(t)
	move := func() {
		config := testConfig()
		config.Share = ConsumerConfig{Session: 1000, Interval: 100}
		config.ShareSizeMax = 3
		w.replay()
		w.core.SetTopics(oneTopic{messages.TopicID{1}})
		w.core.SetConfig(config)
		w.core.Loaded(w.now)
	}
	heartbeat := func(member string, epoch int32, topics ...string) *groups.ShareHeartbeatResponse {
		return responseTo[*groups.ShareHeartbeatResponse](w,
			w.send(groups.ShareHeartbeat{Group: "g", Member: member, Epoch: epoch, Topics: topics}))
	}
	move()
	require.NoError(t, w.alterShare(groups.AlterShare{Add: heartbeat("silent", 0, "t").Uninitialized}))
	require.NoError(t, heartbeat("leaves", 0, "t").Err)
	before := heartbeat("a", 0, "t")
	require.NoError(t, heartbeat("leaves", groups.EpochLeave).Err)

	move()
	require.True(t, responseTo[*groups.LookupOffsetsResponse](w, w.send(groups.LookupOffsets{Group: "g"})).Live,
		"offset sync must skip the group")
	w.advance(600)
	after := heartbeat("a", before.Epoch)
	require.NoError(t, after.Err)
	require.Greater(t, after.Epoch, before.Epoch)
	require.Len(t, after.Assigned[0].Partitions, 1)
	w.advance(600)

	move()
	require.Len(t, w.lookupShareGroup().Members, 1)
	require.ErrorIs(t, heartbeat(strings.Repeat("m", 40000), 0, "t").Err, messages.ErrInvalidRequest)
	require.ErrorIs(t, heartbeat("b", 0, make([]string, 1<<20)...).Err, messages.ErrInvalidRequest)
}

// oneTopic has only the topic "t", with two partitions.
type oneTopic struct{ id messages.TopicID }

func (oneTopic) Version() int64                                      { return 1 }
func (o oneTopic) Topic(name string) (messages.TopicID, int32, bool) { return o.id, 2, name == "t" }
func (o oneTopic) Name(id messages.TopicID) (string, bool)           { return "t", id == o.id }
func (oneTopic) Names() iter.Seq[string]                             { return slices.Values([]string{"t"}) }
