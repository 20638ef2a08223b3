package mirror

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kagami/fetch"
	"kagami/messages"
)

// Rounds is what a mirror's coordinator has observed of the source, and how much of it has been
// copied. A round reads the source's topics, leaders and ISRs, and then their end offsets. See
// docs/design/protection.md. A Rounds is immutable, and its times are from this node's clock.
type Rounds struct {
	// Newest is when the newest round that the source answered began. It is zero if there is none.
	Newest time.Time
	// Err says why the latest round got no answer from the source. UnreachableSince is when the source
	// last answered, or the first failure if it never did. Both are zero while the source answers.
	Err              error
	UnreachableSince time.Time
	// Unconfirmed means that only one of the source's brokers answered the newest round. Its
	// metadata may be stale, so the round has no end offsets and covers nothing.
	Unconfirmed bool
	// Topics has all topics of the newest round: the source's whole list if the mirror has include
	// patterns, and otherwise the mirror's topics. It is kept while the source is unreachable.
	Topics map[string]fetch.SourceTopic
	// Partitions has the partitions of the mirror's active and paused topics, and the selected
	// partitions that have appeared on the source and do not exist here yet.
	Partitions map[messages.TopicPartition]Coverage
	// Recent has the confirmed rounds of the last historyAge, oldest first. It has all of the last
	// historyDense, and earlier ones at intervals of at least historySpacing.
	Recent []Round

	replaced chan struct{} // closed when a newer Rounds is published
}

// Round holds the end offsets that one round read.
type Round struct {
	Began time.Time // before the round's first request; a whole number of milliseconds
	// Ends has the high watermarks of the mirror's topics by partition, or messages.NoOffset where the
	// round could not read one. It includes stopped topics, and partitions that do not exist here yet.
	Ends map[string][]int64
}

// Coverage says how far the copy of one partition has followed the rounds.
type Coverage struct {
	// Round is the start of the newest round whose end offset the copy has reached. It is zero if
	// the copy has reached none of this coordinator's rounds. A partition that has appeared on the source
	// begins with the last round that lacked it.
	Round time.Time
	// FirstCopy means that the partition's leader reports that it has never caught up with the source.
	// It is false for a partition that has appeared on the source, because that has no backlog.
	FirstCopy bool
	// ISRShortfall is nil unless the source's ISR is below min.insync.replicas.
	ISRShortfall *fetch.ISRShortfall

	appeared bool // a round of this coordinator lacked the partition
}

// Limits of Rounds.Recent.
const (
	historyDense   = 16
	historySpacing = 10 * time.Second
	historyAge     = 6 * time.Minute
)

// withRound returns a copy of history that ends with r.
func withRound(history []Round, r Round) []Round {
	history = slices.DeleteFunc(append(slices.Clone(history), r), func(old Round) bool { return r.Began.Sub(old.Began) > historyAge })
	if i := len(history) - historyDense - 1; i > 0 && history[i].Began.Sub(history[i-1].Began) < historySpacing {
		history = slices.Delete(history, i, i+1)
	}
	return history
}

// Rounds returns the latest observations of a mirror's source. It returns nil if this node does not
// coordinate the mirror, or has not finished a round since it became the coordinator.
func (ms *Manager) Rounds(mirror string) *Rounds {
	if h := ms.findHandle(mirror); h != nil && ms.config.Host.Coordinates(mirror) {
		return h.rounds.latest()
	}
	return nil
}

// AwaitRounds starts a round without waiting for the interval. It then waits until done returns true,
// which it calls for the current and each later result. The error is ctx's cause, or
// [messages.ErrNotLeader] if this node does not coordinate the mirror.
func (ms *Manager) AwaitRounds(ctx context.Context, mirror string, done func(*Rounds) bool) (*Rounds, error) {
	h := ms.findHandle(mirror)
	if h == nil || !ms.config.Host.Coordinates(mirror) {
		return nil, fmt.Errorf("coordinator of mirror %s: %w", mirror, messages.ErrNotLeader)
	}
	h.rounds.hurry()
	for {
		r := h.rounds.published.Load()
		if !r.isEmpty() && done(r) {
			return r, nil
		}
		select {
		case <-r.replaced:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (r *Rounds) isEmpty() bool { return r.Newest.IsZero() && r.Err == nil }

// CoverRequest tells a node what the newest round found about the partitions that it leads.
type CoverRequest struct {
	Mirror     string
	SentAt     int64 // the coordinator's Unix time in milliseconds, to correct for a clock that is ahead
	Partitions []ObservedPartition
}

// ObservedPartition is what a round found about one source partition.
type ObservedPartition struct {
	messages.TopicPartition
	fetch.RoundEnd
	Leader       messages.NodeID     // on the source, or messages.NoNode
	ISRShortfall *fetch.ISRShortfall `json:",omitempty"`
}

// CoverResponse has one entry for each partition of a [CoverRequest], in the same order. An entry is
// nil if the node does not run the partition.
type CoverResponse []*CoveredPartition

// CoveredPartition is a leader's account of its copy.
type CoveredPartition struct {
	Round     int64 // the newest round that the copy has reached, or 0
	SeenAt    int64 // when the source last responded to a fetch, in Unix milliseconds, or 0
	FirstCopy bool  `json:",omitempty"`
}
