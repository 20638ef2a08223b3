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
	commits    []int64          // The journal positions of accepted Commits (appends of directly sent batches).
	maxStart   int64
}

type snapshot struct {
	state journal.State
	log   modelLog
}

func newOracle(key messages.PartitionKey) *oracle {
	return &oracle{
		key:      key,
		state:    journal.NewState(),
		owners:   make(map[int32]messages.NodeID),
		appended: make(map[uint64]int64),
	}
}

func (sim *simulation) oracleOf(key messages.PartitionKey) *oracle {
	t := sim.oracles[key]
	if t == nil {
		t = newOracle(key)
		sim.oracles[key] = t
		sim.keys = append(sim.keys, key)
	}
	return t
}

// snapshotAt returns the state and log that a replica must have after it has applied the journal up
// to position.
func (o *oracle) snapshotAt(position int64) snapshot {
	i := sort.Search(len(o.positions), func(i int) bool { return o.positions[i] > position })
	if i == 0 {
		return snapshot{state: journal.NewState()}
	}
	return o.snapshots[i-1]
}

func (o *oracle) apply(w *simulation, position int64, op journal.Operation, author messages.NodeID) {
	before := o.state
	next, verdict := w.decide(o.state, position, op)
	o.state = next
	x := w.proposalOf(op)
	if verdict == journal.Accepted {
		w.count.accepted++
		if op.Kind == journal.OpCommit {
			w.count.commits++
			o.commits = append(o.commits, position)
			if len(x.transfer.stored) < x.transfer.quorum {
				w.fail("%s: batch %d was committed without a majority", o.key, x.id)
			}
			// A Commit appends a batch that was sent directly to the replicas. The reference log
			// has no such step, so treat the Commit as an ordinary Append.
			op.Kind, op.Batches = journal.OpAppend, encodeProposalID(op.Digest)
		}
		o.checkAccepted(w, x, before, op, author)
		o.execute(w, x, position, op, next)
	}
	o.positions = append(o.positions, position)
	o.snapshots = append(o.snapshots, snapshot{state: o.state, log: o.log})
}

func (o *oracle) execute(w *simulation, x *proposal, position int64, op journal.Operation, next journal.State) {
	switch op.Kind {
	case journal.OpAppend, journal.OpCommit:
		id := decodeProposalID(op.Batches)
		if err := o.log.append(batch{base: o.log.end, end: next.LogEnd, id: id}); err != nil {
			w.fail("%s: %v", o.key, err)
		}
		o.appended[id] = position
	case journal.OpTruncate:
		for _, b := range o.log.batches {
			if later := w.proposals[(b.id-1)%uint64(len(w.proposals))]; b.end > op.Offset && later.id == b.id &&
				later.id > x.id && later.node == x.node && later.result == done {
				w.fail("%s: %s of node %d timed out and then removed an append that was proposed later and "+
					"acknowledged", o.key, op.Kind, x.node.id)
			}
		}
		o.log.truncate(op.Offset)
	case journal.OpRestartAt:
		o.log.restartAt(op.Offset)
	case journal.OpRaiseLogStart:
		o.log.raiseStart(next.LogStart)
		o.maxStart = max(o.maxStart, next.LogStart)
	case journal.OpBaseline:
		o.log = *x.baseline
	case journal.OpUncleanElection: // the simulation never proposes an unclean election
	case journal.OpClaim, journal.OpMode:
	}
	if op.Kind != journal.OpAppend && op.Kind != journal.OpRaiseLogStart {
		o.generation = position
	}
	x.accepted++
	x.position = position
}

// checkAccepted reports a violation if the journal should have rejected op. Examples are a
// duplicate append, or an append to a log whose end, leader or mode has changed since the append
// was proposed.
func (o *oracle) checkAccepted(
	w *simulation, x *proposal, before journal.State, op journal.Operation, author messages.NodeID,
) {
	switch {
	// An append must land on the log that its proposer saw: the same end offset and the same last
	// batch. The batch IDs are not compared if either is 0, which means that the log was empty.
	case op.Kind == journal.OpAppend &&
		(x.end != o.log.end || (x.last != o.log.lastBatchID() && x.last != 0 && o.log.lastBatchID() != 0)):
		w.fail("%s: append of node %d built on a log that ended at %d with %d, and landed at %d behind %d",
			o.key, author, x.end, x.last, o.log.end, o.log.lastBatchID())
	case x.reportedRefused:
		w.fail("%s: %s of node %d took effect after it was reported as refused", o.key, op.Kind, author)
	case op.Kind != journal.OpClaim && x.generation != o.generation && !w.fault.noGeneration:
		w.fail("%s: %s of node %d, proposed in generation %d, took effect in %d",
			o.key, op.Kind, author, x.generation, o.generation)
	case op.Kind == journal.OpAppend && x.accepted > 0:
		w.fail("%s: an append of node %d is stored twice", o.key, author)
	case op.Kind == journal.OpAppend && before.Mode != x.mode:
		w.fail("%s: %s append of node %d took effect in a partition that is %s", o.key, op.Class, author, before.Mode)
	case op.Kind == journal.OpRaiseLogStart && x.accepted > 0 && before.LogStart < op.Offset:
		w.fail("%s: a repeated raise of the log start removed more", o.key)
	}
	if op.Kind == journal.OpClaim || op.Kind == journal.OpBaseline {
		if owner, owned := o.owners[op.Epoch]; owned && owner != op.Node {
			w.fail("%s: epoch %d belongs to node %d and node %d", o.key, op.Epoch, owner, op.Node)
		}
		if op.Epoch < before.Epoch {
			w.fail("%s: epoch %d after %d", o.key, op.Epoch, before.Epoch)
		}
		o.owners[op.Epoch] = op.Node
	}
	end := before.LogEnd
	if op.Kind == journal.OpTruncate || op.Kind == journal.OpRestartAt || op.Kind == journal.OpBaseline {
		return
	}
	if o.log.end < end {
		w.fail("%s: log end went back from %d to %d", o.key, end, o.log.end)
	}
}

// checkReplicas compares each replica that changed since the last call with the reference state
// (oracle) of its partition.
func (sim *simulation) checkReplicas() {
	for _, n := range sim.nodes {
		for _, r := range n.list {
			if r.changed && !n.shards[shardOf(r.key)].stopped {
				r.changed = false
				sim.compareWithOracle(n, r)
			}
		}
	}
}

func (sim *simulation) compareWithOracle(n *node, r *replica) {
	if !r.inSync() || sim.violation != "" {
		return
	}
	want := sim.oracleOf(r.key).snapshotAt(r.state.Sequence)
	got := r.state
	got.Sequence = want.state.Sequence
	sum := want.log.sum
	start := want.log.start
	if r.log.start > start && r.log.start <= sim.oracles[r.key].maxStart && got.LogStart == r.log.start {
		// The replica raised its log start before a crash and has not replayed that operation yet.
		// Raise the expected log start too.
		raised := want.log
		raised.raiseStart(r.log.start)
		sum = raised.sum
		start = raised.start
		want.state.LogStart = start
		if r.log.end < r.log.start {
			sim.fail("node %d: log of %s ends below its start", n.id, r.key)
		}
	}
	if got != want.state || r.log.sum != sum || r.log.start != start || r.log.end != want.log.end {
		sim.fail("node %d: %s at %s\n is     %+v, log %d to %d %s\n not    %+v, log %d to %d %s",
			n.id, r.key, formatPosition(r.state.Sequence),
			got, r.log.start, r.log.end, formatBatches(r.log), want.state, start, want.log.end,
			formatBatches(&want.log))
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
