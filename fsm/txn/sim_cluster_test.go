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
	late   []Marking // Delayed duplicates that may still arrive.
	wait   map[Ticket]func(txns.Response)
	ticket Ticket
	nextID int64
	noIDs  bool
	parts  []*simPartition
	trace  []string // Printed if the test fails.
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
	state byte // 'o' is open, 'c' committed and 'a' aborted.
}

type producerState struct {
	epoch, coordinator int32
	open               bool
}

func newSimCluster(t *testing.T, seed uint64) *simCluster {
	t.Helper()
	w := &simCluster{t: t, r: rand.New(rand.NewPCG(seed, 1)), now: 1_000_000, wait: map[Ticket]func(txns.Response){}}
	for i := range 4 {
		w.parts = append(w.parts, &simPartition{tp: messages.TopicPartition{Topic: "t", Partition: int32(i)}, producers: map[int64]*producerState{}, guards: map[int64]int16{}})
	}
	w.startCoordinator()
	return w
}

var simConfig = Config{TimeoutMax: 100_000, Expiration: 1_000_000}

func (w *simCluster) replay() *Core {
	c := New(simConfig, w.epoch)
	for _, r := range w.log {
		c.Apply(r)
	}
	return c
}

// startCoordinator starts a new coordinator from the log.
func (w *simCluster) startCoordinator() {
	w.epoch++
	w.core, w.writes, w.marks = w.replay(), nil, nil
	w.applyEffects(w.core.Loaded(w.now))
}

// crash restarts the coordinator. Pending requests are lost, and a random prefix of the writes in
// flight reaches the log.
func (w *simCluster) crash() {
	w.tracef("crash")
	if len(w.writes) > 0 {
		for _, wr := range w.writes[:w.r.IntN(len(w.writes)+1)] {
			w.log = append(w.log, wr.Record)
		}
	}
	w.late = append(w.late, w.marks...)
	clear(w.wait)
	w.startCoordinator()
}

func (w *simCluster) tracef(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}

func (w *simCluster) applyEffects(e Effects) {
	for _, r := range e.Replies {
		if f := w.wait[r.Ticket]; f != nil {
			delete(w.wait, r.Ticket)
			f(r.Response)
		}
	}
	w.writes = append(w.writes, e.Writes...)
	w.marks = append(w.marks, e.Markers...)
	if e.NeedID {
		if w.noIDs {
			w.applyEffects(w.core.NoIDs(w.now, messages.ErrCoordinatorNotAvailable))
			return
		}
		w.nextID++
		w.applyEffects(w.core.Supply(w.now, w.nextID))
	}
}

func (w *simCluster) request(req txns.Request, f func(txns.Response)) {
	w.ticket++
	if f != nil {
		w.wait[w.ticket] = f
	}
	w.applyEffects(w.core.Handle(w.now, w.ticket, req))
}

// storeOldestWrite makes the oldest pending write durable.
func (w *simCluster) storeOldestWrite() {
	if len(w.writes) == 0 {
		return
	}
	wr := w.writes[0]
	w.writes = w.writes[1:]
	w.log = append(w.log, wr.Record)
	w.applyEffects(w.core.Stored(w.now, wr.ID))
}

// deliverMarker writes one marker to one partition. The response may be lost.
func (w *simCluster) deliverMarker() {
	if len(w.marks) == 0 {
		return
	}
	i := w.r.IntN(len(w.marks))
	m := w.marks[i]
	tp := m.Marker.Partitions[w.r.IntN(len(m.Marker.Partitions))]
	ok := w.parts[tp.Partition].applyMarker(m.Marker)
	w.tracef("marker of %s %v to %d: commit %v, %v", m.Txn, m.Marker.Producer, tp.Partition, m.Marker.Commit, ok)
	if ok && w.r.IntN(4) > 0 {
		w.applyEffects(w.core.Marked(w.now, m.Txn, m.Number, tp))
	}
	if w.r.IntN(3) == 0 {
		w.late = append(w.late, m)
	}
	if t := w.core.ids[m.Txn]; t == nil || t.marking != m.Number || len(t.unmarked) == 0 {
		w.marks = slices.DeleteFunc(w.marks, func(o Marking) bool { return o.Number == m.Number && o.Txn == m.Txn })
	}
}

// deliverLateMarker delivers a delayed marker, possibly from an earlier coordinator. Only
// transaction.version 2 protects against those, so older versions are skipped.
func (w *simCluster) deliverLateMarker() {
	if len(w.late) == 0 {
		return
	}
	m := w.late[w.r.IntN(len(w.late))]
	if !m.Marker.Version.Bumps() {
		return
	}
	for _, tp := range m.Marker.Partitions {
		w.tracef("late marker of %s %v to %d: commit %v", m.Txn, m.Marker.Producer, tp.Partition, m.Marker.Commit)
		ok := w.parts[tp.Partition].applyMarker(m.Marker)
		if ok && m.Marker.CoordinatorEpoch == w.epoch { // Only the sender gets the response.
			w.applyEffects(w.core.Marked(w.now, m.Txn, m.Number, tp))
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
		return true // The marker's transaction has already ended.
	}
	if g, ok := p.guards[m.ID]; ok && (g < m.Epoch || g == m.Epoch && !m.Version.Bumps()) {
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
	k.epoch, k.open = int32(producer.Epoch), true
	return true
}

// settle completes all pending writes and markers.
func (w *simCluster) settle() {
	w.noIDs = false
	for range 10_000 {
		if len(w.writes) == 0 && len(w.marks) == 0 {
			return
		}
		w.storeOldestWrite()
		w.deliverMarker()
	}
	w.fatal("the simulation did not settle: %d writes and %d markers remain", len(w.writes), len(w.marks))
}

func (w *simCluster) requireReplayMatches() {
	if len(w.writes) > 0 {
		return
	}
	replayed := w.replay()
	for id, t := range w.core.ids {
		o := replayed.ids[id]
		if !t.stored || o == nil {
			w.fatal("%s is in memory (%+v) but not in the log", id, t.State)
		}
		require.Equal(w.t, o.State, t.State)
	}
	require.Len(w.t, w.core.ids, len(replayed.ids))
}

func (w *simCluster) fatal(format string, args ...any) {
	w.t.Helper()
	for _, line := range w.trace {
		w.t.Log(line)
	}
	w.t.Fatalf(format, args...)
}
