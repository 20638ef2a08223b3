package txn

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/txns"
)

// simCluster simulates a coordinator with an in-memory log, and data partitions that receive its
// markers over an unreliable network.
type simCluster struct {
	t      *testing.T
	r      *rand.Rand
	now    int64
	epoch  int32
	core   *Core
	log    []txns.Record
	writes []Write
	marks  []Marking // Markers that are retried until acknowledged.
	late   []Marking // Duplicate markers that the network has delayed and may still deliver.
	wait   map[Ticket]func(txns.Response)
	ticket Ticket
	nextID int64
	noIDs  bool
	parts  []*simPartition
	trace  []string // A log of simulation events, printed if the test fails.
}

// simPartition models a data partition and its leader's producer state checks.
type simPartition struct {
	tp        messages.TopicPartition
	data      []*simRecord
	producers map[int64]*producerState
	guards    map[int64]int16
}

type simRecord struct {
	txn   int
	p     txns.Producer
	state byte // The state of the record's transaction: 'o' is open, 'c' committed and 'a' aborted.
}

type producerState struct {
	epoch, coordinator int32
	open               bool
}

func newSimCluster(t *testing.T, seed uint64) *simCluster {
	t.Helper()
	w := &simCluster{t: t, r: rand.New(rand.NewPCG(seed, 1)), now: 1_000_000, wait: map[Ticket]func(txns.Response){}}
	for i := range 4 {
		w.parts = append(w.parts, &simPartition{
			tp: messages.TopicPartition{Topic: "t", Partition: int32(i)}, producers: map[int64]*producerState{},
			guards: map[int64]int16{},
		})
	}
	w.startCoordinator()
	return w
}

var simConfig = Config{TimeoutMax: 100_000, Expiration: 1_000_000}

func (s *simCluster) replay() *Core {
	c := New(simConfig, s.epoch)
	for _, r := range s.log {
		c.Apply(r)
	}
	return c
}

// startCoordinator starts a new coordinator from the log.
func (s *simCluster) startCoordinator() {
	s.epoch++
	s.core = s.replay()
	s.writes = nil
	s.marks = nil
	s.applyEffects(s.core.Loaded(s.now))
}

// crash restarts the coordinator. Pending requests are lost, and a random prefix of the writes in
// flight reaches the log.
func (s *simCluster) crash() {
	s.tracef("crash")
	if len(s.writes) > 0 {
		for _, wr := range s.writes[:s.r.IntN(len(s.writes)+1)] {
			s.log = append(s.log, wr.Record)
		}
	}
	s.late = append(s.late, s.marks...)
	clear(s.wait)
	s.startCoordinator()
}

func (s *simCluster) tracef(format string, args ...any) {
	s.trace = append(s.trace, fmt.Sprintf(format, args...))
}

func (s *simCluster) applyEffects(e Effects) {
	for _, r := range e.Replies {
		if f := s.wait[r.Ticket]; f != nil {
			delete(s.wait, r.Ticket)
			f(r.Response)
		}
	}
	s.writes = append(s.writes, e.Writes...)
	s.marks = append(s.marks, e.Markers...)
	if e.NeedID {
		if s.noIDs {
			s.applyEffects(s.core.NoIDs(s.now, messages.ErrCoordinatorNotAvailable))
			return
		}
		s.nextID++
		s.applyEffects(s.core.Supply(s.now, s.nextID))
	}
}

func (s *simCluster) request(req txns.Request, f func(txns.Response)) {
	s.ticket++
	if f != nil {
		s.wait[s.ticket] = f
	}
	s.applyEffects(s.core.Handle(s.now, s.ticket, req))
}

// storeOldestWrite makes the oldest pending write durable.
func (s *simCluster) storeOldestWrite() {
	if len(s.writes) == 0 {
		return
	}
	wr := s.writes[0]
	s.writes = s.writes[1:]
	s.log = append(s.log, wr.Record)
	s.applyEffects(s.core.Stored(s.now, wr.ID))
}

