package kraft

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

// Originals returns the contents of [messages.OriginalsGroup], by topic.
func (c *Cluster) Originals(ctx context.Context) (map[string]Original, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, requestTimeout, messages.ErrTimedOut)
	defer cancel()
	found, err := kadm.NewClient(c.client).FetchOffsets(ctx, messages.OriginalsGroup)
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

// DeleteOriginals removes [messages.OriginalsGroup], which requires DELETE on it. It keeps the group if one of its
// topics is locked in view, because another feed or a later promotion needs it.
func (c *Cluster) DeleteOriginals(ctx context.Context, view *Snapshot) error {
	originals, err := c.Originals(ctx)
	if err != nil {
		return err
	}
	for name := range originals {
		if messages.IsWriteLock(view.Topics[name].Configs[messages.LockSize]) {
			return nil
		}
	}
	req := kmsg.NewPtrDeleteGroupsRequest()
	req.Groups = []string{messages.OriginalsGroup}
	resp, err := request[*kmsg.DeleteGroupsResponse](ctx, c.client, req)
	if err != nil {
		return err
	}
	for _, g := range resp.Groups {
		err = cmp.Or(err, codeError("DeleteGroups of "+g.Group, g.ErrorCode, nil))
	}
	return err
}

// AbortTransactions writes an ABORT marker for each transaction that is open in a partition, and returns their number.
// leader must be the partition's leader. If the topic is not locked, it skips the producer IDs that the target itself
// issues, because the target's own producers may be using them.
func (c *Cluster) AbortTransactions(ctx context.Context, leader Replica, locked bool) (int, error) {
	describe := kmsg.NewPtrDescribeProducersRequest()
	describe.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: leader.Topic, Partitions: []int32{leader.Partition}}}
	described, err := request[*kmsg.DescribeProducersResponse](ctx, c.broker(leader.Broker), describe)
	if err != nil {
		return 0, err
	}
	if len(described.Topics) != 1 || len(described.Topics[0].Partitions) != 1 {
		return 0, fmt.Errorf("DescribeProducers: %w", errNotInResponse)
	}
	p := described.Topics[0].Partitions[0]
	abort := kmsg.NewPtrWriteTxnMarkersRequest()
	for _, producer := range p.ActiveProducers {
		if producer.CurrentTxnStartOffset >= 0 && (locked || producer.ProducerID&messages.ProducerMaskBits != 0) {
			abort.Markers = append(abort.Markers, kmsg.WriteTxnMarkersRequestMarker{
				ProducerID: producer.ProducerID, ProducerEpoch: int16(producer.ProducerEpoch),
				CoordinatorEpoch: max(0, producer.CoordinatorEpoch),
				Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{
					Topic: leader.Topic, Partitions: []int32{leader.Partition},
				}},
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
				err = cmp.Or(err, codeError("WriteTxnMarkers to "+leader.TopicPartition.String(),
					result.ErrorCode, nil))
			}
		}
	}
	return len(abort.Markers), err
}
