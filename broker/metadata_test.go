package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestMetadataOmitsUnauthorizedTopicsAndUnreachableNodes(t *testing.T) {
	w := newFakeNode(t)
	topic := w.createTopic("t", 2, nil)
	w.createTopic("secret", 1, nil)
	w.createTopic(messages.MirrorStateTopic, 1, nil)
	w.apply(
		metadata.PartitionRecord(topic.ID, 1, metadata.Partition{
			Leader: 9, LeaderEpoch: 4, Replicas: []messages.NodeID{9}, ISR: []messages.NodeID{9},
		}),
		metadata.NodeRecord(messages.Node{
			ID: 3, Rack: "r",
			Endpoints: []messages.Endpoint{{Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "::1", Port: 9}},
		}),
		metadata.NodeRecord(messages.Node{
			ID: 4, Endpoints: []messages.Endpoint{{Listener: "OTHER", Protocol: "PLAINTEXT", Host: "x", Port: 9}},
		}),
	)
	w.deny = func(_ messages.Requester, _ Operation, on Resource) bool { return on.Name == "secret" }
	c := w.dial()
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 12
	req.IncludeTopicAuthorizedOperations = true
	resp := c.call(req).(*kmsg.MetadataResponse)
	require.Equal(t, "cluster-of-tests-00000", *resp.ClusterID)
	require.Equal(t, int32(1), resp.ControllerID)
	require.Len(t, resp.Brokers, 2, "node 4 doesn't have this listener")
	require.Equal(t, "::1", resp.Brokers[1].Host, "IPv6 hosts have no brackets")
	require.Len(t, resp.Topics, 2, "unauthorized topics are omitted")
	require.True(t, resp.Topics[0].IsInternal)
	got := resp.Topics[1]
	require.Equal(t, topic.ID, messages.TopicID(got.TopicID))
	require.Equal(t, int32(1), got.Partitions[0].Leader)
	require.Equal(t, []int64{-1, 4, int64(kerr.LeaderNotAvailable.Code)}, []int64{
		int64(got.Partitions[1].Leader), int64(got.Partitions[1].LeaderEpoch), int64(got.Partitions[1].ErrorCode),
	})
	require.Equal(t, int32(1<<3|1<<4|1<<5|1<<6|1<<7|1<<8|1<<10|1<<11), got.AuthorizedOperations)

	req.Topics = []kmsg.MetadataRequestTopic{
		{Topic: new("nope")}, {Topic: new("secret")}, {Topic: new("a/b")},
		{TopicID: topic.ID}, {TopicID: messages.NewTopicID()}, {TopicID: w.Image().Topic("secret").ID},
	}
	var codes []int16
	for _, mt := range c.call(req).(*kmsg.MetadataResponse).Topics {
		codes = append(codes, mt.ErrorCode)
	}
	require.Equal(t, []int16{3, 29, 17, 0, 100, 100}, codes)
	require.Nil(t, w.Image().Topic("nope"))

	none := kmsg.NewPtrMetadataRequest()
	none.Version = 1
	none.Topics = []kmsg.MetadataRequestTopic{}
	require.Empty(t, c.call(none).(*kmsg.MetadataResponse).Topics)
	none.Version = 0
	require.Len(t, c.call(none).(*kmsg.MetadataResponse).Topics, 2, "v0: empty means all")
}

func TestDeadNodesAreNotAdvertised(t *testing.T) {
	w := newFakeNode(t, func(_ *fakeNode, c *Config) { c.Live = func(id messages.NodeID) bool { return id != 3 } })
	topic := w.createTopic("t", 2, nil)
	w.apply(
		metadata.NodeRecord(messages.Node{
			ID: 3, Endpoints: []messages.Endpoint{{Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "x", Port: 9}},
		}),
		metadata.PartitionRecord(topic.ID, 1, metadata.Partition{
			Leader: 3, LeaderEpoch: 4, Replicas: []messages.NodeID{3, 1}, ISR: []messages.NodeID{3, 1},
		}),
	)
	c := w.dial()
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 12
	resp := c.call(req).(*kmsg.MetadataResponse)
	require.Len(t, resp.Brokers, 1)
	dead := resp.Topics[0].Partitions[1]
	require.Equal(t, []int32{-1, 4, int32(kerr.LeaderNotAvailable.Code)}, []int32{
		dead.Leader, dead.LeaderEpoch, int32(dead.ErrorCode),
	})
	require.Equal(t, []int32{3}, dead.OfflineReplicas)
	require.Empty(t, resp.Topics[0].Partitions[0].OfflineReplicas)
	wanted := kmsg.NewPtrDescribeClusterRequest()
	wanted.Version = 1
	wanted.EndpointType = 1
	require.Len(t, c.call(wanted).(*kmsg.DescribeClusterResponse).Brokers, 1)
}

