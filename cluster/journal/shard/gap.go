package shard

import (
	"context"
	"fmt"
	"math"

	"kagami/cluster/journal"
)

// findCoverage determines in the background which topics cannot have operations in a shard's gap:
// those created after the current end of the metadata log.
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

// setCoverage stores the result of findCoverage, unless another gap has occurred since.
func (s *Shard) setCoverage(gap, from int64) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	if s.gaps.Load() == gap {
		s.covered.Store(min(s.covered.Load(), from)) // a mark may already have set a lower offset
	}
}

// applyMark uses a delivered mark to narrow down the topics that the last gap can affect.
func (s *Shard) applyMark(m journal.Mark) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	s.covered.Store(m.Cover(s.covered.Load(), s.gapEnd))
}

// markOf builds the mark to publish before a trim. ok is false if this node cannot vouch for one.
// Call it before TrimView.Sole, so that the view includes every topic older than the mark.
func (set *Set) markOf(s *Shard) (m journal.Mark, ok bool) {
	m.Sequence = s.applied.Load() // read before the image, which then includes the topics of all applied entries
	covered := s.covered.Load()
	image, ok := set.host.ImageOffset()
	if !ok || covered == math.MaxInt64 || s.id == journal.MetadataShard {
		return m, false
	}
	m.Below = max(image+1, covered)
	return m, true
}

// publishMark publishes a mark and waits for its acknowledgement.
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

// skip moves past a gap that ends at sequence, after the Applier has durably recorded it.
func (s *Shard) skip(ctx context.Context, sequence uint64) error {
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
	// Any undelivered proposal may have been applied within the gap. A resent copy would report
	// the wrong result, so fail them all.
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
