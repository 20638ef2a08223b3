package simjournal

import (
	"slices"

	"kagami/cluster/journal"
	"kagami/messages"
)

// bufferedMax limits the operations that an out-of-sync replica buffers. It is small so that
// overflows are exercised.
const bufferedMax = 20

// replicaStatus says how a replica's log relates to the journal.
type replicaStatus int8

const (
	// inSync means that the replica applies operations as they arrive.
	inSync replicaStatus = iota + 1
	// awaitingBaseline means that the log was written by a single-node cluster, and that the
	// journal operation that adopts this log (the baseline) has not been applied yet.
	awaitingBaseline
	// missingOperations means that the replica is behind. It buffers new operations until it has
	// copied a peer's log.
	missingOperations
)

func (s replicaStatus) String() string {
	return [...]string{inSync: "in sync", awaitingBaseline: "awaiting its baseline", missingOperations: "missing operations"}[s]
}

// replica is a node's copy of one partition.
type replica struct {
	n       *node
	key     messages.PartitionKey
	state   journal.State
	status  replicaStatus
	log     *modelLog // The node's disk points to the same log, so it survives a crash.
	claimed bool      // Since it last started, this node has recorded itself in the journal as the leader.
	dirty   bool
	pending *proposal

	stagedFor slot // The generation and base offset for which the uncommitted batch in log.staged was stored.
	// lastSent is the generation (fencing token) and base offset of the last batch that this node
	// has sent directly to its followers since it started.
	lastSent slot

	buffer        []bufferedOperation
	bufferedAfter int64 // The buffer has all of the partition's operations after this journal position.
	copy          *copySession
	// replaying is set while the buffered operations are applied after a copy. A crash during that
	// time must leave the replica marked as behind.
	replaying bool

	changed bool // The replica has changed since it was last compared with the reference model.
}

type bufferedOperation struct {
	position int64
	op       journal.Operation
}

// openReplica recovers a replica from the disk.
func (n *node) openReplica(key messages.PartitionKey) {
	shard := shardOf(key)
	log, cp := n.disk.logs[key], checkpoint{}
	cp, known := n.disk.checkpoints[key]
	before, skipped := n.shards[shard].skipped[key]
	if log == nil {
		log = &modelLog{}
		n.disk.logs[key] = log
	}
	r := &replica{n: n, key: key, log: log, state: journal.NewState(), status: inSync, changed: true}
	n.replicas[key] = r
	n.list = append(n.list, r)
	r.bufferedAfter = journal.At(n.shards[shard].applied.Sequence+1, 0) - 1
	switch {
	case known && cp.direct:
		r.state, r.status = cp.state, awaitingBaseline
	case known && skipped:
		n.disk.markSkipped(key, before)
		r.restore(n.disk.checkpoints[key])
	case known:
		r.restore(cp)
	case n.w.fault.alwaysNew || n.isNewPartition(key):
		r.rollBack(0)
	default:
		log.restartAt(0)
		r.fallBehind()
		n.disk.markSkipped(key, before)
	}
	n.w.tracef("node %d opens %s: %+v, log %d to %d, %s", n.id, key, r.state, log.start, log.end, r.status)
}

func (n *node) isNewPartition(key messages.PartitionKey) bool {
	sh := n.shards[shardOf(key)]
	_, known := n.disk.checkpoints[key]
	_, skipped := sh.skipped[key]
	return journal.StartsEmpty(key, sh.applied.Covered, known || skipped)
}

// restore sets the replica's state from cp. It finishes a truncation that a crash interrupted, and
// removes the batches above the checkpoint's log end.
func (r *replica) restore(cp checkpoint) {
	r.state = cp.state
	if cp.pending != 0 {
		r.truncate(cp.pending, cp.pendingOffset)
		r.n.writeCheckpoint(r.key, checkpoint{state: cp.state, behind: cp.behind})
	}
	if !cp.behind || !r.n.w.fault.trustBehindTail {
		r.rollBack(cp.state.LogEnd)
	}
	if cp.behind {
		r.fallBehind()
		return
	}
	if r.log.end != cp.state.LogEnd {
		// This mismatch is normally a violation. If the test has enabled a deliberate bug, mark the
		// replica as behind instead, so that the run reaches the violation that the test expects.
		if r.n.w.fault != (faults{}) {
			r.fallBehind()
			return
		}
		r.n.w.fail("node %d: log of %s ends at %d, its checkpoint says %d", r.n.id, r.key, r.log.end, cp.state.LogEnd)
	}
	r.log.raiseStart(cp.state.LogStart)
	r.state.LogStart = r.log.start
}

