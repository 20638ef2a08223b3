package mirror

import (
	"fmt"
	"time"

	"kagami/actors"
	"kagami/fetch"
	"kagami/messages"
)

// SourceView is what this node knows of a mirror's source. It never changes.
type SourceView struct {
	ClusterID string
	At        time.Time // of the last good refresh
	Topics    map[string]fetch.SourceTopic
	Brokers   []fetch.Broker
	// Conflicts are the source topics that discovery skipped because a local topic has
	// the same name. Only the mirror's coordinator knows them.
	Conflicts []string
}

// address of a source broker, "" if it isn't known.
func (v *SourceView) address(id messages.NodeID) (host string, port int32) {
	if v != nil {
		for _, b := range v.Brokers {
			if b.ID == id {
				return b.Host, b.Port
			}
		}
	}
	return "", 0
}

// Leader is the source leader of a partition; ok is false if it isn't known.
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

// leaderless is errLeaderUnknown with what the source says of the partition.
func (v *SourceView) leaderless(tp messages.TopicPartition) error {
	var why error
	if v != nil {
		t := v.Topics[tp.Topic]
		if why = t.Err; why == nil && int(tp.Partition) < len(t.Partitions) {
			why = t.Partitions[tp.Partition].Err
		}
	}
	if why == nil {
		return fmt.Errorf("%w: %s", actors.ErrLeaderUnknown, tp)
	}
	return fmt.Errorf("%w: %s: %w", actors.ErrLeaderUnknown, tp, why)
}
