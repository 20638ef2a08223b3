package simjournal

import (
	"fmt"
	"slices"

	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/messages"
)

// slot identifies the place in a partition's log for which the leader sent a batch directly to its
// followers. It consists of the partition's generation at that time and the batch's
// base offset.
type slot struct{ generation, base int64 }

func (r *replica) nextSlot() slot { return slot{r.state.Generation, r.state.LogEnd} }

// transfer is a batch that a leader sends directly to the replicas. Once a majority has stored the
// batch, the leader proposes a Commit, the journal operation that makes it readable.
type transfer struct {
	slot
	batch        batch
	quorum       int
	acknowledged map[messages.NodeID]bool // The replicas whose acknowledgement the leader has received.
	// The replicas that really stored the batch. Only the simulation's checks read this field.
	stored   map[messages.NodeID]bool
	finished bool // The leader has proposed a Commit, or has sent the batch through the journal instead.
}

// promise records what a replica guarantees by acknowledging a directly sent batch. Even after a
// power failure, the replica must have the batch with this id, and every batch that the journal
// committed up to position. Only the simulation's checks read promises.
type promise struct {
	id       uint64
	position int64
}

// proposeStaged sends an append's batch directly to the replicas listed in the leader's metadata,
// which may be outdated. Once a majority has the batch, the leader proposes a Commit. After a
// timeout, it sends the batch through the journal instead.
func (n *node) proposeStaged(r *replica, op journal.Operation, then func(result)) {
	w := n.w
	replicas := n.image.parts[r.key.TopicID[0]].replicas
	x := n.newProposal(r, op, then)
	t := &transfer{
		slot: r.nextSlot(), batch: batch{base: op.Base, end: op.End, id: x.id}, quorum: len(replicas)/2 + 1,
		acknowledged: make(map[messages.NodeID]bool), stored: make(map[messages.NodeID]bool),
	}
	x.transfer = t
	r.lastSent = t.slot
	for _, id := range replicas {
		if id != n.id {
			follower := w.nodes[id]
			w.sendDirect(n, follower, fmt.Sprintf("receives transfer %d", x.id), func() { follower.receiveTransfer(x) })
		}
	}
	if r.stage(t) {
		n.countAcknowledgement(x, n.id)
	} else {
		t.finished = true // A leader commits only batches that it has stored itself.
		n.completeProposal(x, unknown)
	}
	n.scheduleFallback(x)
}

// scheduleFallback sends the batch through the journal if a majority of the replicas has not
// acknowledged it after a random time.
func (n *node) scheduleFallback(x *proposal) {
	n.schedule("checks the timeout of a transfer", func() {
		switch {
		case x.hasResult() || x.transfer.finished:
		case n.w.rng.IntN(8) > 0:
			n.scheduleFallback(x)
		default:
			x.transfer.finished = true
			n.w.count.fallbacks++
			n.submit(x)
		}
	})
}

// sendDirect sends a message between nodes. It may be lost, duplicated, or delayed beyond a restart
// of either node.
func (sim *simulation) sendDirect(from, to *node, name string, receive func()) {
	if from.cutFromPeers || to.cutFromPeers || sim.oneIn(12) {
		return
	}
	if sim.oneIn(5) {
		sim.delayed = append(sim.delayed, func() { to.schedule(name, receive) })
		if sim.oneIn(2) {
			return
		}
	}
	to.schedule(name, receive)
}

// releaseDelayed delivers one of the messages that the network has held back.
func (sim *simulation) releaseDelayed() {
	if len(sim.delayed) > 0 {
		i := sim.rng.IntN(len(sim.delayed))
		sim.delayed[i]()
		sim.delayed = slices.Delete(sim.delayed, i, i+1)
	}
}

// receiveTransfer stores and acknowledges a batch sent directly by the leader, if the batch's base
// offset and generation equal the follower's log end and generation. Otherwise the
// follower either waits for the journal and retries, or drops the batch.
func (n *node) receiveTransfer(x *proposal) {
	w := n.w
	r := n.replicas[x.key]
	t := x.transfer
	if r == nil || !r.inSync() {
		return
	}
	if shard := shardOf(x.key); r.nextSlot() != t.slot && w.streams[shard].up && !n.shards[shard].stopped &&
		w.rng.IntN(4) > 0 {
		n.fetchMissing(shard)
		n.schedule("retries a transfer after waiting for the journal", func() { n.receiveTransfer(x) })
		return
	}
	if t.base != r.state.LogEnd || (t.generation != r.state.Generation && !w.fault.stageAnyGeneration) || !r.stage(t) {
		return
	}
	w.sendDirect(n, x.node, fmt.Sprintf("receives node %d's acknowledgement of transfer %d", n.id, x.id), func() {
		x.node.countAcknowledgement(x, n.id)
	})
}

func (n *node) countAcknowledgement(x *proposal, from messages.NodeID) {
	if r := n.replicas[x.key]; n.w.fault.acknowledgeByOffset && r != nil && r.pending != nil &&
		r.pending.transfer != nil && r.pending.op.Base == x.op.Base {
		x = r.pending
	}
	t := x.transfer
	if x.hasResult() || t.finished {
		return
	}
	t.acknowledged[from] = true
	if len(t.acknowledged) < t.quorum {
		return
	}
	t.finished = true
	x.op.Kind = journal.OpCommit
	x.op.Size = int32(len(x.op.Batches))
	x.op.Digest = x.id
	x.op.Batches = nil
	n.submit(x)
}

