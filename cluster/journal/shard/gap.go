package shard

import (
	"context"
	"fmt"
	"math"

	"kagami/cluster/journal"
)

// findCoverage runs after this node has missed trimmed messages. In the background, it sets
// Shard.Covered to the current end of the metadata log. Topics created from that offset on are too
// new to have had operations in the missed messages.
func (set *Set) findCoverage(ctx context.Context, s *Shard) {
	meta := set.shards[journal.MetadataShard]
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

// setCoverage stores the metadata offset that findCoverage found, unless the shard has skipped
// more messages since gapCount was read.
func (s *Shard) setCoverage(gapCount, metadataOffset int64) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	if s.gaps.Load() == gapCount {
		// Keep a lower offset from applyMark, which shows more topics to be unaffected.
		s.covered.Store(min(s.covered.Load(), metadataOffset))
	}
}

// applyMark updates Shard.Covered from a journal.Mark, which says which topics are too new to have
// had operations in the trimmed messages.
func (s *Shard) applyMark(m journal.Mark) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	s.covered.Store(m.Cover(s.covered.Load(), s.gapEnd))
}

// buildMark builds the journal.Mark to publish before a trim. The mark tells readers which topics
// are too new to be affected by the trim. ok is false for the metadata shard, and while this node
// cannot tell which topics have operations in the shard. Call buildMark before TrimView.Sole, so
// that Sole checks every topic that the trim may affect.
func (set *Set) buildMark(s *Shard) (m journal.Mark, ok bool) {
	m.Sequence = s.applied.Load() // read first, so that the metadata image includes the topic of every entry up to this sequence
	covered := s.covered.Load()
	image, ok := set.host.ImageOffset()
	if !ok || covered == math.MaxInt64 || s.id == journal.MetadataShard {
		return m, false
	}
	m.Below = max(image+1, covered)
	return m, true
}

// publishMark publishes the journal.Mark that must precede a trim, and waits until the stream has
// stored it.
func (s *Shard) publishMark(ctx context.Context, m journal.Mark) error {
	stored := make(chan error, 1)
	message := m.Message(s.set.author)
	s.stream.Publish("", message.AppendTo(nil), func(_ uint64, err error) { stored <- err })
	select {
	case err := <-stored:
		if err != nil {
			return fmt.Errorf("mark journal shard %d before a trim: %w", s.id, err)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("mark journal shard %d before a trim: %w", s.id, context.Cause(ctx))
	}
}

// skipGap moves the shard past messages that were trimmed before this node read them, up to the
// given sequence. The Applier first records durably that its replicas are out of sync.
func (s *Shard) skipGap(ctx context.Context, sequence uint64) error {
	s.gaps.Add(1)
	s.recordMu.Lock()
	s.gapEnd = sequence
	s.covered.Store(math.MaxInt64)
	s.recordMu.Unlock()
	record := journal.AfterGap(sequence)
	repair, err := s.applier.Skip(record)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.proposer.Skipped(sequence)
	// Any pending proposal may have been among the skipped messages. Resending it could report a
	// refusal for an operation that was applied, so fail all pending proposals.
	s.failAllLocked(ErrUnknownOutcome)
	s.mu.Unlock()
	s.recordMu.Lock()
	s.checkpointed = record
	s.recordMu.Unlock()
	s.advance(record)
	repair()
	s.set.findCoverage(ctx, s)
	return nil
}
