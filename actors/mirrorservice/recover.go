package mirrorservice

import (
	"context"
	"fmt"
	"time"

	"kagami/fsm"
	"kagami/messages"
)

// recoverTimeout bounds the wait for the partitions' leaders.
const recoverTimeout = 10 * time.Second

// Recover returns the FAILED partitions of topics to their previous state, each on the node that
// leads it. It returns one item per topic, in order. An item has an error if the topic has no
// FAILED partition, or if one of its leaders does not respond, even if the other leaders recovered
// their partitions.
func (n *Node) Recover(ctx context.Context, r messages.RecoverMirrorTopics) []messages.Item {
	ctx, cancel := context.WithTimeoutCause(ctx, recoverTimeout, messages.ErrTimedOut)
	defer cancel()
	counts, failures := runOnLeaders(ctx, n, recoverMirror, n.config.Store.Image(), r.Topics, r)
	items := make([]messages.Item, len(r.Topics))
	for i, topic := range r.Topics {
		recovered := 0
		for _, byTopic := range counts {
			recovered += byTopic[topic]
		}
		items[i] = messages.Item{Name: topic, Err: failures[topic]}
		if items[i].Err == nil && recovered == 0 {
			items[i].Err = fmt.Errorf("%w: no partition of topic %s is FAILED", messages.ErrInvalidMirrorStates, topic)
		}
	}
	return items
}

// recoverLocalPartitions recovers the partitions that this node leads and counts them by topic.
func (n *Node) recoverLocalPartitions(ctx context.Context, r messages.RecoverMirrorTopics) (map[string]int, error) {
	counts := map[string]int{}
	for _, topic := range r.Topics {
		var err error
		if counts[topic], err = n.Partitions.Recover(ctx, fsm.Recover{By: r.By, Force: r.Force}, r.Mirror,
			topic); err != nil {
			return nil, err
		}
	}
	return counts, nil
}
