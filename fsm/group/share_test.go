package group

import (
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
	one, two := messages.TopicID{1}, messages.TopicID{2}
	require.ErrorIs(t, w.lookupShareGroup().Err, messages.ErrUnknownGroup)
	require.ErrorIs(t, w.alterShare(groups.AlterShare{Remove: []messages.TopicID{one}}), messages.ErrUnknownGroup)
	require.NoError(t, w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: two, Name: "u", Partitions: []int32{1}}, {ID: one, Name: "t", Partitions: []int32{2, 0}}}}))
	require.NoError(t, w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{1, 0}}}}))
	stored := len(w.log)
	require.NoError(t, w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{1}}}}))
	require.Len(t, w.log, stored, "an unchanged group is not stored again")
	want := &groups.LookupShareResponse{State: "Empty", Epoch: 1, Topics: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{0, 1, 2}}, {ID: two, Name: "u", Partitions: []int32{1}}}}
	require.Equal(t, want, w.lookupShareGroup())
	w.replay()
	require.Equal(t, want, w.lookupShareGroup())
	require.Equal(t, groups.Listed{Group: "g", ProtocolType: "share", State: "Empty", Type: "share", Offsets: 4, Epoch: 1}, w.core.List()[0])

	// The share group rejects requests that are meant for other group types.
	require.ErrorIs(t, responseTo[*groups.Joined](w, w.send(joinRequest("", ""))).Err, messages.ErrInconsistentProtocol)
	require.ErrorIs(t, w.commit(nonMember, "t", 1), messages.ErrUnknownGroup)
	require.Equal(t, int64(-1), w.offset("t"))
	require.ErrorIs(t, responseTo[*groups.Done](w, w.send(groups.Heartbeat{Sender: groups.Sender{Group: "g", Member: "m"}})).Err, messages.ErrUnknownMember)
	require.ErrorIs(t, responseTo[*groups.Described](w, w.send(groups.Describe{Group: "g"})).Err, messages.ErrUnknownGroup)
	require.ErrorIs(t, responseTo[*groups.Committed](w, w.send(offsetSyncRequest("t", messages.NoOffset, 5))).Err, messages.ErrUnknownGroup)
	require.Equal(t, groups.TypeShare, responseTo[*groups.LookupOffsetsResponse](w, w.send(groups.LookupOffsets{Group: "g"})).Type)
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
	require.ErrorIs(t, w.alterShare(groups.AlterShare{Add: []groups.ShareTopic{{ID: one, Name: "t", Partitions: []int32{1}}}}), messages.ErrUnknownGroup, "a group of another type is never overwritten")
	require.ErrorIs(t, w.lookupShareGroup().Err, messages.ErrUnknownGroup)
}

func TestShareGroupRejectsJoinWhileBeingCreated(t *testing.T) {
	w := newFixture(t)
	w.deferWrites = true
	alter := w.send(groups.AlterShare{Group: "g", Add: []groups.ShareTopic{{ID: messages.TopicID{1}, Name: "t", Partitions: []int32{0}}}})
	require.NotContains(t, w.responses, alter)
	require.ErrorIs(t, responseTo[*groups.Joined](w, w.send(joinRequest("", ""))).Err, messages.ErrInconsistentProtocol)
	w.deferWrites = false
	w.storeWrites()
	require.NoError(t, responseTo[*groups.Done](w, alter).Err)
}