func TestMetadataAutoCreatesTopicOnlyIfClientAllows(t *testing.T) {
	w := newFakeNode(t, func(_ *fakeNode, c *Config) { c.StaticConfigs["auto.create.topics.enable"] = "true" })
	c := w.dial()
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 9
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: new("made")}, {Topic: new(messages.ConsumerOffsetsTopic)}}
	require.Equal(t, int16(3), c.call(req).(*kmsg.MetadataResponse).Topics[0].ErrorCode, "the client must allow it")
	req.AllowAutoTopicCreation = true
	resp := c.call(req).(*kmsg.MetadataResponse)
	require.Zero(t, resp.Topics[0].ErrorCode)
	require.Equal(t, int16(3), resp.Topics[1].ErrorCode)
}

// A lookup by ID may have a null name or, from the Java client, an empty one.
func TestMetadataLooksUpTopicsByID(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("a", 1, nil)
	w.createTopic("b", 2, nil)
	c := w.dial()
	for _, name := range []*string{nil, new("")} {
		req := kmsg.NewPtrMetadataRequest()
		req.Version = 13
		for _, topic := range []string{"a", "b"} {
			rt := kmsg.NewMetadataRequestTopic()
			rt.TopicID = w.Image().Topic(topic).ID
			rt.Topic = name
			req.Topics = append(req.Topics, rt)
		}
		unknown := kmsg.NewMetadataRequestTopic()
		unknown.TopicID = [16]byte{1}
		unknown.Topic = name
		req.Topics = append(req.Topics, unknown)
		resp := c.call(req).(*kmsg.MetadataResponse)
		require.Len(t, resp.Topics, 3)
		require.Equal(t, "a", *resp.Topics[0].Topic)
		require.Len(t, resp.Topics[1].Partitions, 2)
		require.Equal(t, int16(100), resp.Topics[2].ErrorCode)
		require.Nil(t, resp.Topics[2].Topic)
	}
}

func TestISRListsLiveCaughtUpReplicas(t *testing.T) {
	calls := 0
	w := newFakeNode(t, func(_ *fakeNode, c *Config) {
		c.InSync = func() func(messages.NodeID, messages.PartitionKey) bool {
			calls++
			return func(node messages.NodeID, key messages.PartitionKey) bool {
				return node == 1 || (node == 2 && key.Partition == 0)
			}
		}
	})
	topic := w.createTopic("t", 2, nil)
	all := []messages.NodeID{1, 2, 3}
	for n := range int32(2) {
		w.apply(metadata.PartitionRecord(topic.ID, n, metadata.Partition{
			Leader: 1, LeaderEpoch: 4, Replicas: all, ISR: all,
		}))
	}
	c := w.dial()
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 12
	parts := c.call(req).(*kmsg.MetadataResponse).Topics[0].Partitions
	require.Equal(t, [][]int32{{1, 2}, {1}}, [][]int32{parts[0].ISR, parts[1].ISR})
	require.Equal(t, []int32{1, 2, 3}, parts[0].Replicas)
	require.Equal(t, 1, calls, "InSync is called once per topic, not per partition")
	described := c.call(
		kmsg.NewPtrDescribeTopicPartitionsRequest()).(*kmsg.DescribeTopicPartitionsResponse).Topics[0].Partitions
	require.Equal(t, [][]int32{{1, 2}, {1}}, [][]int32{described[0].ISR, described[1].ISR})
}
