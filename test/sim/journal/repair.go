package simjournal

import (
	"errors"
	"slices"

	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/messages"
)

var errDisk = errors.New("the disk has failed")

// Local implements catchup.Replica.
func (r *replica) Local() catchup.Local {
	return catchup.Local{
		State:        r.state,
		Checkpointed: r.n.disk.checkpoints[r.key].state,
		LogStart:     r.log.start,
		LogEnd:       r.log.end,
	}
}

// Perform implements catchup.Replica.
func (r *replica) Perform(e catchup.Effect) error {
	switch e {
	case catchup.RollBack:
		if r.n.w.oneIn(4) {
			return errDisk
		}
		r.state = r.n.disk.checkpoints[r.key].state
		r.rollBack(r.state.LogEnd)
		r.adoptLogStart()
		r.n.maybeCrash()
	case catchup.StoreCheckpoint:
		if !r.tryFlush() {
			return errDisk
		}
		r.n.maybeCrash()
		r.n.writeCheckpoint(r.key, checkpoint{state: r.state})
		r.n.maybeCrash()
	case catchup.MarkChanged:
		r.dirty = true
	case catchup.ScheduleRepair:
		if !r.repairing {
			r.repairing = true
			r.n.schedule("repairs a replica", r.repair)
		}
	case catchup.StartBuffer, catchup.ReplayFromBuffer, catchup.ReplayFromCheckpoint: // performed by the machine
	}
	return nil
}

// Moved implements catchup.Replica.
func (r *replica) Moved(t *catchup.Transition) {
	w := r.n.w
	w.taken[t.Name]++
	if w.tracing {
		w.tracef("node %d: %s: %s to %s: %+v, log %d to %d",
			r.n.id, r.key, t.Name, r.catchUp.State(), r.state, r.log.start, r.log.end)
	}
	r.changed = true
	r.claimed = r.claimed && r.catchUp.CaughtUp()
	if r.catchUp.NeedsPeer() {
		r.log.promises = nil
	}
}

// retryRepairs repeats the node's unfinished repairs, and its attempts to open replicas.
func (n *node) retryRepairs() {
	for _, key := range slices.Clone(n.unopened) {
		n.openReplica(key, false)
		n.removeUnassigned()
	}
	for _, r := range n.list {
		if r.log.damaged {
			r.replaceDamaged()
		}
		if r.repairing {
			r.repair()
		}
	}
}

// repair makes one attempt to bring the replica in sync, in the same steps as package replica.
func (r *replica) repair() {
	n := r.n
	shard := shardOf(r.key)
	if r.repairing = n.replicas[r.key] == r && !r.catchUp.CaughtUp(); !r.repairing {
		return
	}
	if n.shards[shard].stopped && !r.catchUp.PinsJournal() {
		return
	}
	if r.copy != nil {
		if !n.w.oneIn(4) {
			return
		}
		r.failCopy() // The request has timed out.
	}
	if journal.SequenceOf(r.catchUp.BufferAfter()) > n.w.streams[shard].lastSequence() {
		n.sendHeartbeat(shard) // The repair waits for the next message, and real streams are never idle.
	}
	err := r.recoverLog()
	if err == nil {
		err = r.replay()
	}
	if err == nil {
		err = r.catchUp.ApplyBuffer()
	}
	switch {
	case err != nil && r.catchUp.PinnedLong() && n.isSpare(r.key):
		if p, ok := r.fetchChunk(nil, r.log.end); ok {
			r.catchUp.PeerHas(p.Position)
		}
	case err == nil && r.catchUp.NeedsPeer():
		r.requestChunk(&copySession{from: r.intactPeer}, r.log.end)
	}
}

// recoverLog makes the log writable after a failed sync, which may have lost unsynced batches. If another
// node has the records, it may also find that synced batches are gone.
func (r *replica) recoverLog() error {
	l := r.log
	w := r.n.w
	if l.broken {
		return errDisk
	}
	r.saveStaged()
	if l.failed {
		if w.oneIn(3) && r.n.isSpare(r.key) {
			l.synced = l.start
			l.promises = nil
			l.damaged = true
		}
		l.loseUnsynced(w.rng)
		l.failed = false
	}
	if w.fault.noRollBack {
		return nil
	}
	return r.catchUp.Renewed(r.n.disk.records[shardOf(r.key)].Needs)
}

