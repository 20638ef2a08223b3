package simjournal

import (
	"slices"

	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/messages"
)

// bufferBytesMax is small, four operations, so that overflows are exercised.
const bufferBytesMax = 600

// replica is a node's copy of one partition.
type replica struct {
	n       *node
	key     messages.PartitionKey
	state   journal.State
	catchUp catchup.Machine
	log     *modelLog // The node's disk points to the same log, so it survives a crash.
	claimed bool      // Since it last started, this node has recorded itself in the journal as the leader.
	dirty   bool
	pending *proposal

	stagedFor slot // The generation and base offset for which the uncommitted batch in log.staged was stored.
	// lastSent is the generation and base offset of the last batch that this node
	// has sent directly to its followers since it started.
	lastSent slot

	mustCopy   bool         // The node may have ignored operations of the partition before it opened the replica.
	repairing  bool         // The machine has scheduled a repair, which has not ended yet.
	intactPeer *node        // The peer that may replace a damaged log.
	copy       *copySession // The copy that is waiting for a chunk, or nil.

	changed bool // The replica has changed since it was last compared with the reference model.
}

// openReplica recovers a replica from the disk. booting is true for the replicas in the first metadata
// after a start. If the disk is broken, the replica may instead be listed in n.unopened.
func (n *node) openReplica(key messages.PartitionKey, booting bool) {
	sh := n.shards[shardOf(key)]
	log := n.disk.logs[key]
	if log == nil {
		log = &modelLog{}
		n.disk.logs[key] = log
	}
	if _, skipped := sh.skipped[key]; skipped {
		n.disk.markSkipped(key)
	}
	cp, known := n.disk.checkpoints[key]
	late := slices.Contains(n.unopened, key)
	if log.broken && known && !cp.behind && !cp.direct && key != metaKey {
		if !late {
			n.w.tracef("node %d fails to open %s", n.id, key)
			n.unopened = append(n.unopened, key)
		}
		return
	}
	r := &replica{n: n, key: key, log: log, state: journal.NewState(), changed: true, mustCopy: cp.mustCopy}
	r.catchUp = catchup.New(r, bufferBytesMax)
	n.replicas[key] = r
	n.list = append(n.list, r)
	found := catchup.Found{Stored: n.disk.records[shardOf(key)].Needs()}
	switch {
	case cp.direct:
		r.state = cp.state
		found.Facts = catchup.SingleNode
	case known:
		if r.restore(cp) {
			found.Facts = catchup.Complete
		}
	case n.w.fault.alwaysNew || (!booting && n.isNewPartition(key)):
		r.rollBack(0)
		if !booting && key != metaKey {
			n.maybeCrash()
		}
		n.writeCheckpoint(key, checkpoint{state: r.state})
		found.Facts = catchup.Complete
	default:
		log.restartAt(0)
	}
	if late {
		found.Facts |= catchup.Late
		n.unopened = slices.DeleteFunc(n.unopened, func(k messages.PartitionKey) bool { return k == key })
	}
	r.catchUp.Open(found)
	r.catchUp.Attach(sh.applied.Sequence)
}

func (n *node) isNewPartition(key messages.PartitionKey) bool {
	sh := n.shards[shardOf(key)]
	_, known := n.disk.checkpoints[key]
	_, skipped := sh.skipped[key]
	return journal.StartsEmpty(key, sh.applied.Covered, known || skipped)
}

// restore sets the replica's state from cp. It finishes a truncation that a crash interrupted, and
// removes the batches above the checkpoint's log end. It reports whether the log is complete.
func (r *replica) restore(cp checkpoint) bool {
	r.state = cp.state
	if cp.pending != 0 {
		r.truncate(cp.pending, cp.pendingOffset)
		r.n.writeCheckpoint(r.key, checkpoint{state: cp.state, behind: cp.behind})
	}
	if !cp.behind || !r.n.w.fault.trustBehindTail {
		r.rollBack(cp.state.LogEnd)
	}
	if cp.behind {
		return false
	}
	if r.log.end != cp.state.LogEnd {
		// A crash must not cause this mismatch. If the test has enabled a deliberate bug, let the run
		// continue to the violation that the test expects.
		if r.n.w.fault == (faults{}) && !r.log.damaged {
			r.n.w.fail("node %d: log of %s ends at %d, its checkpoint says %d",
				r.n.id, r.key, r.log.end, cp.state.LogEnd)
		}
		return false
	}
	r.log.raiseStart(cp.state.LogStart)
	r.state.LogStart = r.log.start
	return true
}

func (r *replica) truncate(kind journal.OpKind, offset int64) {
	r.discardStaged()
	r.log.tails = nil
	r.log.discarded = batch{}
	if kind == journal.OpRestartAt {
		r.log.restartAt(offset)
	} else {
		r.log.truncate(offset)
	}
}

func (r *replica) checkpoint() checkpoint {
	behind := !r.catchUp.CaughtUp()
	return checkpoint{state: r.state, behind: behind, mustCopy: behind && (r.mustCopy || r.catchUp.LacksOperations())}
}

// incomplete reports whether a checkpoint that an operation writes must be marked as behind.
func (r *replica) incomplete() bool { return r.catchUp.State() == catchup.Draining }

func (r *replica) inSync() bool { return r.catchUp.State() == catchup.InSync }

func (r *replica) canPropose() bool {
	return r.claimed && r.catchUp.CaughtUp() && r.state.Node == r.n.id && r.pending == nil &&
		!r.n.shards[shardOf(r.key)].stopped
}

