package shard

import (
	"context"
	"fmt"
	"math"

	"kagami/cluster/journal"
)

// findCoverage finds out which topics are younger than a hole in the shard: those that
// the metadata log doesn't have yet.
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

// setCoverage says from which metadata offset on topics are young, unless another hole came.
func (s *Shard) setCoverage(gap, from int64) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	if s.gaps.Load() == gap {
		s.covered.Store(min(s.covered.Load(), from)) // a mark may have said more
	}
}

// applyMark takes what the stream says of a hole that this node has met.
func (s *Shard) applyMark(m journal.Mark) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	s.covered.Store(m.Cover(s.covered.Load(), s.gapEnd))
}

// markOf is what this node can say of a shard before it trims it; ok is false if that is
// nothing. It is asked for before the view of the cluster that the trim goes by: that one
// knows all older topics.
func (set *Set) markOf(s *Shard) (m journal.Mark, ok bool) {
	m.Sequence = s.applied.Load() // before the image: that one knows the topics of what is applied
	covered := s.covered.Load()
	image, ok := set.host.ImageOffset()
	if !ok || covered == math.MaxInt64 || s.id == journal.MetadataShard {
		return m, false
	}
	m.Below = max(image+1, covered)
	return m, true
}

// publishMark puts a mark into the stream and waits until it is there.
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

// skip goes on behind sequence: what was in between is gone, and every replica of
// the shard on this node has to copy. That is durable before anything goes on.
func (s *Shard) skip(ctx context.Context, sequence uint64) error {
	s.gaps.Add(1)
	s.recordMu.Lock()
	s.gapEnd = sequence
	s.covered.Store(math.MaxInt64)
	s.recordMu.Unlock()
	record := journal.AfterHole(sequence)
	repair, err := s.applier.Skip(record)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.proposer.Passed(sequence)
	// Of what hasn't come back nobody knows whether it was in the hole: a second
	// landing would be told the verdict of the second.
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