// replay rereads the journal for a replica that is Replaying. It may time out after any message.
func (r *replica) replay() (err error) {
	n := r.n
	s := r.n.w.streams[shardOf(r.key)]
	next, last, ok := r.catchUp.ReplayRange()
	if !ok || !s.up || n.cutFromJournal {
		return nil
	}
	trimmed := false
	for err == nil && !trimmed && next <= min(last, s.lastSequence()) && !n.w.oneIn(30) {
		operations := []journal.CarriedOperation(nil)
		through := next
		if next < s.first {
			through = min(s.first-1, last)
			operations, ok = s.carried().Between(r.key, next, through)
			trimmed = !ok
		} else if m := s.message(next); !preparesTrim(m) {
			for i, e := range m.Entries {
				if e.Key == r.key {
					operations = append(operations, journal.CarriedOperation{Position: journal.At(next, i), Op: e.Op})
				}
			}
		}
		for i := 0; i < len(operations) && err == nil; i++ {
			err = r.catchUp.Replay(operations[i].Position, operations[i].Op)
		}
		if err == nil && !trimmed {
			next = through + 1
		}
	}
	r.catchUp.Replayed(next, trimmed)
	return err
}

// copySession is one attempt to copy a log.
type copySession struct {
	from *node // The only node that may supply chunks, or nil for any.
}

// chunk is a part of a peer's log in flight to the replica r. It implements catchup.ChunkWriter.
type chunk struct {
	catchup.Chunk
	r       *replica
	batches []batch
}

// fetchChunk reads up to three batches from a random peer that is in sync and has reached the start of
// the replica's buffer. If only is not nil, it is the only peer that is asked.
func (r *replica) fetchChunk(only *node, offset int64) (chunk, bool) {
	nodes := r.n.w.nodes
	first := r.n.w.rng.IntN(len(nodes))
	for i := range nodes {
		n := nodes[(first+i)%len(nodes)]
		if (only != nil && n != only) || !r.canCopyFrom(n) {
			continue
		}
		if p := n.replicas[r.key].readChunk(offset); p.Position >= r.catchUp.BufferAfter() {
			return p, true
		}
	}
	return chunk{}, false
}

func (r *replica) canCopyFrom(n *node) bool {
	peer := n.replicas[r.key]
	return n != r.n && n.running() && !n.cutFromPeers && !r.n.cutFromPeers && peer != nil && peer.inSync() &&
		!peer.log.damaged && !n.shards[shardOf(r.key)].stopped
}

func (r *replica) readChunk(offset int64) chunk {
	position := max(r.state.Sequence, journal.At(r.n.shards[shardOf(r.key)].applied.Sequence+1, 0)-1)
	p := chunk{Chunk: catchup.Chunk{Offset: offset, State: r.state, Position: position, Start: r.state.LogStart}}
	if offset >= r.log.start && offset < r.log.end {
		p.batches = r.log.batchesFrom(offset, 3)
	}
	return p
}

// requestChunk reads a chunk from a peer now, and stores it in a later step.
func (r *replica) requestChunk(c *copySession, offset int64) {
	if r.catchUp.State() != catchup.Replacing {
		c.from = nil
	}
	p, ok := r.fetchChunk(c.from, offset)
	if !ok || r.n.w.oneIn(10) {
		r.failCopy()
		r.startEmptyIfAllBlank()
		return
	}
	r.copy = c
	r.n.schedule("receives a chunk", func() {
		if r.n.replicas[r.key] != r || r.copy != c {
			return
		}
		r.copy = nil
		if next, err := r.applyChunk(p); err != nil {
			r.failCopy()
		} else if r.catchUp.NeedsPeer() {
			r.requestChunk(c, next)
		}
	})
}

func (r *replica) applyChunk(p chunk) (next int64, err error) {
	if !r.log.writable() {
		return 0, errDisk
	}
	r.saveStaged()
	p.r = r
	return r.catchUp.Copy(p.Chunk, p)
}

func (r *replica) failCopy() {
	r.copy = nil
	r.catchUp.CopyFailed()
}

