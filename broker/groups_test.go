package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// TestConsumerGroupRequestsAreValidated tests the request validation and error mapping that the
// broker does in addition to the group coordinator's.
func TestConsumerGroupRequestsAreValidated(t *testing.T) {
	w := newFakeNode(t)
	w.groups.image = w.Image
	id := w.createTopic("t", 2, nil).ID
	c := w.dial()
	heartbeat := func(
		version int16, change func(r *kmsg.ConsumerGroupHeartbeatRequest),
	) *kmsg.ConsumerGroupHeartbeatResponse {
		r := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		r.Version = version
		r.Group = "g"
		r.MemberID = "m"
		r.RebalanceTimeoutMillis = 1000
		r.SubscribedTopicNames = []string{"t"}
		r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		if change != nil {
			change(r)
		}
		return c.call(r).(*kmsg.ConsumerGroupHeartbeatResponse)
	}
	for name, change := range map[string]func(r *kmsg.ConsumerGroupHeartbeatRequest){
		"no member id":      func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.MemberID = "" },
		"an empty instance": func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.InstanceID = new("") },
		"an empty rack":     func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.RackID = new("") },
	} {
		require.Equal(t, kerr.InvalidRequest.Code, heartbeat(1, change).ErrorCode, name)
	}
	given := heartbeat(0, func(r *kmsg.ConsumerGroupHeartbeatRequest) {
		r.MemberID = ""
		r.Group = "other"
	})
	require.Zero(t, given.ErrorCode)
	require.NotEmpty(t, *given.MemberID, "in v0 the coordinator assigns the member ID")

	joined := heartbeat(1, nil)
	require.Zero(t, joined.ErrorCode)
	require.Equal(t, id, messages.TopicID(joined.Assignment.Topics[0].TopicID))
	require.Equal(t, []int32{0, 1}, joined.Assignment.Topics[0].Partitions)

	describe := kmsg.NewPtrConsumerGroupDescribeRequest()
	describe.Version = 1
	describe.Groups = []string{"g", "", "nobody"}
	got := c.call(describe).(*kmsg.ConsumerGroupDescribeResponse).Groups
	require.Equal(t, []any{"Stable", int32(2), memberConsumer}, []any{
		got[0].State, got[0].Epoch, got[0].Members[0].MemberType,
	})
	require.Equal(t, "t", got[0].Members[0].Assignment.TopicPartitions[0].Topic)
	require.Equal(t, []int16{kerr.InvalidGroupID.Code, kerr.GroupIDNotFound.Code}, []int16{
		got[1].ErrorCode, got[2].ErrorCode,
	})
	require.Empty(t, got[2].State)

	commit := func(version int16, group, member string, epoch, partition int32) int16 {
		r := kmsg.NewPtrOffsetCommitRequest()
		r.Version = version
		r.Group = group
		r.MemberID = member
		r.Generation = epoch
		r.Topics = []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", TopicID: id,
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: 3}},
		}}
		return c.call(r).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
	}
	require.Zero(t, commit(10, "g", "m", 2, 0))
	require.Equal(t, kerr.UnsupportedVersion.Code, commit(8, "g", "m", 2, 0))
	require.Equal(t, kerr.UnknownTopicOrPartition.Code, commit(10, "g", "m", 2, 2))
	require.Equal(t, kerr.StaleMemberEpoch.Code, commit(9, "g", "m", 3, 0))
	require.Equal(t, kerr.GroupIDNotFound.Code, commit(9, "nobody", "m", 2, 0))
	require.Equal(t, kerr.IllegalGeneration.Code, commit(8, "nobody", "m", 2, 0))
}

