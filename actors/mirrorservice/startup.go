package mirrorservice

import (
	"context"
	"fmt"
	"time"

	"kagami/actors/partition"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// statesPoll is how often WaitStates checks the partitions. It is short because a node with few
// partitions loads their states within milliseconds.
const statesPoll = 5 * time.Millisecond

// WaitStates waits until every mirror partition that this node leads has loaded its state and, if
// it is STOPPED, accepts writes. Call it before serving clients: a failed-over topic would
// otherwise appear read-only, which producers treat as fatal. If ctx ends, the error names a
// partition that is not ready.
func (n *Node) WaitStates(ctx context.Context) error {
	for {
		waiting := n.findUnreadyPartition(n.config.Store.Image())
		if waiting == nil {
			return nil
		}
		if err := n.config.Clock.Sleep(ctx, statesPoll); err != nil {
			return fmt.Errorf("wait for the state of %s: %w", waiting, err)
		}
	}
}

// findUnreadyPartition returns a mirror partition that this node leads and that has not loaded its
// state yet, or is STOPPED but still read-only. It returns nil if there is none.
func (n *Node) findUnreadyPartition(image *metadata.Image) *messages.TopicPartition {
	for _, t := range image.Topics() {
		if !partition.NeedsActors(image, t) {
			continue
		}
		for i := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			if t.Partitions[i].Leader == n.config.Node && !n.isPartitionReady(t, tp) {
				return &tp
			}
		}
	}
	return nil
}

func (n *Node) isPartitionReady(t *metadata.Topic, tp messages.TopicPartition) bool {
	r, err := n.config.Replicas.Get(tp)
	if err != nil {
		return true // without a log there is nothing to wait for; requests will report the error
	}
	h := n.Partitions.Get(tp)
	if h == nil {
		return false
	}
	state := h.Status().State
	open := state != messages.StateStopped || t.Desired != messages.DesiredStopped || !r.State().ReadOnly
	return state != messages.StateUnknown && open
}