func (r *replica) truncate(kind journal.OpKind, offset int64) {
	r.discardStaged()
	r.log.tails, r.log.discarded = nil, batch{}
	if kind == journal.OpRestartAt {
		r.log.restartAt(offset)
	} else {
		r.log.truncate(offset)
	}
}

func (r *replica) checkpoint() checkpoint {
	return checkpoint{state: r.state, behind: r.status == missingOperations}
}

func (r *replica) canPropose() bool {
	return r.claimed && r.status != missingOperations && r.state.Node == r.n.id && r.pending == nil && !r.n.shards[shardOf(r.key)].stopped
}

func (r *replica) fallBehind() {
	r.n.w.count.behind++
	r.discardStaged()
	r.log.promises = nil
	r.status, r.claimed, r.buffer, r.copy = missingOperations, false, nil, nil
}

// markMissed marks the replica as out of sync, in memory and on disk, because it missed the journal
// operations up to position. rewound means that the stream was restored from an older copy, so the
// log may reflect operations that the stream no longer has.
func (r *replica) markMissed(position int64, rewound bool) {
	if r.status == awaitingBaseline {
		return // The journal has no operations for this partition yet.
	}
	r.fallBehind()
	r.bufferedAfter = position
	if rewound {
		r.state.Sequence = 0
	}
	r.n.disk.checkpoints[r.key] = r.checkpoint()
}

// apply handles an operation from the stream and returns the result for its proposer. x is the
// operation's proposal if this node proposed it and is still waiting, and nil otherwise.
func (r *replica) apply(position int64, op journal.Operation, x *proposal) result {
	w := r.n.w
	switch {
	case r.status == missingOperations && w.fault.dropOldOperations && position <= r.state.Sequence:
		return unknown
	case r.status == missingOperations: // Buffer even operations that were already applied, because the state copied from another node may predate them.
		if len(r.buffer) >= bufferedMax {
			r.buffer, r.bufferedAfter = nil, position
		} else {
			r.buffer = append(r.buffer, bufferedOperation{position, op})
		}
		return unknown
	case position <= r.state.Sequence && r.status != awaitingBaseline:
		return unknown // The replica's state already includes this operation.
	}
	before := r.state.Generation
	a := r.execute(position, op)
	if x == nil && r.pending != nil && r.state.Generation != before && r.pending.op.Kind != journal.OpClaim && r.status != missingOperations {
		// The operation has changed the fencing token, so the pending proposal can never be
		// accepted.
		r.n.completeProposal(r.pending, refused)
	}
	if x != nil && a == done && op.Kind == journal.OpClaim {
		r.claimed = true
		w.count.claims++
	}
	return a
}