// deliverMarker writes one marker to one partition. The response may be lost.
func (s *simCluster) deliverMarker() {
	if len(s.marks) == 0 {
		return
	}
	i := s.r.IntN(len(s.marks))
	m := s.marks[i]
	tp := m.Marker.Partitions[s.r.IntN(len(m.Marker.Partitions))]
	ok := s.parts[tp.Partition].applyMarker(m.Marker)
	s.tracef("marker of %s %v to %d: commit %v, %v", m.Txn, m.Marker.Producer, tp.Partition, m.Marker.Commit, ok)
	if ok && s.r.IntN(4) > 0 {
		s.applyEffects(s.core.Marked(s.now, m.Txn, m.Number, tp))
	}
	if s.r.IntN(3) == 0 {
		s.late = append(s.late, m)
	}
	if t := s.core.ids[m.Txn]; t == nil || t.marking != m.Number || len(t.unmarked) == 0 {
		s.marks = slices.DeleteFunc(s.marks, func(o Marking) bool { return o.Number == m.Number && o.Txn == m.Txn })
	}
}

// deliverLateMarker delivers a delayed marker, possibly from an earlier coordinator. Only
// transaction.version 2 protects against late markers, so markers of older versions are not
// delivered.
func (s *simCluster) deliverLateMarker() {
	if len(s.late) == 0 {
		return
	}
	m := s.late[s.r.IntN(len(s.late))]
	if !m.Marker.Version.Bumps() {
		return
	}
	for _, tp := range m.Marker.Partitions {
		s.tracef("late marker of %s %v to %d: commit %v", m.Txn, m.Marker.Producer, tp.Partition, m.Marker.Commit)
		ok := s.parts[tp.Partition].applyMarker(m.Marker)
		// Deliver the response only if the current coordinator sent the marker. A former
		// coordinator is no longer there to receive it.
		if ok && m.Marker.CoordinatorEpoch == s.epoch {
			s.applyEffects(s.core.Marked(s.now, m.Txn, m.Number, tp))
		}
	}
}

func (p *simPartition) stateOfProducer(id int64) *producerState {
	if p.producers[id] == nil {
		p.producers[id] = &producerState{epoch: -1, coordinator: -1}
	}
	return p.producers[id]
}

// applyMarker applies a marker as a partition leader would, and reports whether it succeeded.
func (p *simPartition) applyMarker(m txns.Marker) bool {
	k := p.stateOfProducer(m.ID)
	switch {
	case m.CoordinatorEpoch < k.coordinator:
		return false
	case int32(m.Epoch) < k.epoch, m.Version.Bumps() && int32(m.Epoch) == k.epoch && k.open:
		return true // Ignore the marker, because its transaction has already ended.
	}
	if g, ok := p.guards[m.ID]; ok && (g < m.Epoch || (g == m.Epoch && !m.Version.Bumps())) {
		delete(p.guards, m.ID)
	}
	for _, d := range p.data {
		if d.p.ID == m.ID && d.state == 'o' {
			d.state = 'a'
			if m.Commit {
				d.state = 'c'
			}
		}
	}
	*k = producerState{epoch: int32(m.Epoch), coordinator: m.CoordinatorEpoch}
	return true
}

// write appends a transactional batch and reports whether it was accepted.
func (p *simPartition) write(txn int, producer txns.Producer) bool {
	k := p.stateOfProducer(producer.ID)
	if int32(producer.Epoch) < k.epoch {
		return false
	}
	if g, ok := p.guards[producer.ID]; !(k.open && k.epoch == int32(producer.Epoch)) && (!ok || g != producer.Epoch) {
		return false
	}
	p.data = append(p.data, &simRecord{txn: txn, p: producer, state: 'o'})
	k.epoch = int32(producer.Epoch)
	k.open = true
	return true
}

// settle stores pending writes and delivers markers until none are left.
func (s *simCluster) settle() {
	s.noIDs = false
	for range 10_000 {
		if len(s.writes) == 0 && len(s.marks) == 0 {
			return
		}
		s.storeOldestWrite()
		s.deliverMarker()
	}
	s.fatal("the simulation did not settle: %d writes and %d markers remain", len(s.writes), len(s.marks))
}

func (s *simCluster) requireReplayMatches() {
	if len(s.writes) > 0 {
		return
	}
	replayed := s.replay()
	for id, t := range s.core.ids {
		o := replayed.ids[id]
		if !t.stored || o == nil {
			s.fatal("%s is in memory (%+v) but not in the log", id, t.State)
		}
		require.Equal(s.t, o.State, t.State)
	}
	require.Len(s.t, s.core.ids, len(replayed.ids))
}

func (s *simCluster) fatal(format string, args ...any) {
	s.t.Helper()
	for _, line := range s.trace {
		s.t.Log(line)
	}
	s.t.Fatalf(format, args...)
}
