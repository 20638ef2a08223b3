package node

import (
	"context"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/messages"
)

// After a crash, leader epochs are bumped in controller commands of at most epochBumpsPerCommand
// partitions. Startup fails if that takes longer than epochBumpTimeout.
const (
	epochBumpsPerCommand = 5000
	epochBumpTimeout     = 2 * time.Minute
)

// bumpEpochsAfterCrash bumps the leader epoch of every writable partition whose log was not closed
// cleanly. It must run before clients can produce.
//
// A power failure may have lost records that a destination cluster has already copied. Without a
// new epoch, different records would get the same offsets and epoch, and the destination could not
// detect the divergence. (Kafka bumps the epoch whenever a leader starts.) Partitions that are
// being mirrored into this cluster need no bump, because they fetch the lost records again.
func (n *Node) bumpEpochsAfterCrash(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, epochBumpTimeout, messages.ErrTimedOut)
	defer cancel()
	var bumps []messages.EpochBump
	n.replicas.Range(func(r *replica.Replica) bool {
		tp, s := r.TopicPartition(), r.State()
		if r.Leads() && s.Mode == messages.ModeWritable && !messages.IsInternalTopic(tp.Topic) && n.manager.Recovered(tp) {
			bumps = append(bumps, messages.EpochBump{TopicID: r.Key().TopicID, Partition: tp.Partition, MinLeaderEpoch: messages.NoEpoch})
		}
		return true
	})
	if len(bumps) == 0 {
		return nil
	}
	started := n.clock.Now()
	for at := 0; at < len(bumps); at += epochBumpsPerCommand {
		out := n.controller.Submit(ctx, n.requester("crash"), messages.BumpLeaderEpochs{Bumps: bumps[at:min(at+epochBumpsPerCommand, len(bumps))]})
		if out.Err != nil {
			return out.Err
		}
		for _, item := range out.Items {
			if item.Err != nil { // the topic was deleted, or the epoch is at its maximum
				n.log.Warn("could not bump the leader epoch after an unclean shutdown", zap.String(messages.FieldTopic, item.Name),
					zap.Int32(messages.FieldPartition, item.Partition), zap.Error(item.Err))
			}
		}
	}
	if err := n.replicas.WaitApplied(ctx, n.store.Image().Offset()); err != nil {
		return err
	}
	n.log.Info("bumped leader epochs after an unclean shutdown", zap.Int("partitions", len(bumps)), zap.Duration("duration", n.clock.Now().Sub(started)))
	return nil
}