// execute validates an operation and applies it if it is accepted.
func (r *replica) execute(position int64, op journal.Operation) result {
	w := r.n.w
	state := r.state
	if r.status == awaitingBaseline {
		// The log comes from a single-node cluster and the journal does not know it yet, so judge
		// the operation against an empty partition.
		state = journal.NewState()
	}
	next, verdict := w.decide(state, position, op)
	r.dirty, r.changed = true, true
	if verdict != journal.Accepted {
		if r.status == awaitingBaseline {
			w.fail("node %d: %s of %s before its baseline: %s", r.n.id, op.Kind, r.key, verdict)
		}
		r.state = next
		r.adoptLogStart()
		return refused
	}
	switch op.Kind {
	case journal.OpAppend:
		if err := r.log.append(batch{base: r.state.LogEnd, end: next.LogEnd, id: decodeProposalID(op.Batches)}); err != nil {
			w.fail("node %d: %s: %v", r.n.id, r.key, err)
		}
	case journal.OpCommit:
		if !r.commit(position, op) {
			r.fallBehind()
			r.bufferedAfter = position
			return unknown
		}
	case journal.OpTruncate, journal.OpRestartAt:
		r.applyTruncation(next, op)
	case journal.OpRaiseLogStart:
		r.raiseLogStart(next.LogStart)
	case journal.OpBaseline:
		if r.status != awaitingBaseline {
			r.state = next
			r.fallBehind()
			r.bufferedAfter = position
			return done
		}
		// The log from the former single-node cluster is now part of the journal. Write a
		// checkpoint immediately. Otherwise a crash after the next append would replay this
		// operation onto a longer log.
		r.status, r.log.synced = inSync, r.log.end
		if !w.fault.lateBaseline {
			r.n.writeCheckpoint(r.key, checkpoint{state: next})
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
	return done
}

// raiseLogStart advances the log start offset. It first writes a checkpoint if offset is above the
// checkpointed log end. Otherwise the replay after a crash would try to commit batches that have
// already been deleted.
func (r *replica) raiseLogStart(offset int64) {
	if offset > r.n.disk.checkpoints[r.key].state.LogEnd && !r.n.w.fault.startAboveCheckpoint {
		r.flush()
		r.n.writeCheckpoint(r.key, checkpoint{state: r.state, behind: r.replaying})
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
	w, n := r.n.w, r.n
	behind := r.replaying && !w.fault.completeTooEarly
	noOp := op.Kind == journal.OpTruncate && op.Offset >= r.log.end || op.Kind == journal.OpRestartAt && r.log.start == op.Offset && r.log.end == op.Offset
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
	// Crashes while buffered operations are being replayed would otherwise be rare, so inject extra
	// ones.
	if r.replaying && w.oneIn(4) {
		panic(crashed{node: n})
	}
}

// copySession tracks the copy of a replica from another node.
type copySession struct {
	from        *node
	incarnation int
	truncatedAt int64
	begun       bool
}

// chunk is a part of a peer's log, together with the peer's state and journal position.
type chunk struct {
	state    journal.State
	position int64
	batches  []batch
}

// requestNextChunk picks a random out-of-sync replica and requests the next part of its log from a
// peer.
func (n *node) requestNextChunk() {
	var behind []*replica
	for _, r := range n.list {
		if r.status == missingOperations && !n.shards[shardOf(r.key)].stopped {
			behind = append(behind, r)
		}
	}
	if len(behind) == 0 {
		return
	}
	r := behind[n.w.rng.IntN(len(behind))]
	if c := r.copy; c == nil || !c.from.running() || c.from.incarnation != c.incarnation || n.w.oneIn(10) {
		from := n.w.nodes[n.w.rng.IntN(len(n.w.nodes))]
		if from == n || !from.running() {
			return
		}
		r.copy = &copySession{from: from, incarnation: from.incarnation}
	}
	c, offset, minPosition := r.copy, r.log.end, r.bufferedAfter
	c.from.schedule("receives a chunk request", func() {
		p, ok := c.from.serveChunk(r.key, offset, minPosition)
		if !ok || n.cutFromPeers || c.from.cutFromPeers || n.w.oneIn(10) {
			if r.copy == c {
				r.copy = nil
			}
			return
		}
		if !n.up {
			return
		}
		n.schedule("receives a chunk", func() {
			if n.replicas[r.key] == r && r.status == missingOperations && r.copy == c && offset == r.log.end {
				r.applyChunk(p)
			}
		})
	})
}

// emptyUntil returns the journal position up to which the node knows that a partition had no
// operations. ok is false if it knows none. The node must not have a replica of the partition.
func (n *node) emptyUntil(key messages.PartitionKey) (position int64, ok bool) {
	sh := n.shards[shardOf(key)]
	if n.isNewPartition(key) {
		return journal.At(sh.applied.Sequence+1, 0) - 1, true
	}
	position = sh.skipped[key]
	if cp, known := n.disk.checkpoints[key]; known && cp.behind && cp.state.Generation == 0 {
		position = cp.state.Sequence
	}
	return position, position > 0
}

// serveChunk handles a peer's request to copy a partition. It returns the local replica's state and
// up to three batches from offset on. It returns false if the replica is out of sync or this node
// has not applied the journal up to minPosition.
//
// A node without a replica returns an empty state if it knows that the partition had no operations
// up to minPosition. A new partition can then recover even if all its replicas missed journal
// messages.
func (n *node) serveChunk(key messages.PartitionKey, offset, minPosition int64) (chunk, bool) {
	r, sh := n.replicas[key], n.shards[shardOf(key)]
	if r == nil && n.current && key.CreatedAt < n.image.end && !n.image.isDeleted(key) && !sh.stopped {
		if position, ok := n.emptyUntil(key); ok && position >= minPosition {
			return chunk{state: journal.NewState(), position: position}, true
		}
	}
	if r == nil || r.status != inSync || sh.stopped {
		return chunk{}, false
	}
	p := chunk{state: r.state, position: max(r.state.Sequence, journal.At(sh.applied.Sequence+1, 0)-1)}
	if p.position < minPosition {
		return chunk{}, false
	}
	if offset >= r.log.start && offset < r.log.end {
		p.batches = slices.Clone(r.log.batchesFrom(offset, 3))
	}
	return p, true
}

// applyChunk appends batches copied from a peer. Once the log is as long as the peer's, the replica
// adopts the peer's state and applies the operations that it buffered during the copy.
func (r *replica) applyChunk(p chunk) {
	c, w := r.copy, r.n.w
	if !c.begun || p.state.TruncatedAt != c.truncatedAt || r.log.end < p.state.LogStart {
		theirs := p.state
		theirs.Sequence = max(theirs.Sequence, p.position)
		if !journal.Extends(r.state, r.log.end, theirs) {
			r.log.restartAt(p.state.LogStart)
			r.state.Sequence, r.state.LogEnd, p.batches = p.state.TruncatedAt, r.log.end, nil
		} else {
			r.log.raiseStart(p.state.LogStart)
		}
		c.begun, c.truncatedAt = true, p.state.TruncatedAt
		r.n.writeCheckpoint(r.key, r.checkpoint())
		r.n.maybeCrash()
	}
	for _, b := range p.batches {
		if b.base < r.log.end || b.end > p.state.LogEnd {
			continue
		}
		if err := r.log.append(b); err != nil {
			w.fail("node %d copies %s: %v", r.n.id, r.key, err)
		}
	}
	r.state.LogEnd = r.log.end
	r.n.maybeCrash()
	if r.log.end < p.state.LogEnd {
		return
	}
	if r.log.end > p.state.LogEnd {
		// Abandon this copy attempt, because the local log is already longer than the peer's log
		// was when it sent this chunk.
		r.copy = nil
		return
	}
	state, ok := journal.Install(p.state, p.position, r.bufferedAfter)
	if !ok {
		// The peer's state is too old to continue with the buffered operations. Abandon this copy
		// attempt, so that a later one can use a peer that is further ahead.
		r.copy = nil
		return
	}
	if w.fault.wrongCopy {
		state.Sequence = journal.At(r.n.shards[shardOf(r.key)].applied.Sequence+1, 0) - 1
	}
	r.log.raiseStart(state.LogStart)
	r.flush()
	r.n.maybeCrash()
	w.count.copies++
	w.tracef("node %d has copied %s from node %d: %+v", r.n.id, r.key, c.from.id, state)
	buffered := r.buffer
	r.state, r.status, r.buffer, r.copy, r.dirty, r.changed = state, inSync, nil, nil, true, true
	// An earlier chunk of the copy may have raised the log's start offset above the one in the
	// peer's state, so update the state from the log.
	r.adoptLogStart()
	// The buffer is lost in a crash, and the restarted node may resume the stream after the
	// buffered operations. The replica therefore stays marked as out of sync on disk until those
	// operations are applied and flushed.
	r.replaying = true
	for _, k := range buffered {
		r.apply(k.position, k.op, nil)
	}
	r.replaying = false
	r.flush()
	r.n.maybeCrash()
	r.n.writeCheckpoint(r.key, r.checkpoint())
	r.n.maybeCrash()
}
