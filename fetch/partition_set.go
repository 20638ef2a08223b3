package fetch

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"kagami/messages"
)

// partitionSet holds the partitions that are assigned to a worker, and wakes the fetch loop when they change. It is
// safe for concurrent use.
type partitionSet struct {
	budget *Budget // takes back the memory of a removed partition's queued responses
	wake   wakeup

	mu      sync.Mutex
	members map[messages.TopicPartition]*partition // an evicted partition stays here until its owner removes it
	changed bool                                   // a partition was added or removed since the last takeChanges
	removed []messages.TopicPartition              // the partitions removed since the last takeChanges
	closed  bool
}

func newPartitionSet(budget *Budget, wake wakeup) *partitionSet {
	return &partitionSet{budget: budget, wake: wake, members: make(map[messages.TopicPartition]*partition)}
}

// get returns nil if tp is not in the set.
func (s *partitionSet) get(tp messages.TopicPartition) *partition {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.members[tp]
}

// len returns the number of partitions that have not been removed or evicted.
func (s *partitionSet) len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for _, p := range s.members {
		if !p.isRemoved() {
			n++
		}
	}
	return n
}

// add puts p into the set. The caller must first remove an earlier assignment of the same partition.
func (s *partitionSet) add(p *partition) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return fmt.Errorf("add %s: %w", p.tp, ErrClosed)
	}
	s.members[p.tp] = p
	s.changed = true
	s.wake.signal()
	return nil
}

// remove takes a partition out of the set, and waits until its current response has been processed or ctx ends.
func (s *partitionSet) remove(ctx context.Context, tp messages.TopicPartition) error {
	p := s.get(tp)
	if p == nil {
		return nil
	}
	running := p.remove(s.budget)
	if running != nil {
		select {
		case <-running:
		case <-ctx.Done():
			return fmt.Errorf("remove %s: %w", tp, context.Cause(ctx))
		}
	}
	s.mu.Lock()
	if s.members[tp] == p {
		delete(s.members, tp)
		s.changed = true
		s.removed = append(s.removed, tp)
	}
	s.mu.Unlock()
	s.wake.signal()
	return nil
}

// evict removes a partition that the worker cannot continue to fetch, and sends the event
// e, which gives the reason, to the partition's Notify function.
func (s *partitionSet) evict(p *partition, e Event) {
	p.remove(s.budget)
	s.mu.Lock()
	s.changed = true
	s.removed = append(s.removed, p.tp)
	s.mu.Unlock()
	p.notify(e)
	s.wake.signal()
}

// takeChanges brings order up to date, reusing its memory: it drops the partitions that have left the set and appends
// the new ones. It also returns the partitions that were removed since the previous call, even if they are back.
func (s *partitionSet) takeChanges(
	order []*partition,
) (updated []*partition, removed []messages.TopicPartition, changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.changed {
		return order, nil, false
	}
	removed = s.removed
	s.changed = false
	s.removed = nil
	updated = order[:0]
	seen := make(map[*partition]bool, len(s.members))
	for _, p := range order {
		if s.members[p.tp] == p && !p.isRemoved() {
			updated = append(updated, p)
			seen[p] = true
		}
	}
	for _, p := range s.members {
		if !seen[p] && !p.isRemoved() {
			updated = append(updated, p)
		}
	}
	return updated, removed, true
}

// close stops all partitions and makes add fail from now on. It reports whether the set was still open.
func (s *partitionSet) close() (first bool) {
	s.mu.Lock()
	first = !s.closed
	s.closed = true
	all := maps.Clone(s.members) // a concurrent remove changes the map
	s.mu.Unlock()
	if first {
		for _, p := range all {
			p.remove(s.budget)
		}
	}
	return first
}
