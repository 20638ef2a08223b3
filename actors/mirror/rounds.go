package mirror

import (
	"context"
	"sync/atomic"
	"time"

	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/internal/wakeup"
	"kagami/persistence/metadata"
)

// Rounds returns the latest observations of a mirror's source. It returns nil if this node does not
// coordinate the mirror, or has not finished a round since it became the coordinator or the address changed.
func (ms *Manager) Rounds(mirror string) *source.Rounds {
	if h := ms.findHandle(mirror); h != nil && ms.config.Host.Coordinates(mirror) {
		return h.rounds.latestOf(ms.config.Host.Image().Mirror(mirror))
	}
	return nil
}

// CoverRequest tells a node what the newest round found about the partitions that it leads.
type CoverRequest struct {
	Mirror     string
	SentAt     int64 // the coordinator's Unix time in milliseconds, to correct for a clock that is ahead
	Partitions []source.ObservedPartition
}

// CoverResponse has one entry for each partition of a [CoverRequest], in the same order. An entry is
// nil if the node does not run the partition.
type CoverResponse []*source.CoveredPartition

// roundState is the part of a mirror's rounds that outlives a connection to the source. It implements
// groupsync.Rounds.
type roundState struct {
	published atomic.Pointer[publishedRounds] // never nil
	listing   atomic.Pointer[source.Listing]  // nil unless this node is the coordinator and has listed the topics
	hurried   chan struct{}
}

type publishedRounds struct {
	source.Rounds
	address  string        // the bootstrap servers of the connection
	replaced chan struct{} // closed when newer rounds are published
}

func newRoundState() *roundState {
	s := &roundState{hurried: make(chan struct{}, 1)}
	s.published.Store(&publishedRounds{replaced: make(chan struct{})})
	return s
}

// Latest returns nil if there has been no round.
func (s *roundState) Latest() *source.Rounds {
	if r := s.published.Load(); !r.IsEmpty() {
		return &r.Rounds
	}
	return nil
}

// latestOf is like Latest, but ignores the rounds of an earlier address of m, which may be nil. After a reversal, they
// describe another cluster, whose outage would call for a failover.
func (s *roundState) latestOf(m *metadata.Mirror) *source.Rounds {
	if r := s.published.Load(); !r.IsEmpty() && hasAddress(m, r.address) {
		return &r.Rounds
	}
	return nil
}

func hasAddress(m *metadata.Mirror, address string) bool {
	return m != nil && m.Configs[config.BootstrapServers] == address
}

// Await starts the next round early, and reports whether the source has responded to a round that began after the given
// time.
func (s *roundState) Await(ctx context.Context, after time.Time) bool {
	s.hurry()
	for r := s.published.Load(); !r.Newest.After(after); {
		select {
		case <-r.replaced:
			if r = s.published.Load(); r.Err != nil {
				return false
			}
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (s *roundState) publish(r source.Rounds, address string) {
	close(s.published.Swap(&publishedRounds{Rounds: r, address: address, replaced: make(chan struct{})}).replaced)
}

// hurry makes the next round begin without waiting for the interval.
func (s *roundState) hurry() { wakeup.Send(s.hurried) }