// startEmptyIfAllBlank tells the machine if no replica of the partition has any state. If the replica
// must then wait for an operator although it has missed no operation, the final phase of the run plays
// that operator. A real node often learns it by itself, from a journal.Mark.
func (r *replica) startEmptyIfAllBlank() {
	n := r.n
	if r.key == metaKey || !r.catchUp.Blank() || r.key.CreatedAt >= n.image.end || n.image.isDeleted(r.key) {
		return
	}
	for _, id := range n.image.parts[r.key.TopicID[0]].replicas {
		if peer := n.w.nodes[id].replicas[r.key]; peer == nil || !peer.catchUp.Blank() {
			return
		}
	}
	// The repair continues after a disk error.
	_ = r.catchUp.AllBlank(journal.StartsEmpty(r.key, n.shards[shardOf(r.key)].applied.Covered, r.mustCopy))
	if n.w.healing && r.catchUp.Blank() &&
		n.w.oracleOf(r.key).snapshotAt(r.catchUp.BufferAfter()).state.Generation == 0 {
		_ = r.catchUp.Adopted()
	}
}

// Empty implements catchup.ChunkWriter.
func (p chunk) Empty(s journal.State) error {
	r := p.r
	r.n.writeCheckpoint(r.key, checkpoint{
		state:         s,
		behind:        true,
		pending:       journal.OpRestartAt,
		pendingOffset: s.LogStart,
	})
	r.n.maybeCrash()
	r.log.restartAt(s.LogStart)
	r.state = s
	r.log.damaged = false
	r.n.writeCheckpoint(r.key, r.checkpoint())
	r.n.maybeCrash()
	return nil
}

// Append implements catchup.ChunkWriter.
func (p chunk) Append() error {
	r := p.r
	for _, b := range p.batches {
		if err := r.log.append(b); err != nil {
			r.n.w.fail("node %d copies %s: %v", r.n.id, r.key, err)
		}
		r.state.LogEnd = r.log.end
		r.dirty = true
	}
	r.log.raiseStart(p.State.LogStart)
	r.n.maybeCrash()
	return nil
}

// Adopt implements catchup.ChunkWriter.
func (p chunk) Adopt(s journal.State) {
	p.r.state = s
	if p.r.n.w.fault.wrongCopy {
		p.r.state.Sequence = journal.At(p.r.n.shards[shardOf(p.r.key)].applied.Sequence+1, 0) - 1
	}
}

// disturbDisk breaks, mends or damages one of the node's logs, or replaces the node's whole disk.
func (n *node) disturbDisk() {
	w := n.w
	r := n.randomLedReplica()
	if r == nil || w.oneIn(2) {
		r = n.randomReplica()
	}
	switch p := w.rng.IntN(100); {
	case p < 25:
		n.mendDisk()
	case p < 35 && !n.up:
		n.replaceDisk(newDisk())
	case p < 90 && (!n.up || !n.current):
		n.breakClosedLogs()
	case r == nil || (r.key == metaKey && !w.oneIn(5)): // Little else happens while the metadata log is unavailable.
	case p < 90:
		w.tracef("node %d: the disk of %s breaks", n.id, r.key)
		r.log.broken = true
		if w.oneIn(2) && n.running() { // A background flush notices the failure first.
			r.syncOrFallBehind()
		}
	case n.isSpare(r.key):
		w.tracef("node %d: a segment of %s is damaged", n.id, r.key)
		r.log.damaged = true
		r.replaceDamaged()
	}
}

// breakClosedLogs breaks the topic logs of a node that has yet to open them, so that opening them fails.
func (n *node) breakClosedLogs() {
	n.w.tracef("node %d: the disk of its topics breaks", n.id)
	for key, l := range n.disk.logs {
		l.broken = l.broken || key != metaKey
	}
}

func (n *node) mendDisk() {
	n.w.tracef("node %d: its disk works", n.id)
	for _, l := range n.disk.logs {
		l.broken = false
	}
}

// replaceDamaged starts to replace a damaged log, if a peer has an intact one.
func (r *replica) replaceDamaged() {
	if i := slices.IndexFunc(r.n.w.nodes, r.canCopyFrom); i >= 0 && !r.catchUp.NeedsPeer() &&
		!r.n.shards[shardOf(r.key)].stopped {
		r.intactPeer = r.n.w.nodes[i]
		r.catchUp.Replace(r.n.shards[shardOf(r.key)].applied.Sequence)
	}
}

// isSpare reports whether every committed record of a partition is certain to survive without this node's
// replica. The simulation destroys synced data only then, so that no run needs an unclean election.
func (n *node) isSpare(key messages.PartitionKey) bool {
	w := n.w
	if key == metaKey {
		return len(w.otherReplicas(key, n)) > 0
	}
	img := w.imageOf(&w.oracleOf(metaKey).log)
	return img.isDeleted(key) ||
		(key.CreatedAt < img.end && w.canSpare(img.parts[key.TopicID[0]], n) && !w.metadataPending())
}
