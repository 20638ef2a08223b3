package shard

import (
	"context"
	"fmt"
	"math"

	"kagami/cluster/journal"
	"kagami/messages"
)

// findCoverage determines which topics are unaffected after this node has missed trimmed messages.
// In the background, it reads the current end of the metadata log and stores it as Shard.Covered.
// Topics created from that offset on are too new to have had operations in the missed messages.
func (set *Set) findCoverage(ctx context.Context, s *Shard) {
	meta := set.Shard(journal.MetadataShard)
	if s == meta {
		return
	}
	gap := s.gaps.Load()
	set.running.Go(func() {
		for ctx.Err() == nil && s.gaps.Load() == gap {
			err := meta.CatchUp(ctx)
			if end, ok := set.host.MetadataEnd(); err == nil && ok {
				s.setCoverage(gap, end)
				return
			}
			_ = set.clock.Sleep(ctx, set.opts.FollowRetry)
		}
	})
}

// setCoverage records that this node has missed no operation of the topics created at or after
// metadataOffset. gapCount is the value of s.gaps from before that offset was read. If the node has
// missed more messages since, the offset is outdated and is ignored.
func (s *Shard) setCoverage(gapCount, metadataOffset int64) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	if s.gaps.Load() == gapCount {
		// Never raise the stored offset. A lower one, learned from a trim announcement in the
		// stream, is also correct and shows that more topics have missed no operations.
		s.covered.Store(min(s.covered.Load(), metadataOffset))
	}
}

// applyMark handles a delivered journal.Mark, the message that says which topics are too new to
// have had operations in trimmed messages. It lowers Shard.Covered, the metadata offset from which
// on topics are unaffected by messages that this node missed.
func (s *Shard) applyMark(m journal.Mark) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	s.covered.Store(m.Cover(s.covered.Load(), s.gapEnd))
	s.usage.carried.Store(m.CarriedBytes)
}

// buildMark builds the message that is published before a trim to tell readers which topics are too
// new to be affected by the trim. ok is false for the metadata shard, and while this node cannot
// tell which topics have operations in the shard. Call buildMark before checking whether a dead
// node has the only copy of some records (TrimView.SoleCopies), so that the check includes every
// topic that the trim may affect.
func (set *Set) buildMark(s *Shard) (m journal.Mark, ok bool) {
	// Read the sequence before the metadata offset. The metadata then includes every topic that has
	// an entry up to this sequence.
	m.Sequence = s.applied.Load()
	covered := s.covered.Load()
	image, ok := set.host.ImageOffset()
	if !ok || covered == math.MaxInt64 || s.id == journal.MetadataShard {
		return m, false
	}
	m.Below, m.Splits = max(image+1, covered), s.splits()
	return m, true
}

// publish publishes a message that prepares a trim, and waits until the stream has stored it.
func (s *Shard) publish(ctx context.Context, m journal.Message) error {
	stored := make(chan error, 1)
	s.stream.Publish("", m.AppendTo(nil), func(_ uint64, err error) { stored <- err })
	select {
	case err := <-stored:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// skipGap moves the shard past messages that were trimmed before this node read them. The Applier
// first applies the operations that were carried over, and records durably that its other replicas
// are out of sync.
func (s *Shard) skipGap(ctx context.Context, gap *journal.GapError) error {
	carried := &journal.Carried{}
	sequence := gap.First - 1
	if s.id != journal.MetadataShard {
		found, trimmed, err := s.readCarried(ctx)
		if err != nil {
			return err
		}
		carried = found
		sequence = max(sequence, trimmed)
	}
	// Skip only as far as a split. The rest of the gap does not concern the partitions that have moved.
	if split, ok := carried.NextSplit(s.set.Layout(), sequence); ok {
		if sequence = split.At - 1; sequence <= s.Applied() {
			return s.applySplits(ctx, split.At, []journal.Split{split})
		}
	}
	s.gaps.Add(1)
	s.recordMu.Lock()
	s.gapEnd = sequence
	s.covered.Store(math.MaxInt64)
	s.recordMu.Unlock()
	record := journal.AfterGap(sequence)
	record.SplitAt = s.splitAt
	err := s.applier.Skip(record, func(key messages.PartitionKey, applied int64) ([]journal.CarriedOperation, bool) {
		return carried.Between(key, max(gap.Next, journal.SequenceOf(applied+1)), sequence)
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.proposer.Skipped(sequence)
	// Any pending proposal may have been among the skipped messages. Resending it could report a
	// refusal for an operation that was applied, so fail all pending proposals. ErrNotLeader makes
	// their authors retry.
	s.failAllLocked(fmt.Errorf("%w: %w", messages.ErrNotLeader, ErrUnknownOutcome))
	s.mu.Unlock()
	s.recordMu.Lock()
	s.checkpointed = record
	s.recordMu.Unlock()
	s.advance(record)
	s.set.findCoverage(ctx, s)
	return nil
}