// markMissed marks the replica as out of sync, in memory and on disk, because it missed the journal
// messages up to sequence. rewound means that the stream was restored from an older copy, so the
// log may reflect operations that the stream no longer has.
func (r *replica) markMissed(sequence uint64, rewound bool) {
	if rewound && r.catchUp.State() == catchup.Unannounced {
		return // The journal has no operations for this partition yet.
	}
	if rewound {
		r.state.Sequence = 0
	}
	r.catchUp.Skip(sequence)
	r.n.disk.checkpoints[r.key] = r.checkpoint()
}

// apply handles an operation from the stream and returns the result for its proposer. x is the
// operation's proposal if this node proposed it and is still waiting, and nil otherwise.
func (r *replica) apply(position int64, op journal.Operation, x *proposal) result {
	w := r.n.w
	if (w.fault.dropOldOperations && position <= r.state.Sequence) || r.catchUp.Buffer(position, op) ||
		position <= r.state.Sequence {
		return unknown
	}
	before := r.state.Generation
	_, verdict := w.decide(r.state, position, op)
	outcome, err := r.Execute(position, op)
	r.catchUp.Executed(position, op, outcome, err)
	if outcome != catchup.Done {
		return unknown
	}
	if verdict != journal.Accepted {
		return refused
	}
	if x == nil && r.pending != nil && r.state.Generation != before && r.pending.op.Kind != journal.OpClaim {
		// The operation has changed the generation, so the pending proposal can never be
		// accepted.
		r.n.completeProposal(r.pending, refused)
	}
	if x != nil && op.Kind == journal.OpClaim {
		r.claimed = true
		w.count.claims++
	}
	return done
}

// Execute implements catchup.Replica.
func (r *replica) Execute(position int64, op journal.Operation) (catchup.Outcome, error) {
	w := r.n.w
	next, verdict := w.decide(r.state, position, op)
	r.dirty = true
	r.changed = true
	if verdict != journal.Accepted {
		if r.catchUp.State() == catchup.Unannounced {
			w.fail("node %d: %s of %s before its baseline: %s", r.n.id, op.Kind, r.key, verdict)
		}
		r.state = next
		r.adoptLogStart()
		return catchup.Done, nil
	}
	if op.Kind != journal.OpClaim && op.Kind != journal.OpMode && !r.log.writable() {
		return catchup.Failed, errDisk
	}
	switch op.Kind {
	case journal.OpAppend:
		appended := batch{base: r.state.LogEnd, end: next.LogEnd, id: decodeProposalID(op.Batches)}
		if err := r.log.append(appended); err != nil {
			w.fail("node %d: %s: %v", r.n.id, r.key, err)
		}
	case journal.OpCommit:
		if !r.commit(position, op) {
			return catchup.NeedsCopy, nil
		}
	case journal.OpTruncate, journal.OpRestartAt:
		r.applyTruncation(next, op)
	case journal.OpRaiseLogStart:
		r.raiseLogStart(next.LogStart)
	case journal.OpBaseline:
		if r.log.end != op.End {
			r.state = next
			return catchup.NeedsCopy, nil
		}
		// The log from the former single-node cluster is now part of the journal. Write a
		// checkpoint immediately. Otherwise a crash after the next append would replay this
		// operation onto a longer log.
		r.log.synced = r.log.end
		if !w.fault.lateBaseline {
			r.n.writeCheckpoint(r.key, checkpoint{state: next, behind: r.incomplete()})
		}
		r.n.maybeCrash()
	case journal.OpUncleanElection: // the simulation never proposes an unclean election
	case journal.OpClaim, journal.OpMode:
		if w.fault.generationDeletesTail {
			r.log.tails = nil
		}
	}
	r.state = next
	if r.stagedFor != r.nextSlot() {
		r.discardStaged()
	}
	r.adoptLogStart()
	return catchup.Done, nil
}

// raiseLogStart advances the log start offset. It first writes a checkpoint if offset is above the
// checkpointed log end. Otherwise the replay after a crash would try to commit batches that have
// already been deleted.
func (r *replica) raiseLogStart(offset int64) {
	if offset > r.n.disk.checkpoints[r.key].state.LogEnd && !r.n.w.fault.startAboveCheckpoint {
		r.flush()
		r.n.writeCheckpoint(r.key, checkpoint{state: r.state, behind: r.incomplete()})
		r.n.maybeCrash()
	}
	r.log.raiseStart(offset)
	r.n.maybeCrash()
}

// adoptLogStart raises the log start offset in r.state to that of the log. The log's can be higher
// if it was raised before a crash and that operation has not been replayed yet.
func (r *replica) adoptLogStart() {
	if r.log.start > r.state.LogStart {
		r.state.LogStart = r.log.start
	}
}

// applyTruncation records the truncation in a checkpoint before it changes the log. Recovery can
// then finish an interrupted truncation, and never pairs the truncated log with an older
// checkpoint.
func (r *replica) applyTruncation(next journal.State, op journal.Operation) {
	w := r.n.w
	n := r.n
	behind := r.incomplete() && !w.fault.completeTooEarly
	noOp := (op.Kind == journal.OpTruncate && op.Offset >= r.log.end) ||
		(op.Kind == journal.OpRestartAt && r.log.start == op.Offset && r.log.end == op.Offset)
	if noOp {
		return
	}
	w.count.truncations++
	if w.fault.noCheckpoint {
		r.truncate(op.Kind, op.Offset)
		return
	}
	r.flush()
	n.maybeCrash()
	n.writeCheckpoint(r.key, checkpoint{state: next, behind: behind, pending: op.Kind, pendingOffset: op.Offset})
	n.maybeCrash()
	r.truncate(op.Kind, op.Offset)
	n.maybeCrash()
	n.writeCheckpoint(r.key, checkpoint{state: next, behind: behind})
	n.maybeCrash()
	// Crashes while buffered operations are being applied would otherwise be rare, so inject extra
	// ones.
	if r.incomplete() && w.oneIn(4) {
		panic(crashed{node: n})
	}
}