// An invalid topic or partition must not fail the rest of its request.
func TestShareGroupOffsetsCanBeAlteredDescribedAndDeleted(t *testing.T) {
	w := newFakeNode(t)
	id := w.createTopic("t", 2, nil).ID
	c := w.dial()
	alter := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	alter.GroupID = "s"
	for _, topic := range []string{"t", "nowhere"} {
		alter.Topics = append(alter.Topics, kmsg.AlterShareGroupOffsetsRequestTopic{
			Topic: topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{
				{Partition: 0}, {Partition: 9},
			},
		})
	}
	a := c.call(alter).(*kmsg.AlterShareGroupOffsetsResponse)
	require.Zero(t, a.ErrorCode)
	require.Equal(t, [16]byte(id), a.Topics[0].TopicID)
	unknown := kerr.UnknownTopicOrPartition.Code
	require.Equal(t, []int16{0, unknown, unknown, unknown}, []int16{
		a.Topics[0].Partitions[0].ErrorCode, a.Topics[0].Partitions[1].ErrorCode, a.Topics[1].Partitions[0].ErrorCode,
		a.Topics[1].Partitions[1].ErrorCode,
	})
	alter.GroupID = ""
	require.Equal(t, kerr.InvalidGroupID.Code, c.call(alter).(*kmsg.AlterShareGroupOffsetsResponse).ErrorCode)

	offsets := func(
		group string, topics ...kmsg.DescribeShareGroupOffsetsRequestGroupTopic,
	) kmsg.DescribeShareGroupOffsetsResponseGroup {
		r := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
		r.Version = 1
		r.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group, Topics: topics}}
		return c.call(r).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
	}
	all := offsets("s")
	require.Len(t, all.Topics, 1)
	require.Len(t, all.Topics[0].Partitions, 1)
	require.Zero(t, all.Topics[0].Partitions[0].StartOffset)
	some := offsets("s", kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: "t", Partitions: []int32{1, 0}},
		kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: "nowhere", Partitions: []int32{0}})
	require.Equal(t, []int64{-1, 0}, []int64{
		some.Topics[0].Partitions[0].StartOffset, some.Topics[0].Partitions[1].StartOffset,
	})
	require.Zero(t, some.Topics[1].Partitions[0].ErrorCode, "an unknown topic has no offsets and no error")
	require.Equal(t, int64(-1), some.Topics[1].Partitions[0].StartOffset)
	require.Zero(t, offsets("nobody").ErrorCode)

	describe := kmsg.NewPtrShareGroupDescribeRequest()
	describe.Version = 1
	describe.GroupIDs = []string{"s", "nobody", ""}
	d := c.call(describe).(*kmsg.ShareGroupDescribeResponse).Groups
	require.Equal(t, "Empty", d[0].GroupState)
	require.Equal(t, []int16{0, kerr.GroupIDNotFound.Code, kerr.InvalidGroupID.Code}, []int16{
		d[0].ErrorCode, d[1].ErrorCode, d[2].ErrorCode,
	})

	del := kmsg.NewPtrDeleteShareGroupOffsetsRequest()
	del.GroupID = "s"
	del.Topics = []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: "t"}, {Topic: "nowhere"}}
	got := c.call(del).(*kmsg.DeleteShareGroupOffsetsResponse)
	require.Zero(t, got.ErrorCode)
	require.Equal(t, []int16{0, unknown}, []int16{got.Topics[0].ErrorCode, got.Topics[1].ErrorCode})
	require.Empty(t, offsets("s").Topics)

	gone := kmsg.NewPtrDeleteGroupsRequest()
	gone.Version = 2
	gone.Groups = []string{"s"}
	require.Zero(t, c.call(gone).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode)
	require.Equal(t, kerr.GroupIDNotFound.Code, c.call(gone).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode)
}

func TestUnavailableCoordinatorSendsErrorsThatConsumersExpect(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	c := w.dial()
	call := func(key kmsg.Key, err error) kmsg.Response {
		w.groups.mu.Lock()
		w.groups.err = err
		w.groups.mu.Unlock()
		return c.call(sampleRequest(w, key.Int16(), 4, 0))
	}
	require.Zero(t, call(kmsg.Heartbeat, messages.ErrCoordinatorLoading).(*kmsg.HeartbeatResponse).ErrorCode)
	require.Equal(t, kerr.NotCoordinator.Code,
		call(kmsg.Heartbeat, messages.ErrNotCoordinator).(*kmsg.HeartbeatResponse).ErrorCode)
	require.Equal(t, kerr.RebalanceInProgress.Code,
		call(kmsg.SyncGroup, messages.ErrCoordinatorLoading).(*kmsg.SyncGroupResponse).ErrorCode)
	require.Equal(t, kerr.NotCoordinator.Code,
		call(kmsg.OffsetFetch, messages.ErrCoordinatorNotAvailable).(*kmsg.OffsetFetchResponse).ErrorCode)
}
