package mirror

import (
	"fmt"
	"maps"
	"time"

	"kagami/actors"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// SourceView is an immutable snapshot of the source cluster's metadata.
type SourceView struct {
	ClusterID string
	At        time.Time // when the metadata was read from the source
	Topics    map[string]fetch.SourceTopic
	Brokers   []fetch.Broker
	// LeftOut has the start offsets below which the source still has records. Only the coordinator knows them.
	LeftOut map[messages.TopicPartition]int64

	kind   protection.SourceKind // empty unless this node has been the coordinator
	checks *source.Checks        // nil unless this node was the mirror's coordinator during the refresh
	// failbackMirror is the source's mirror of this cluster. Only the coordinator of stopped topics looks for one.
	failbackMirror string
	// brokersAbsent is since when the coordinator has missed learned brokers in the source's list, or zero.
	brokersAbsent time.Time
}

// newSourceView adds the listing's metadata for those of the mirror's topics that were not described, such as
// paused ones. listing may be nil.
func newSourceView(
	described fetch.Cluster, at time.Time, mirrored []*metadata.Topic, listing *source.Listing,
) *SourceView {
	v := &SourceView{ClusterID: described.ID, At: at, Topics: described.Topics, Brokers: described.Brokers}
	if listing == nil {
		return v
	}
	v.Topics = maps.Collect(maps.All(described.Topics))
	for _, local := range mirrored {
		_, known := v.Topics[local.Name]
		if t, listed := listing.Topics[local.Name]; listed && !known && t.Err == nil {
			v.Topics[local.Name] = t
		}
	}
	return v
}

// checked returns nil if v is nil.
func (v *SourceView) checked() *source.Checks {
	if v == nil {
		return nil
	}
	return v.checks
}

// brokerAddress returns the address of a source broker, or an empty host if it is unknown.
func (v *SourceView) brokerAddress(id messages.NodeID) (host string, port int32) {
	if v != nil {
		for _, b := range v.Brokers {
			if b.ID == id {
				return b.Host, b.Port
			}
		}
	}
	return "", 0
}

// Leader returns a partition's leader and topic id on the source. ok is false if the leader is
// unknown or v is nil.
func (v *SourceView) Leader(tp messages.TopicPartition) (l fetch.Leader, id messages.TopicID, ok bool) {
	if v == nil {
		return fetch.Leader{}, id, false
	}
	t, found := v.Topics[tp.Topic]
	if !found || int(tp.Partition) >= len(t.Partitions) {
		return fetch.Leader{}, id, false
	}
	p := t.Partitions[tp.Partition]
	return p.Leader, t.ID, p.Err == nil && p.Leader.ID != messages.NoNode && p.Leader.Host != ""
}

// partitionError returns the error in the source's metadata for the partition or its topic, if any.
func (v *SourceView) partitionError(tp messages.TopicPartition) error {
	if v == nil {
		return nil
	}
	t := v.Topics[tp.Topic]
	if t.Err == nil && int(tp.Partition) < len(t.Partitions) {
		return t.Partitions[tp.Partition].Err
	}
	return t.Err
}

// noLeaderError returns ErrLeaderUnknown together with any error that the source reported for the
// partition.
func (v *SourceView) noLeaderError(tp messages.TopicPartition) error {
	why := v.partitionError(tp)
	if why == nil {
		return fmt.Errorf("%w: %s", actors.ErrLeaderUnknown, tp)
	}
	return fmt.Errorf("%w: %s: %w", actors.ErrLeaderUnknown, tp, why)
}
