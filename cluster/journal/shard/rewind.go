package shard

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"kagami/cluster/journal"
)

// verifyHistory checks that the stream still has the last message that this node received before it
// restarted. It returns once it has found that message or learned that it was trimmed. If the
// message is lost or different, it reports the stream as rewound and keeps retrying until ctx ends.
func (s *Shard) verifyHistory(ctx context.Context) {
	defer close(s.verified)
	if s.set.opts.Guard == nil {
		return
	}
	at := s.set.opts.Guard.LastDelivered(journal.ShardName(s.id))
	for at.Sequence > 0 {
		err := s.stream.Follow(ctx, at.Sequence, func(_ uint64, payload []byte) error {
			if err := s.compareMessage(journal.ShardRecord{Sequence: at.Sequence, Fingerprint: at.Fingerprint},
				payload); err != nil {
				return err
			}
			return errReplayDone
		})
		if gap := (*journal.GapError)(nil); ctx.Err() != nil || errors.Is(err, errReplayDone) || errors.As(err, &gap) {
			return
		}
		s.reportReadError(err)
		_ = s.set.clock.Sleep(ctx, s.set.opts.FollowRetry)
	}
}

// WaitVerified waits until every shard has verified that its stream has lost no message that this
// node received before restarting. If a message was lost, WaitVerified blocks until ctx ends, so
// that the node stays up and reports [Set.Rewound] to its peers.
func (set *Set) WaitVerified(ctx context.Context) error {
	for s := range set.All() {
		select {
		case <-s.verified:
		case <-ctx.Done():
			return fmt.Errorf("verify journal shard %d: %w", s.id, context.Cause(ctx))
		}
	}
	return nil
}

// compareMessage checks that payload, the stream's message at known.Sequence, is the message that
// this node applied. If it is not, the error wraps journal.ErrJournalRewound.
func (s *Shard) compareMessage(known journal.ShardRecord, payload []byte) error {
	if known.Compare(known.Sequence, known.Sequence, payload) == journal.StartRewound {
		return fmt.Errorf("%w: a different message is at sequence %d", journal.ErrJournalRewound, known.Sequence)
	}
	s.rewound.Store(false)
	return nil
}

func (s *Shard) reportReadError(err error) {
	if !errors.Is(err, journal.ErrJournalRewound) {
		s.log.Error("reading a journal shard failed; will retry", zap.Error(err))
		return
	}
	if !s.rewound.Swap(true) {
		s.log.Error(journal.RewoundMessage, zap.Error(err))
	}
}

// Rewound reports whether a stream has lost a message that this node has applied.
func (set *Set) Rewound() bool {
	for s := range set.All() {
		if s.rewound.Load() {
			return true
		}
	}
	return false
}

// checkRewoundNodes keeps this node from leading partitions while any node reports a rewound
// stream, that is, a stream that has lost delivered messages. If this node never received those
// messages, it cannot notice the loss itself and would reuse their offsets for new records.
func (set *Set) checkRewoundNodes() {
	if set.opts.RewoundNodes == nil {
		return
	}
	nodes := set.opts.RewoundNodes()
	if halt := len(nodes) > 0; set.halted.Swap(halt) != halt && halt {
		set.log.Error("some nodes have applied writes that the journal has lost, so this node leads no partitions; "+
			"keep all data directories and see docs/how-to/recover-a-cluster.md", zap.Any("nodes", nodes))
	}
}
