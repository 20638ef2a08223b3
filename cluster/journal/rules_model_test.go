package journal

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"kagami/messages"
)

// model simulates three nodes that propose pipelined operations over a network with delays and
// duplicates. Each append carries a hash of the log that the proposing node saw. An append counts
// as stale if it is accepted on top of a different log, which would merge two histories.
type model struct {
	rnd     *rand.Rand
	decide  func(State, int64, Operation) (State, Refusal)
	state   State
	seq     int64
	log     []modelRecord // one record per offset
	authors []modelAuthor
	epoch   int32
	stale   int
	landed  int
}

type modelRecord struct{ print uint64 }

// modelAuthor is one node's possibly outdated view of the partition.
type modelAuthor struct {
	node  messages.NodeID
	state State
	log   []modelRecord
	sent  []modelOp // operations in flight
}

type modelOp struct {
	op     Operation
	before uint64 // hash of the log that the proposing node saw
	record modelRecord
}

func fingerprint(log []modelRecord) uint64 {
	h := uint64(14695981039346656037)
	for _, r := range log {
		h = (h ^ r.print) * 1099511628211
	}
	return h
}

func newModel(seed uint64, d func(State, int64, Operation) (State, Refusal)) *model {
	m := &model{rnd: rand.New(rand.NewPCG(seed, 1)), decide: d, state: NewState()}
	for n := range 3 {
		m.authors = append(m.authors, modelAuthor{node: messages.NodeID(n), state: m.state})
	}
	return m
}

func (m *model) step() {
	a := &m.authors[m.rnd.IntN(len(m.authors))]
	switch p := m.rnd.IntN(100); {
	case p < 20: // the node catches up with the journal
		if a.state.Generation != m.state.Generation {
			a.state = m.state
			a.log = append([]modelRecord(nil), m.log...)
		}
	case p < 60:
		m.propose(a)
	case len(a.sent) > 0:
		m.deliver(a.sent[0])
		// Usually the operation is now finished. One time in eight, simulate a lost acknowledgement
		// by leaving it queued, so that it is delivered again.
		if m.rnd.IntN(8) > 0 {
			a.sent = a.sent[1:]
		}
	}
}

func (m *model) propose(a *modelAuthor) {
	end := int64(len(a.log))
	op := modelOp{before: fingerprint(a.log)}
	switch p := m.rnd.IntN(20); {
	case p < 2:
		m.epoch++
		op.op = Operation{Kind: OpClaim, Epoch: m.epoch, Node: a.node}
	case p < 3:
		op.op = Operation{Kind: OpClaim, Epoch: a.state.Epoch, Node: a.node}
	case p < 5:
		op.op = Operation{Kind: OpTruncate, Generation: a.state.Generation, Base: end, Offset: m.rnd.Int64N(end + 1)}
	case p < 6:
		op.op = Operation{Kind: OpMode, Generation: a.state.Generation, Mode: messages.Mode(1 + m.rnd.IntN(3))}
	default: // append, assuming that the node's earlier appends in flight will succeed
		if a.state.Node != a.node {
			return
		}
		op.record = modelRecord{print: m.rnd.Uint64()}
		op.op = Operation{
			Kind: OpAppend, Generation: a.state.Generation, Class: messages.Class(1 + m.rnd.IntN(3)),
			Base: end, End: end + 1,
		}
		for m.rnd.IntN(5) > 0 && !a.state.Mode.Accepts(op.op.Class) {
			op.op.Class = messages.Class(1 + m.rnd.IntN(3))
		}
		if a.state.Mode.Accepts(op.op.Class) {
			a.log = append(a.log, op.record)
		}
	}
	a.sent = append(a.sent, op)
}

func (m *model) deliver(o modelOp) {
	m.seq++
	next, verdict := m.decide(m.state, m.seq, o.op)
	m.state = next
	if verdict != Accepted {
		return
	}
	switch o.op.Kind {
	case OpAppend:
		m.landed++
		if fingerprint(m.log) != o.before {
			m.stale++
		}
		m.log = append(m.log, o.record)
	case OpTruncate:
		m.log = m.log[:min(o.op.Offset, int64(len(m.log)))]
	}
}

func (m *model) check() error {
	if m.state.LogEnd != int64(len(m.log)) || m.state.ModeOffset > m.state.LogEnd ||
		m.state.Generation > m.state.Sequence {
		return fmt.Errorf("state %+v with a log of %d", m.state, len(m.log))
	}
	return nil
}

// Decide never accepts an append that was proposed against a log with different contents. To prove
// that the model can detect such appends, the test also runs it with the generation check on
// Operation.Generation disabled, and expects to find some.
func TestDecideNeverAcceptsStaleAppend(t *testing.T) {
	const seeds, steps = 2000, 400
	landed := 0
	for seed := range uint64(seeds) {
		m := newModel(seed, Decide)
		for i := range steps {
			m.step()
			if err := m.check(); err != nil || m.stale > 0 {
				t.Fatalf("seed %d, step %d: %d stale appends landed, %v", seed, i, m.stale, err)
			}
		}
		landed += m.landed
	}
	if landed < seeds {
		t.Fatalf("only %d appends landed in %d seeds: the model is too hostile to show anything", landed, seeds)
	}
	bad := 0
	for seed := range uint64(seeds) {
		m := newModel(seed, func(s State, seq int64, op Operation) (State, Refusal) {
			op.Generation = s.Generation // makes the generation check always pass
			return Decide(s, seq, op)
		})
		for range steps {
			m.step()
		}
		if m.stale > 0 {
			bad++
		}
	}
	if bad == 0 {
		t.Fatal("no stale append landed without the generation check: the model is blind")
	}
	t.Logf("%d appends landed; without the generation check %d of %d seeds had stale ones", landed, bad, seeds)
}