// stage stores an uncommitted batch after the end of the log and syncs the whole log. The
// deliberate bug acknowledgeUnsynced skips the sync. The result is false after a disk failure.
func (r *replica) stage(t *transfer) bool {
	if r.log.staged != t.batch {
		r.log.staged = t.batch
		r.log.stagedSynced = false
	}
	r.stagedFor = r.nextSlot()
	r.n.maybeCrash()
	if !r.n.w.fault.acknowledgeUnsynced && !r.syncOrFallBehind() {
		return false
	}
	t.stored[r.n.id] = true
	r.log.promises = append(r.log.promises, promise{t.batch.id, r.state.Sequence})
	r.n.maybeCrash()
	return true
}

// saveStaged moves the uncommitted batch of a replica that is behind to l.tails.
func (r *replica) saveStaged() {
	if l := r.log; l.staged != (batch{}) && !r.catchUp.CaughtUp() {
		l.tails = append(l.tails, []batch{l.staged})
		r.discardStaged()
	}
}

// tryFlush is flush for a disk that may be broken.
func (r *replica) tryFlush() bool {
	if r.log.failed = !r.log.writable(); !r.log.failed {
		r.flush()
	}
	return !r.log.failed
}

// syncOrFallBehind flushes the log, and tells the machine about a failure.
func (r *replica) syncOrFallBehind() bool {
	if r.catchUp.State() == catchup.Unannounced || r.tryFlush() {
		return true
	}
	r.catchUp.SyncFailed(r.n.shards[shardOf(r.key)].applied.Sequence, errDisk)
	return false
}

// discardStaged removes the uncommitted batch after the log end. The removal is durable unless the
// deliberate bug discardUnsynced is enabled, in which case a power failure restores the batch.
func (r *replica) discardStaged() {
	if r.n.w.fault.discardUnsynced && r.log.stagedSynced {
		r.log.discarded = r.log.staged
	}
	r.log.staged = batch{}
	r.log.stagedSynced = false
}

// flush syncs the log. It also deletes the batches that crash recovery set aside (l.tails), once
// the log has grown back past them. The deliberate bug deleteTailEarly deletes them regardless.
func (r *replica) flush() {
	l := r.log
	l.synced = l.end
	l.stagedSynced = l.staged != batch{}
	l.discarded = batch{}
	l.tails = slices.DeleteFunc(l.tails, func(tail []batch) bool {
		return tail[len(tail)-1].end <= l.end || r.n.w.fault.deleteTailEarly
	})
}

// rollBack truncates a log after a crash to end, the log end offset in its checkpoint. It first
// saves the removed batches in l.tails. Replaying the journal needs them, because the journal does
// not contain batches that the leader sent directly. The deliberate bugs noTail and overwriteTail
// lose the saved batches.
func (r *replica) rollBack(end int64) {
	l := r.log
	fault := r.n.w.fault
	if tail := l.batchesFrom(end, len(l.batches)); len(tail) > 0 && !fault.noTail {
		if fault.overwriteTail {
			l.tails = nil
		}
		l.tails = append(l.tails, tail)
	}
	l.truncate(end)
}

// commit appends the batch that the Commit operation op identifies by offsets and digest. It looks
// at the uncommitted batch that the leader last sent and at the batches that crash recovery set
// aside. It returns false if the replica does not have the batch.
func (r *replica) commit(position int64, op journal.Operation) bool {
	w := r.n.w
	l := r.log
	candidates := append([]batch{l.staged}, slices.Concat(l.tails...)...)
	i := slices.IndexFunc(candidates, func(b batch) bool {
		return b.base == op.Base && b.end == op.End && (b.id == op.Digest || w.fault.noDigest)
	})
	if i < 0 {
		w.count.missedCommits++
		conflicts := func(p promise) bool { return p.id == op.Digest || p.position >= position }
		if slices.ContainsFunc(l.promises, conflicts) {
			w.fail("node %d lost batch %d of %s, which it had acknowledged", r.n.id, op.Digest, r.key)
		}
		return false
	}
	if err := l.append(candidates[i]); err != nil {
		w.fail("node %d: %s: %v", r.n.id, r.key, err)
	}
	if i > 0 {
		w.count.tailCommits++
		return true
	}
	if l.stagedSynced {
		l.synced = l.end
	}
	l.staged = batch{}
	l.stagedSynced = false
	return true
}

// hasLostStagedBatch reports whether the node's log was replaced after it had stored a batch whose Commit may follow
// the state s. The replica is in sync until it receives that Commit, but must then copy the batch from a peer.
func (n *node) hasLostStagedBatch(key messages.PartitionKey, s journal.State) bool {
	return slices.ContainsFunc(n.w.proposals, func(x *proposal) bool {
		t := x.transfer
		if x.key != key || t == nil || !t.stored[n.id] || t.generation != s.Generation || t.base != s.LogEnd {
			return false
		}
		return !slices.ContainsFunc(n.disk.logs[key].promises, func(p promise) bool { return p.id == x.id })
	})
}

// isEstablishedLeader reports whether the node is in sync and has taken over as leader at the
// partition's current epoch. Only such a replica is certain to have all committed batches, because
// the journal may still commit a batch that a follower never received.
func (n *node) isEstablishedLeader(p imagePart) bool {
	r := n.replicas[p.key]
	return r != nil && r.catchUp.CaughtUp() && r.state.Node == n.id && r.state.Epoch == p.epoch
}
