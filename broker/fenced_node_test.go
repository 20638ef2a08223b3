package broker

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// fakeFence keeps only partition 0 of the topic "t".
type fakeFence struct{ atomic.Bool }

func (f *fakeFence) NodeFenced() bool { return f.Load() }

func (f *fakeFence) Resigned(tp messages.TopicPartition) bool {
	return f.Load() && tp != messages.TopicPartition{Topic: "t"}
}

func TestFencedNodeServesOnlyWhatNoOtherNodeCan(t *testing.T) {
	fence := new(fakeFence)
	w := newFakeNode(t, func(_ *fakeNode, cfg *Config) { cfg.NodeFence = fence })
	w.createTopic("t", 2, nil)
	node := w.client().SeedBrokers()[0]
	fence.Store(true)

	list := kmsg.NewPtrListOffsetsRequest()
	list.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "t"}}
	for p := range int32(2) {
		list.Topics[0].Partitions = append(list.Topics[0].Partitions, kmsg.ListOffsetsRequestTopicPartition{
			Partition: p, CurrentLeaderEpoch: -1, Timestamp: -1,
		})
	}
	listed, err := list.RequestWith(t.Context(), node)
	require.NoError(t, err)
	require.Zero(t, listed.Topics[0].Partitions[0].ErrorCode)
	require.Equal(t, kerr.NotLeaderForPartition.Code, listed.Topics[0].Partitions[1].ErrorCode)

	heartbeat, err := (&kmsg.HeartbeatRequest{Group: "g", MemberID: "m"}).RequestWith(t.Context(), node)
	require.NoError(t, err)
	require.Equal(t, kerr.NotCoordinator.Code, heartbeat.ErrorCode)
	ended, err := (&kmsg.EndTxnRequest{TransactionalID: "x"}).RequestWith(t.Context(), node)
	require.NoError(t, err)
	require.Equal(t, kerr.NotCoordinator.Code, ended.ErrorCode)

	_, err = kmsg.NewPtrInitProducerIDRequest().RequestWith(t.Context(), node)
	require.Error(t, err, "any node can serve it")
	meta, err := (&kmsg.MetadataRequest{
		Topics: []kmsg.MetadataRequestTopic{{Topic: new("newer")}}, AllowAutoTopicCreation: true,
	}).RequestWith(t.Context(), node)
	require.NoError(t, err)
	require.Equal(t, kerr.LeaderNotAvailable.Code, meta.Topics[0].ErrorCode)
	require.Nil(t, w.Image().Topic("newer"))
}
