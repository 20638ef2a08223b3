// Package share delivers records to share consumers (KIP-932) on a partition's leader. A [Manager] holds
// the consumers' sessions and their [Partition] values, which track the acquired records.
//
// Acknowledgements are durable in a [Store] before they are confirmed. Locks are only in memory, so
// after a leader change the unacknowledged records are delivered again. The package checks no
// permissions and knows nothing of the Kafka protocol or of the group's members.
package share

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/groups"
)

// Session epochs with a special meaning.
const (
	EpochOpen  int32 = 0
	EpochClose int32 = -1
)

// PartitionsMax limits the partitions of one session, and so of one request.
const PartitionsMax = 5000

// connectionSessionsMax keeps one connection from taking all of a node's sessions. A share consumer has
// its own connections, and opens one session on each.
const connectionSessionsMax = 16

// Errors of [Manager.Begin].
var (
	ErrNoSession         = errors.New("the share session does not exist")
	ErrSessionEpoch      = errors.New("the share session has another epoch")
	ErrSessionLimit      = errors.New("too many share sessions")
	ErrTooManyPartitions = fmt.Errorf("%w: a share consumer may fetch at most %d partitions from one node",
		messages.ErrInvalidRequest, PartitionsMax)
)

// Ref identifies a partition.
type Ref struct {
	Topic     messages.TopicID
	Partition int32
}

type sessionKey struct{ group, member string }

// Session is the state of one share consumer on this node. All fields except ended are guarded by Manager.mu.
type Session struct {
	key        sessionKey
	connection int64
	epoch      int32 // the epoch that the next request must have
	fetched    []Ref // the partitions to fetch, in the order of the next attempt
	// used holds the partitions in which the member may have acquired records.
	used          map[Ref]*Partition
	deliveryLimit int
	ended         atomic.Bool
}

// Manager holds the share sessions of a node. It is safe for concurrent use.
type Manager struct {
	store       Store
	clock       clock.Clock
	sessionsMax int

	mu         sync.Mutex
	sessions   map[sessionKey]*Session
	partitions map[groups.ShareKey]*Partition
}

// NewManager returns a manager that allows up to sessionsMax sessions.
func NewManager(store Store, clk clock.Clock, sessionsMax int) *Manager {
	return &Manager{
		store:       store,
		clock:       clk,
		sessionsMax: sessionsMax,
		sessions:    map[sessionKey]*Session{},
		partitions:  map[groups.ShareKey]*Partition{},
	}
}

// Request is the part of a ShareFetch or ShareAcknowledge request that concerns the session.
type Request struct {
	Group, Member string
	Epoch         int32
	Connection    int64 // identifies the client's connection
	Add, Forget   []Ref
	DeliveryLimit int // applies when the session ends
}

// Begin opens or continues a session and returns the partitions to fetch. Their order rotates, so that
// none is starved. If the epoch is [EpochClose], the caller must call [Manager.End] afterwards.
//
// Opening a session ends the member's previous one. A client does that after it has discarded its state,
// so the records of the old session would otherwise stay locked until they time out.
func (m *Manager) Begin(ctx context.Context, r Request) (_ *Session, fetch []Ref, _ error) {
	key := sessionKey{r.Group, r.Member}
	m.mu.Lock()
	if old := m.sessions[key]; old != nil && r.Epoch == EpochOpen {
		delete(m.sessions, key)
		defer m.release(ctx, old)
	}
	defer m.mu.Unlock()
	s := m.sessions[key]
	switch {
	case s == nil && r.Epoch != EpochOpen:
		return nil, nil, ErrNoSession
	case r.Epoch == EpochClose:
		return s, nil, nil
	case r.Epoch != EpochOpen && r.Epoch != s.epoch:
		return nil, nil, ErrSessionEpoch
	case s == nil && len(m.sessions) >= m.sessionsMax:
		return nil, nil, fmt.Errorf("%w on this node; raise group.share.max.share.sessions", ErrSessionLimit)
	case s == nil && len(m.openedOnLocked(r.Connection)) >= connectionSessionsMax:
		return nil, nil, fmt.Errorf("%w: a connection may have %d; close one or use another connection",
			ErrSessionLimit, connectionSessionsMax)
	case s == nil:
		s = &Session{key: key, used: map[Ref]*Partition{}}
	}
	var kept []Ref
	if r.Epoch != EpochOpen && len(s.fetched) > 0 {
		kept = slices.Concat(s.fetched[1:], s.fetched[:1])
	}
	if fetch = updateRefs(kept, r.Add, r.Forget); len(fetch) > PartitionsMax {
		return nil, nil, ErrTooManyPartitions
	}
	for _, ref := range fetch[len(updateRefs(kept, nil, r.Forget)):] { // the newly added partitions
		if p := s.used[ref]; p != nil {
			p.recheck.Store(true)
		}
	}
	if r.Epoch == EpochOpen {
		m.sessions[key] = s
		s.connection = r.Connection
	}
	s.fetched = fetch
	s.epoch = r.Epoch%math.MaxInt32 + 1
	s.deliveryLimit = r.DeliveryLimit
	return s, fetch, nil
}

// updateRefs returns refs followed by add, without duplicates and without those in forget.
func updateRefs(refs, add, forget []Ref) []Ref {
	omit := map[Ref]bool{}
	for _, ref := range forget {
		omit[ref] = true
	}
	return slices.DeleteFunc(slices.Concat(refs, add), func(ref Ref) bool {
		omitted := omit[ref]
		omit[ref] = true
		return omitted
	})
}

// Partition returns the share-partition of the session's group. The caller must have checked that this
// node leads the partition. It fails with [ErrNoSession] if the session has ended.
func (m *Manager) Partition(s *Session, ref Ref) (*Partition, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.sessions[s.key] != s {
		return nil, ErrNoSession
	}
	if p := s.used[ref]; p != nil {
		return p, nil
	}
	key := groups.ShareKey{Group: s.key.group, Topic: ref.Topic, Partition: ref.Partition}
	p := m.partitions[key]
	if p == nil {
		p = &Partition{manager: m, key: key, waiters: map[chan<- struct{}]struct{}{}}
		m.partitions[key] = p
	}
	p.users++
	p.recheck.Store(true)
	s.used[ref] = p
	return p, nil
}

// End closes a session and releases the records that its member still holds.
func (m *Manager) End(ctx context.Context, s *Session) {
	m.mu.Lock()
	if m.sessions[s.key] == s {
		delete(m.sessions, s.key)
		defer m.release(ctx, s)
	}
	m.mu.Unlock()
}

// release frees the records and partitions of a session that has been removed from m.sessions.
func (m *Manager) release(ctx context.Context, s *Session) {
	s.ended.Store(true)
	var releases sync.WaitGroup
	for _, p := range s.used {
		releases.Go(func() { p.releaseMember(ctx, s.key.member, s.deliveryLimit) })
	}
	releases.Wait()

	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range s.used {
		p.users--
		if p.users == 0 {
			delete(m.partitions, p.key)
		}
	}
}

// Disconnect ends the sessions that were opened on a connection.
func (m *Manager) Disconnect(ctx context.Context, connection int64) {
	m.mu.Lock()
	opened := m.openedOnLocked(connection)
	m.mu.Unlock()
	for _, s := range opened {
		m.End(ctx, s)
	}
}

func (m *Manager) openedOnLocked(connection int64) []*Session {
	return slices.DeleteFunc(slices.Collect(maps.Values(m.sessions)), func(s *Session) bool {
		return s.connection != connection
	})
}
