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

// Original is what Kagami stores on the target about a locked topic, so that the topic can be unlocked if Kagami is
// lost.
type Original struct {
	// Guest and Mirror identify the feed, of which a cluster can have several.
	Guest  int32  `json:"guest"`
	Mirror string `json:"mirror"`
	// Configs has the values that the lock has replaced. It lacks the keys for which the default applies.
	Configs map[string]string `json:"configs"`
	// Retention has the values that end [messages.RetentionHold], in the same way. It is nil if the topic has had none.
	Retention map[string]string `json:"retention,omitzero"`
	// Unchanged means that an adoption has only locked the topic, which still has its earlier records and group
	// offsets.
	Unchanged bool `json:"unchanged,omitempty"`
	// CompleteAt is the Unix time in milliseconds before which the topic has everything that the source committed,
	// together with the groups' offsets. It is 0 until the first complete sync cycle.
	CompleteAt int64 `json:"completeAtMs"`
}

// Unlock returns the changes that remove the lock from a topic with the given config overrides. A nil value deletes
// one.
func (o Original) Unlock(configs map[string]string) map[string]*string {
	changes := map[string]*string{}
	for key := range messages.TargetLock() {
		changes[key] = nil
		if value, set := o.Configs[key]; set {
			changes[key] = &value
		}
	}
	if o.Retention == nil || !messages.HasRetentionHold(configs) {
		return changes
	}
	for key := range messages.RetentionOf(configs) {
		changes[key] = nil
	}
	for key, value := range messages.RetentionOf(o.Retention) {
		changes[key] = &value
	}
	return changes
}

// Offset returns the commit of [messages.OriginalsGroup] whose metadata stores o. It has no valid offset, so lag
// monitors ignore it.
func (o Original) Offset(topic string, id messages.TopicID) GroupOffset {
	encoded, _ := json.Marshal(o) // it has only plain fields
	return GroupOffset{
		TopicPartition: messages.TopicPartition{Topic: topic},
		TopicID:        id,
		Offset:         messages.NoOffset,
		Metadata:       string(encoded),
	}
}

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
