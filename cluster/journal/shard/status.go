package shard

import (
	"context"
	"errors"
	"sync"
	"time"

	"kagami/cluster/journal"
	"kagami/messages"
)

// Status describes a shard, as seen from this node, for operators.
type Status struct {
	Name string // the shard number, or "meta"
	id   int32
	journal.StreamState
	Err     error  // set if StreamState could not be read
	Applied uint64 // last sequence applied on this node
	Stable  uint64 // first sequence that this node would have to reread after a crash
	// Isolated is true if this node has not recently read back one of the heartbeats that it writes
	// to the shard's stream. The node then leads none of the shard's partitions.
	Isolated bool
}

// statusTimeout limits how long States waits for a stream, which does not respond if it has no
// leader.
const statusTimeout = 2 * time.Second

// States returns the status of every shard, starting with the metadata shard.
func (set *Set) States(ctx context.Context) []Status {
	ctx, cancel := context.WithTimeoutCause(ctx, statusTimeout, errors.New("no response from the stream's leader"))
	defer cancel()
	var out []Status
	for s := range set.All() {
		_, checkpointed := s.Records()
		out = append(out, Status{
			Name:     journal.ShardName(s.id),
			id:       s.id,
			Applied:  s.applied.Load(),
			Stable:   checkpointed.Needs(),
			Isolated: s.Isolated(),
		})
	}
	var requests sync.WaitGroup
	for i := range out {
		requests.Go(func() { out[i].StreamState, out[i].Err = set.Shard(out[i].id).stream.State(ctx) })
	}
	requests.Wait()
	return out
}

// Silence returns the time since a journal shard last delivered a message from the given node. If
// there was no such message, it returns the time since the shard started.
func (set *Set) Silence(shard int32, node messages.NodeID) time.Duration {
	s := set.Shard(shard)
	s.mu.Lock()
	at, ok := s.lastSeen[node]
	s.mu.Unlock()
	if !ok {
		at = s.startedAt.Load()
	}
	return set.clock.Now().Sub(time.Unix(0, at))
}

// ConnectedFor returns the time since this node was last isolated from a shard. It is meaningless during an isolation.
func (set *Set) ConnectedFor(shard int32) time.Duration {
	return set.clock.Now().Sub(time.Unix(0, set.Shard(shard).connectedAt.Load()))
}

// Shards returns this node's progress in every shard, ordered by ID, for its membership heartbeat.
func (set *Set) Shards() (out []journal.ShardProgress) {
	for s := range set.All() {
		_, checkpointed := s.Records()
		out = append(out, journal.ShardProgress{Shard: s.id, Applied: s.Applied(), Checkpointed: checkpointed.Needs()})
	}
	return out
}

// Stats holds a shard's diagnostic counters on this node.
type Stats struct {
	QueuedEntries    int   // entries that were proposed but not yet published
	InFlightMessages int   // messages that were published but not yet read back from the stream
	InFlightBytes    int   // size of the published messages that the stream has not acknowledged
	Gaps             int64 // how often messages were trimmed before this process read them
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
