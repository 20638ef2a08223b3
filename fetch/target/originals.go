package target

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
)

// OriginalsGroup is the group in whose offset metadata a standing target has each topic's [Original]. Unlike a
// topic of its own, that needs no further permissions and is deleted with the topic. It expires after
// offsets.retention.minutes, unless it is stored again.
const OriginalsGroup = "__kagami_target"

// Original is what unlocking a topic of a standing target requires if Kagami is lost.
type Original struct {
	Guest int32 `json:"guest"`
	// Configs has the values that the lock has replaced. It lacks the keys for which the default applies.
	Configs map[string]string `json:"configs"`
}

// Offset returns the commit of [OriginalsGroup] whose metadata stores o. It has no valid offset, so lag monitors ignore it.
func (o Original) Offset(topic string, id messages.TopicID) GroupOffset {
	encoded, _ := json.Marshal(o) // it has only plain fields
	return GroupOffset{TopicPartition: messages.TopicPartition{Topic: topic}, TopicID: id, Offset: messages.NoOffset, Metadata: string(encoded)}
}

// Originals returns the contents of [OriginalsGroup], by topic.
func (c *Cluster) Originals(ctx context.Context) (map[string]Original, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, requestTimeout, messages.ErrTimedOut)
	defer cancel()
	found, err := kadm.NewClient(c.client).FetchOffsets(ctx, OriginalsGroup)
	if fetch.IsUnknownGroup(err) {
		err = nil
	}
	originals := map[string]Original{}
	found.Each(func(o kadm.OffsetResponse) {
		var original Original
		if json.Unmarshal([]byte(o.Metadata), &original) == nil {
			originals[o.Topic] = original
		}
	})
	return originals, cmp.Or(err, found.Error())
}

// DeleteOriginals removes [OriginalsGroup], which requires DELETE on it.
func (c *Cluster) DeleteOriginals(ctx context.Context) error {
	req := kmsg.NewPtrDeleteGroupsRequest()
	req.Groups = []string{OriginalsGroup}
	resp, err := request[*kmsg.DeleteGroupsResponse](ctx, c.client, req)
	if err != nil {
		return err
	}
	for _, g := range resp.Groups {
		err = cmp.Or(err, codeError("DeleteGroups of "+g.Group, g.ErrorCode, nil))
	}
	return err
}

// AbortTransactions writes an ABORT marker for each copied transaction that is open in a partition. It returns
// their number. leader must be the partition's leader.
func (c *Cluster) AbortTransactions(ctx context.Context, leader Replica) (int, error) {
	describe := kmsg.NewPtrDescribeProducersRequest()
	describe.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: leader.Topic, Partitions: []int32{leader.Partition}}}
	described, err := request[*kmsg.DescribeProducersResponse](ctx, c.broker(leader.Broker), describe)
	if err != nil {
		return 0, err
	}
	if len(described.Topics) != 1 || len(described.Topics[0].Partitions) != 1 {
		return 0, fmt.Errorf("DescribeProducers: %w", errNotInResponse)
	}
	p, abort := described.Topics[0].Partitions[0], kmsg.NewPtrWriteTxnMarkersRequest()
	for _, producer := range p.ActiveProducers {
		if producer.CurrentTxnStartOffset >= 0 && producer.ProducerID >= messages.RemappedProducerBit {
			abort.Markers = append(abort.Markers, kmsg.WriteTxnMarkersRequestMarker{
				ProducerID: producer.ProducerID, ProducerEpoch: int16(producer.ProducerEpoch), CoordinatorEpoch: max(0, producer.CoordinatorEpoch),
				Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: leader.Topic, Partitions: []int32{leader.Partition}}},
			})
		}
	}
	if len(abort.Markers) == 0 {
		return 0, codeError("DescribeProducers of "+leader.TopicPartition.String(), p.ErrorCode, p.ErrorMessage)
	}
	written, err := request[*kmsg.WriteTxnMarkersResponse](ctx, c.broker(leader.Broker), abort)
	if err != nil {
		return 0, err
	}
	for _, marker := range written.Markers {
		for _, t := range marker.Topics {
			for _, result := range t.Partitions {
				err = cmp.Or(err, codeError("WriteTxnMarkers to "+leader.TopicPartition.String(), result.ErrorCode, nil))
			}
		}
	}
	return len(abort.Markers), err
}
