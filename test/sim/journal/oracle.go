package simjournal

import (
	"fmt"
	"sort"
	"strconv"
	"strings"

	"kagami/cluster/journal"
	"kagami/messages"
)

// oracle is the reference state of one partition. It applies each operation as soon as the
// operation enters the stream.
type oracle struct {
	key       messages.PartitionKey
	state     journal.State
	log       modelLog
	positions []int64    // The journal positions of the partition's operations, ascending.
	snapshots []snapshot // The state after each operation.
	// The remaining fields are maintained without journal.Decide, so that they can be used to
	// check its decisions.
	generation int64
	owners     map[int32]messages.NodeID
	appended   map[uint64]int64 // The positions of accepted appends, by proposal ID.
	maxStart   int64
}

type snapshot struct {
	state journal.State
	log   modelLog
}

func newOracle(key messages.PartitionKey) *oracle {
	return &oracle{key: key, state: journal.NewState(), owners: make(map[int32]messages.NodeID), appended: make(map[uint64]int64)}
}

func (w *simulation) oracleOf(key messages.PartitionKey) *oracle {
	t := w.oracles[key]
	if t == nil {
		t = newOracle(key)
		w.oracles[key] = t
		w.keys = append(w.keys, key)
	}
	return t
}

// snapshotAt returns the state that a replica must have at a position.
func (t *oracle) snapshotAt(position int64) snapshot {
	i := sort.Search(len(t.positions), func(i int) bool { return t.positions[i] > position })
	if i == 0 {
		return snapshot{state: journal.NewState()}
	}
	return t.snapshots[i-1]
}

func (t *oracle) apply(w *simulation, position int64, op journal.Operation, author messages.NodeID) {
	before := t.state
	next, verdict := w.decide(t.state, position, op)
	t.state = next
	x := w.proposalOf(op)
	if verdict == journal.Accepted {
		w.count.accepted++
		t.checkAccepted(w, x, before, op, author)
		t.execute(w, x, position, op, next)
	}
	t.positions = append(t.positions, position)
	t.snapshots = append(t.snapshots, snapshot{state: t.state, log: t.log})
}

func (t *oracle) execute(w *simulation, x *proposal, position int64, op journal.Operation, next journal.State) {
	switch op.Kind {
	case journal.OpAppend:
		id := decodeProposalID(op.Batches)
		if err := t.log.append(batch{base: t.log.end, end: next.LogEnd, id: id}); err != nil {
			w.fail("%s: %v", t.key, err)
		}
		t.appended[id] = position
	case journal.OpTruncate:
		for _, b := range t.log.batches {
			if later := w.proposals[(b.id-1)%uint64(len(w.proposals))]; b.end > op.Offset && later.id == b.id && later.id > x.id && later.node == x.node && later.result == done {
				w.fail("%s: %s of node %d timed out and then removed an append that was proposed later and acknowledged", t.key, op.Kind, x.node.id)
			}
		}
		t.log.truncate(op.Offset)
	case journal.OpRestartAt:
		t.log.restartAt(op.Offset)
	case journal.OpRaiseLogStart:
		t.log.raiseStart(next.LogStart)
		t.maxStart = max(t.maxStart, next.LogStart)
	case journal.OpBaseline:
		t.log = *x.baseline
	case journal.OpClaim, journal.OpMode:
	}
	if op.Kind != journal.OpAppend && op.Kind != journal.OpRaiseLogStart {
		t.generation = position
	}
	x.accepted++
	x.position = position
}

// checkAccepted verifies that accepting an operation is safe, given the state that its proposer
// saw.
func (t *oracle) checkAccepted(w *simulation, x *proposal, before journal.State, op journal.Operation, author messages.NodeID) {
	switch {
	case op.Kind == journal.OpAppend && (x.end != t.log.end || x.last != t.log.lastBatchID() && x.last != 0 && t.log.lastBatchID() != 0): // An ID of 0 means that the log had no batches.
		w.fail("%s: append of node %d built on a log that ended at %d with %d, and landed at %d behind %d", t.key, author, x.end, x.last, t.log.end, t.log.lastBatchID())
	case x.reportedRefused:
		w.fail("%s: %s of node %d took effect after it was reported as refused", t.key, op.Kind, author)
	case op.Kind != journal.OpClaim && x.generation != t.generation && !w.fault.noGeneration:
		w.fail("%s: %s of node %d, proposed in generation %d, took effect in %d", t.key, op.Kind, author, x.generation, t.generation)
	case op.Kind == journal.OpAppend && x.accepted > 0:
		w.fail("%s: an append of node %d is stored twice", t.key, author)
	case op.Kind == journal.OpAppend && before.Mode != x.mode:
		w.fail("%s: %s append of node %d took effect in a partition that is %s", t.key, op.Class, author, before.Mode)
	case op.Kind == journal.OpRaiseLogStart && x.accepted > 0 && before.LogStart < op.Offset:
		w.fail("%s: a repeated raise of the log start removed more", t.key)
	}
	if op.Kind == journal.OpClaim || op.Kind == journal.OpBaseline {
		if owner, owned := t.owners[op.Epoch]; owned && owner != op.Node {
			w.fail("%s: epoch %d belongs to node %d and node %d", t.key, op.Epoch, owner, op.Node)
		}
		if op.Epoch < before.Epoch {
			w.fail("%s: epoch %d after %d", t.key, op.Epoch, before.Epoch)
		}
		t.owners[op.Epoch] = op.Node
	}
	end := before.LogEnd
	if op.Kind == journal.OpTruncate || op.Kind == journal.OpRestartAt || op.Kind == journal.OpBaseline {
		return
	}
	if t.log.end < end {
		w.fail("%s: log end went back from %d to %d", t.key, end, t.log.end)
	}
}

// checkReplicas compares every changed replica with its oracle.
func (w *simulation) checkReplicas() {
	for _, n := range w.nodes {
		for _, r := range n.list {
			if r.changed && !n.shards[shardOf(r.key)].stopped {
				r.changed = false
				w.compareWithOracle(n, r)
			}
		}
	}
}

func (w *simulation) compareWithOracle(n *node, r *replica) {
	if r.behind || r.baseline || w.violation != "" {
		return
	}
	want := w.oracleOf(r.key).snapshotAt(r.state.Sequence)
	got := r.state
	got.Sequence = want.state.Sequence
	sum, start := want.log.sum, want.log.start
	if r.log.start > start && r.log.start <= w.oracles[r.key].maxStart && got.LogStart == r.log.start {
		// The log start was raised before a crash, and that operation is not replayed yet.
		raised := want.log
		raised.raiseStart(r.log.start)
		sum, start = raised.sum, raised.start
		want.state.LogStart = start
		if r.log.end < r.log.start {
			w.fail("node %d: log of %s ends below its start", n.id, r.key)
		}
	}
	if got != want.state || r.log.sum != sum || r.log.start != start || r.log.end != want.log.end {
		w.fail("node %d: %s at %s\n is     %+v, log %d to %d %s\n not    %+v, log %d to %d %s", n.id, r.key, formatPosition(r.state.Sequence),
			got, r.log.start, r.log.end, formatBatches(r.log), want.state, start, want.log.end, formatBatches(&want.log))
	}
}

func formatPosition(position int64) string {
	return fmt.Sprintf("%d/%d", journal.SequenceOf(position), position&(journal.MessageEntriesMax-1))
}

func formatBatches(l *modelLog) string {
	var s []string
	for _, b := range l.batches {
		s = append(s, strconv.FormatInt(b.base, 10)+":"+strconv.FormatUint(b.id, 10))
	}
	return "[" + strings.Join(s, " ") + "]"
}
