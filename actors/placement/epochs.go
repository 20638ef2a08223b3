package placement

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// After a crash, leader epochs are bumped in controller commands of at most epochBumpsPerCommand
// partitions. Startup fails if that takes longer than epochBumpTimeout.
const (
	epochBumpsPerCommand = 5000
	epochBumpTimeout     = 2 * time.Minute
)

// Restart starts new leader epochs after a crash. All fields are required.
type Restart struct {
	Node     messages.NodeID
	Replicas *replica.Replicas
	// Recovered reports whether a partition's log was not closed cleanly.
	Recovered  func(messages.TopicPartition) bool
	Image      func() *metadata.Image
	Controller Controller
	Clock      clock.Clock
	Log        *zap.Logger
}

// BumpEpochs bumps the leader epoch of every writable partition whose log was not closed
// cleanly. It must run before clients can produce.
//
// A power failure may have lost records that a destination cluster has already copied. Without a
// new epoch, different records would get the same offsets and epoch, and the destination could not
// detect the divergence. (Kafka bumps the epoch whenever a leader starts.) That includes the two
// internal topics from which a destination computes its consistent point. Partitions that are being
// mirrored into this cluster need no bump, because they fetch the lost records again.
func (c Restart) BumpEpochs(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, epochBumpTimeout, messages.ErrTimedOut)
	defer cancel()
	var bumps []messages.EpochBump
	c.Replicas.Range(func(r *replica.Replica) bool {
		tp := r.TopicPartition()
		s := r.State()
		mayBeCopied := !messages.IsInternalTopic(tp.Topic) || tp.Topic == messages.TransactionStateTopic ||
			tp.Topic == messages.ConsumerOffsetsTopic
		takesWrites := r.Leads() && s.Mode == messages.ModeWritable
		if takesWrites && mayBeCopied && c.Recovered(tp) {
			bumps = append(bumps, messages.EpochBump{
				TopicID:        r.Key().TopicID,
				Partition:      tp.Partition,
				MinLeaderEpoch: messages.NoEpoch,
			})
		}
		return true
	})
	if len(bumps) == 0 {
		return nil
	}
	started := c.Clock.Now()
	for chunk := range slices.Chunk(bumps, epochBumpsPerCommand) {
		out := c.Controller.Submit(ctx, messages.NodeRequester(c.Node, "crash"),
			messages.BumpLeaderEpochs{Bumps: chunk})
		if out.Err != nil {
			return out.Err
		}
		for _, item := range out.Items {
			if item.Err != nil { // the topic was deleted, or the epoch is at its maximum
				c.Log.Warn("could not bump the leader epoch after an unclean shutdown",
					zap.String(messages.FieldTopic, item.Name),
					zap.Int32(messages.FieldPartition, item.Partition), zap.Error(item.Err))
			}
		}
	}
	if err := c.Replicas.WaitApplied(ctx, c.Image().Offset()); err != nil {
		return err
	}
	c.Log.Info("bumped leader epochs after an unclean shutdown", zap.Int("partitions", len(bumps)),
		zap.Duration("duration", c.Clock.Now().Sub(started)))
	return nil
}
