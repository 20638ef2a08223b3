package shard

import (
	"context"
	"errors"
	"sync"
	"time"

	"kagami/cluster/journal"
	"kagami/messages"
)

// Status is a shard as operators see it from one node.
type Status struct {
	Name string // of the shard: meta, or its number
	journal.StreamState
	Err      error  // why the stream's own numbers aren't known
	Applied  uint64 // by this node
	Stable   uint64 // first sequence that this node still needs after a crash
	Isolated bool   // the shard's order doesn't reach this node: it leads nothing there
}

// statusTimeout bounds how long a stream without a leader is asked.
const statusTimeout = 2 * time.Second

// States asks every shard's stream for its numbers, the metadata log's first. A
// shard that doesn't answer has Err set.
func (set *Set) States(ctx context.Context) []Status {
	ctx, cancel := context.WithTimeoutCause(ctx, statusTimeout, errors.New("no leader of the stream answers"))
	defer cancel()
	out := make([]Status, 0, len(set.shards))
	for id := journal.MetadataShard; id < set.opts.Shards; id++ {
		s := set.shards[id]
		s.recordMu.Lock()
		needs := s.checkpointed.Needs()
		s.recordMu.Unlock()
		out = append(out, Status{Name: journal.ShardName(id), Applied: s.applied.Load(), Stable: needs, Isolated: s.Isolated()})
	}
	var requests sync.WaitGroup
	for i := range out {
		requests.Go(func() { out[i].StreamState, out[i].Err = set.shards[journal.MetadataShard+int32(i)].stream.State(ctx) })
	}
	requests.Wait()
	return out
}

// Silence is how long no message of a node came through a shard; since the start of
// this node, if there was none.
func (set *Set) Silence(shard int32, node messages.NodeID) time.Duration {
	s := set.shards[shard]
	s.mu.Lock()
	at, ok := s.lastSeen[node]
	s.mu.Unlock()
	if !ok {
		at = s.startedAt.Load()
	}
	return set.clock.Now().Sub(time.Unix(0, at))
}

// Shards returns this node's progress in every shard, ordered by ID, for its membership heartbeat.
func (set *Set) Shards() []journal.ShardProgress {
	out := make([]journal.ShardProgress, 0, len(set.shards))
	for id := journal.MetadataShard; id < set.opts.Shards; id++ {
		_, checkpointed := set.shards[id].Records()
		out = append(out, journal.ShardProgress{Shard: id, Applied: set.shards[id].Applied(), Checkpointed: checkpointed.Needs()})
	}
	return out
}

// Stats holds a shard's diagnostic counters on this node.
type Stats struct {
	QueuedEntries    int   // proposed but not yet published
	InFlightMessages int   // published but not yet delivered
	InFlightBytes    int   // published but not yet acknowledged
	Gaps             int64 // gaps skipped since the process started
}

// Stats returns the current counters.
func (s *Shard) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := Stats{Gaps: s.gaps.Load()}
	out.QueuedEntries, _ = s.proposer.Len()
	out.InFlightMessages, out.InFlightBytes = s.proposer.InFlight()
	return out
}
