package simjournal

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/messages"
)

// disk is the node state that survives a crash. Writes to a log are durable only after a sync.
// Writes to the other fields are durable immediately.
type disk struct {
	logs        map[messages.PartitionKey]*modelLog
	checkpoints map[messages.PartitionKey]checkpoint
	records     [shards]journal.ShardRecord
	// highest holds, for each journal shard, the newest message that any partition checkpoint
	// refers to. It can be ahead of the shard-wide checkpoint in the records field, because a
	// truncation checkpoints its partition immediately.
	highest [shards]journal.ShardRecord
}

type checkpoint struct {
	state  journal.State
	behind bool // The replica has missed operations and must copy a peer's log.
	// The replica is behind and must not start empty, because the node has not applied all operations that it received.
	mustCopy      bool
	direct        bool // The checkpoint was written while the cluster had one node and no journal streams.
	pending       journal.OpKind
	pendingOffset int64
}

// absentReplica is the checkpoint of a partition for which the journal has operations but this node
// has no data. A replica opened from it must copy a peer's log.
var absentReplica = checkpoint{state: journal.NewState(), behind: true, mustCopy: true}

func newDisk() *disk {
	return &disk{
		logs:        make(map[messages.PartitionKey]*modelLog),
		checkpoints: make(map[messages.PartitionKey]checkpoint),
	}
}

// markSkipped marks a partition as out of sync, so that the node must copy its log from a peer. It is
// called when the node has no open replica to apply the partition's operations to.
func (d *disk) markSkipped(key messages.PartitionKey) {
	cp, known := d.checkpoints[key]
	if !known {
		cp = absentReplica
	}
	cp.behind = true
	cp.mustCopy = true
	cp.pending = 0
	d.checkpoints[key] = cp
}

func (d *disk) clone() *disk {
	c := &disk{
		logs:        make(map[messages.PartitionKey]*modelLog),
		checkpoints: maps.Clone(d.checkpoints),
		records:     d.records,
		highest:     d.highest,
	}
	for key, l := range d.logs {
		c.logs[key] = l.clone()
	}
	return c
}

// node is one server. A crash loses everything except its disk.
type node struct {
	w            *simulation
	id           messages.NodeID
	incarnation  int
	up, paused   bool
	disk, backup *disk
	// unreported is set if the node's last report of its journal progress is outdated, because its
	// disk was restored from a backup or it skipped purged messages.
	unreported bool
	// holeExpected is set for a journal shard if messages that this node had not applied were
	// purged on purpose. The node may then find them missing without that being a violation.
	holeExpected [shards]bool
	author       journal.Author
	// A network partition can separate the node from its peers, from the journal, or from both.
	cutFromPeers, cutFromJournal bool

	shards    []*nodeShard
	replicas  map[messages.PartitionKey]*replica
	list      []*replica              // The replicas in a deterministic order.
	unopened  []messages.PartitionKey // The replicas that failed to open. They pin the journal.
	image     image
	current   bool   // The metadata image has caught up since the process started.
	heartbeat uint64 // The number of the last heartbeat sent on the metadata shard.
}

// nodeShard is a node's in-memory state for one journal shard.
type nodeShard struct {
	proposer *journal.Proposer
	follower *Follower
	waiting  map[journal.Ticket]*proposal
	applied  journal.ShardRecord
	// stopped keeps the node from reading this journal shard. It is set until resumeShard has
	// compared the node's checkpoint with the shard's stream.
	stopped       bool
	checkpointing bool
	// skipped lists the partitions whose operations were ignored because the node had no replica.
	// It is not durable until the next checkpoint.
	skipped map[messages.PartitionKey]bool
	// skipHeartbeat is the number of the first heartbeat that the node sends after it has skipped
	// missing journal messages. Once the node reads that heartbeat back from the metadata stream,
	// it knows of every partition that the skipped messages could have changed.
	skipHeartbeat uint64
}

func (n *node) running() bool { return n.up && !n.paused }

// schedule queues an action that is dropped if the node crashes first.
func (n *node) schedule(name string, run func()) { n.scheduleInIncarnation(n.incarnation, name, run) }

// scheduleInIncarnation queues an action for one run of the node's process. The action is dropped
// if that process has crashed.
func (n *node) scheduleInIncarnation(incarnation int, name string, run func()) {
	n.w.actions = append(n.w.actions, action{name: name, node: n, incarnation: incarnation, run: run})
}

// maybeCrash marks a point at which the node may crash.
func (n *node) maybeCrash() {
	if n.w.oneIn(200) {
		panic(crashed{node: n, power: n.w.rng.IntN(2) == 0})
	}
}

func (n *node) crash(power bool) {
	n.w.tracef("node %d crashes (power: %v)", n.id, power)
	n.w.count.crashes++
	n.up = false
	n.paused = false
	n.incarnation++
	for _, r := range n.list {
		if x := r.pending; x != nil {
			x.result = unknown // The proposer never learns the outcome.
		}
		r.log.crash(power, n.w.rng)
	}
	n.list = nil
	n.replicas = nil
	n.shards = nil
	n.unopened = nil
}

// backUpDisk saves a copy of the disk for replaceDisk.
func (n *node) backUpDisk() {
	if n.up {
		return // A backup of a running node would be inconsistent.
	}
	for _, cp := range n.disk.checkpoints {
		if cp.direct {
			return // Restoring a backup from before the cluster was expanded is not supported.
		}
	}
	n.backup = n.disk.clone()
}

// replaceDisk gives a node that is down its backup or an empty disk, unless that could lose records.
func (n *node) replaceDisk(d *disk) {
	if n.up || d == nil {
		return
	}
	for shard := range shards {
		if n.isIndispensable(shard) {
			return
		}
	}
	n.w.tracef("disk of node %d is replaced (backup: %v)", n.id, d == n.backup)
	n.disk = d
	n.backup = nil
	n.unreported = true
	for shard, s := range n.w.streams {
		n.holeExpected[shard] = n.disk.records[shard].Needs() < s.first
	}
}

// start boots a new process from the node's disk.
func (n *node) start() {
	n.w.tracef("node %d starts", n.id)
	n.up = true
	n.incarnation = n.incarnation + 1
	n.heartbeat = 0
	n.current = false
	n.author = journal.Author{Node: n.id}
	binary.BigEndian.PutUint64(n.author.Incarnation[:], uint64(n.id)<<32|uint64(n.incarnation))
	n.replicas = make(map[messages.PartitionKey]*replica)
	n.list = nil
	n.image = image{}
	n.shards = nil
	for shard := range shards {
		record := n.disk.records[shard]
		n.shards = append(n.shards, &nodeShard{
			proposer: journal.NewProposer(n.author, journal.ProposerOptions{
				GatherBytesMax:   400,
				InFlightBytesMax: 1200,
			}),
			follower: NewFollower(record.Sequence+1, FollowerOptions{MessagesMax: 16, BytesMax: 4000}),
			waiting:  make(map[journal.Ticket]*proposal), skipped: make(map[messages.PartitionKey]bool),
			applied: record, stopped: true,
		})
		if record.Covered == math.MaxInt64 {
			n.shards[shard].skipHeartbeat = 1
		}
	}
	n.openReplica(metaKey, false)
	for shard := range shards {
		n.schedule("compares its record", func() { n.resumeShard(shard) })
	}
}

// resumeShard starts applying a journal shard's messages after the node's checkpoint. If the stream
// was trimmed past the checkpoint or restored from an older copy, the node instead skips to the
// stream's first message and must copy its replicas from peers.
func (n *node) resumeShard(shard int) {
	s := n.w.streams[shard]
	sh := n.shards[shard]
	if !sh.stopped {
		return
	}
	if !s.up {
		n.schedule("compares its record", func() { n.resumeShard(shard) })
		return
	}
	how := sh.applied.Compare(s.first, s.lastSequence(), s.get(sh.applied.Sequence))
	if high := n.disk.highest[shard]; high.Sequence > sh.applied.Sequence &&
		high.Compare(s.first, s.lastSequence(), s.get(high.Sequence)) == journal.StartRewound {
		how = journal.StartRewound
	}
	n.w.tracef("node %d: shard %d: %s at %d (stream %d to %d)",
		n.id, shard, how, sh.applied.Sequence, s.first, s.lastSequence())
	switch how {
	case journal.StartCopy:
		if !n.skipMessages(shard, max(s.first, 1)-1, false) {
			return // The next tick tries again.
		}
	case journal.StartRewound:
		n.skipMessages(shard, max(s.first, 1)-1, true)
	case journal.StartFollow:
	}
	sh.stopped = false
}

// skipMessages continues reading a journal shard after the given sequence number, without applying
// the messages up to it. Each local replica whose operations travel on that shard must then be
// copied from another node, unless its operations were carried over. rewound means that the stream was
// restored from an older copy. The result is false if the node cannot skip the messages yet.
func (n *node) skipMessages(shard int, sequence uint64, rewound bool) bool {
	sh := n.shards[shard]
	if !rewound && !n.holeExpected[shard] {
		n.w.fail("node %d finds a hole in shard %d above %d, but was not abandoned",
			n.id, shard, n.disk.records[shard].Sequence)
	}
	sh.applied.Covered = math.MaxInt64
	sh.skipHeartbeat = n.heartbeat + 1
	if !n.applyCarried(shard, sequence, rewound) {
		return false
	}
	n.w.count.holes++
	n.holeExpected[shard] = false
	n.w.tracef("node %d skips shard %d to %d", n.id, shard, sequence)
	// Also mark the replicas that exist only on disk as behind, because they have missed the
	// skipped messages too.
	for key, cp := range n.disk.checkpoints {
		if shardOf(key) == shard && n.replicas[key] == nil {
			cp.behind = true
			cp.pending = 0
			if rewound {
				cp.state.Sequence = 0
			}
			n.disk.checkpoints[key] = cp
		}
	}
	record := journal.AfterGap(sequence)
	n.unreported = true
	n.schedule("reports", func() { n.w.reportProgress(n) })
	n.disk.records[shard] = record
	sh.applied = record
	if rewound {
		n.disk.highest[shard] = journal.ShardRecord{}
	}
	sh.follower.Resume(sequence + 1)
	n.completeProposals(shard, sh.proposer.Skipped(sequence), unknown)
	// The skipped messages may have included pending proposals, so their outcome is unknown.
	for _, r := range n.list {
		if shardOf(r.key) == shard && r.pending != nil {
			n.completeProposal(r.pending, unknown)
		}
	}
	return true
}

// applyCarried delivers the operations up to sequence that were carried over, and marks the shard's other
// replicas as behind. It returns false if a replica is not open or cannot store its operations.
func (n *node) applyCarried(shard int, sequence uint64, rewound bool) (done bool) {
	carried := n.w.streams[shard].carried()
	next := n.shards[shard].applied.Needs()
	if n.w.carrying && shard != metaShard && !n.current {
		return false
	}
	missed := func(key messages.PartitionKey, applied int64) ([]journal.CarriedOperation, bool) {
		return carried.Between(key, max(next, journal.SequenceOf(applied+1)), sequence)
	}
	done = !slices.ContainsFunc(n.unopened, func(key messages.PartitionKey) bool {
		_, ok := missed(key, n.disk.checkpoints[key].state.Sequence)
		return ok && shardOf(key) == shard && !rewound && !n.disk.checkpoints[key].behind
	})
	for _, r := range n.list {
		if shardOf(r.key) != shard {
			continue
		}
		operations, ok := missed(r.key, r.catchUp.BeginSkip())
		if !ok || rewound {
			r.markMissed(sequence, rewound)
			continue
		}
		if r.pending != nil {
			n.completeProposal(r.pending, unknown) // It may be one of the carried operations.
		}
		for _, c := range operations {
			r.apply(c.Position, c.Op, nil)
			n.w.count.carried++
		}
		r.syncOrFallBehind()
		if r.catchUp.PinsJournal() {
			done = false
		} else if r.catchUp.State() != catchup.Unannounced {
			n.writeCheckpoint(r.key, r.checkpoint())
		}
		n.maybeCrash()
	}
	return done
}

// publish sends the node's queued proposals to the stream of the given journal shard, as far as the
// limit on bytes in flight allows.
func (n *node) publish(shard int) {
	for {
		number, payload, ok := n.shards[shard].proposer.Next()
		if !ok {
			return
		}
		n.w.send(n, shard, number, payload)
	}
}

// tick performs a random part of the node's background work.
func (n *node) tick() {
	if !n.running() {
		return
	}
	w := n.w
	shard := n.w.rng.IntN(shards)
	sh := n.shards[shard]
	s := n.w.streams[shard]
	n.publish(shard)
	if s.up {
		n.resumeShard(shard)
	}
	if s.up && !sh.stopped && w.rng.IntN(2) == 0 {
		n.fetchMissing(shard)
	}
	n.applyMessages(shard)
	switch w.rng.IntN(6) {
	case 0:
		n.beginCheckpoint(shard)
	case 1:
		n.reconcile()
	case 2:
		if n.needsHeartbeat() {
			n.sendHeartbeat(metaShard)
		}
	case 3, 4:
		n.retryRepairs()
	}
}

// fetchMissing reads the stream's bounds and requests missing messages.
func (n *node) fetchMissing(shard int) {
	if n.cutFromJournal {
		return
	}
	sh := n.shards[shard]
	s := n.w.streams[shard]
	sh.follower.SetBounds(s.first, s.lastSequence())
	if sh.follower.NeedCopy() {
		n.skipMessages(shard, s.first-1, false)
		return
	}
	if from, to, ok := sh.follower.MissingRange(5); ok {
		n.schedule("receives missing messages", func() {
			for sequence := from; sequence <= to && !sh.stopped; sequence++ {
				if payload := s.get(sequence); payload != nil && s.up {
					sh.follower.Deliver(sequence, payload)
				}
			}
			n.applyMessages(shard)
		})
	}
}

// applyMessages applies the available messages in order.
func (n *node) applyMessages(shard int) {
	sh := n.shards[shard]
	for !sh.stopped {
		if n.mustWaitForMetadata(shard) {
			return
		}
		sequence, payload, ok := sh.follower.Next()
		if !ok {
			return
		}
		if sequence != sh.applied.Sequence+1 {
			n.w.fail("node %d applies %d of shard %d after %d", n.id, sequence, shard, sh.applied.Sequence)
		}
		if string(payload) != string(n.w.streams[shard].history[sequence-1]) {
			n.w.fail("node %d applies something else as %d of shard %d", n.id, sequence, shard)
		}
		n.applyMessage(shard, sequence, payload)
		sh.applied.Sequence, sh.applied.Fingerprint = sequence, journal.Fingerprint(payload)
		n.maybeCrash()
		if n.w.oneIn(4) {
			return
		}
	}
}

// mustWaitForMetadata reports whether the next message must wait for newer metadata. Otherwise the node could
// skip operations of a replica that it does not know about yet.
func (n *node) mustWaitForMetadata(shard int) bool {
	sh := n.shards[shard]
	next := sh.follower.Expected()
	if shard == metaShard || next > n.w.streams[shard].lastSequence() {
		return false
	}
	if !n.current && !n.w.fault.oldMetadata {
		return true
	}
	m, err := journal.Parse(n.w.streams[shard].history[next-1])
	if err != nil {
		n.w.fail("%v", err)
	}
	for _, e := range m.Entries {
		if e.Key.CreatedAt >= n.image.end {
			return true
		}
	}
	return false
}

func (n *node) applyMessage(shard int, sequence uint64, payload []byte) {
	sh := n.shards[shard]
	m, err := journal.Parse(payload)
	if err != nil {
		n.w.fail("%v", err)
		return
	}
	if len(m.Entries) == 0 || preparesTrim(m) {
		if m.Author == n.author && shard == metaShard {
			n.onHeartbeat(m.Number)
		}
		return
	}
	tickets, ok := sh.proposer.Applied(m)
	for i, e := range m.Entries {
		var x *proposal
		if ok && tickets[i] != 0 {
			x = sh.waiting[tickets[i]]
			delete(sh.waiting, tickets[i])
		}
		r := n.replicas[e.Key]
		a := unknown
		if r != nil {
			a = r.apply(journal.At(sequence, i), e.Op, x)
		} else if !n.image.isDeleted(e.Key) && !slices.Contains(n.unopened, e.Key) {
			if !n.current && n.hasCompleteReplica(e.Key) && n.w.isAssigned(e.Key, n.id) {
				n.w.fail("node %d skips an operation of %s although it has a complete replica", n.id, e.Key)
			}
			sh.skipped[e.Key] = true
		}
		if x != nil {
			n.completeProposal(x, a)
		}
	}
}

func (n *node) needsHeartbeat() bool {
	for _, sh := range n.shards {
		if sh.applied.Covered == math.MaxInt64 {
			return true
		}
	}
	return !n.current
}

func (n *node) sendHeartbeat(shard int) {
	number, payload := n.shards[shard].proposer.Heartbeat()
	if shard == metaShard {
		n.heartbeat = number
	}
	n.w.send(n, shard, 0, payload)
}

// onHeartbeat runs when the node reads its own heartbeat from the metadata stream. That proves
// that the node has all metadata written before the heartbeat was sent.
func (n *node) onHeartbeat(number uint64) {
	meta := n.replicas[metaKey]
	if !meta.catchUp.CaughtUp() {
		return
	}
	booting := !n.current
	n.current = true
	n.applyMetadata(booting)
	for shard, sh := range n.shards {
		if sh.applied.Covered == math.MaxInt64 && number >= sh.skipHeartbeat {
			// The node has missed journal messages, but its metadata is now up to date. Partitions
			// created after the current end of the metadata log cannot appear in the missed
			// messages, so their replicas may start empty. Persist that end offset now, because
			// after a crash it would be recomputed with a higher value.
			sh.applied.Covered = meta.state.LogEnd
			n.disk.records[shard].Covered = meta.state.LogEnd
		}
	}
}

// beginCheckpoint starts saving how far the node has applied a journal shard. It flushes the logs
// in one simulation action and writes the checkpoints in another, so that other work can
// interleave.
func (n *node) beginCheckpoint(shard int) {
	sh := n.shards[shard]
	if sh.checkpointing || sh.stopped || sh.applied == n.disk.records[shard] {
		return
	}
	sh.checkpointing = true
	record := sh.applied
	skipped := maps.Clone(sh.skipped)
	n.schedule("flushes for a checkpoint", func() {
		var taken []*replica
		var cps []checkpoint
		pinned := slices.ContainsFunc(n.unopened, func(key messages.PartitionKey) bool {
			return shardOf(key) == shard && !n.disk.checkpoints[key].behind
		})
		for _, r := range n.list {
			if shardOf(r.key) != shard || !r.dirty || r.catchUp.State() == catchup.Unannounced {
				continue
			}
			r.syncOrFallBehind()
			if r.pinsJournal() {
				pinned = true
				// A run is too short for that many real checkpoints.
				for range n.w.rng.IntN(2 * catchup.PinnedCheckpointsMin) {
					r.catchUp.CountCheckpoint()
				}
				continue
			}
			r.dirty = false
			taken = append(taken, r)
			cps = append(cps, r.checkpoint())
			n.maybeCrash()
		}
		n.schedule("writes a checkpoint", func() {
			sh.checkpointing = false
			for i, r := range taken {
				pinned = !r.finishCheckpoint(cps[i]) || pinned
			}
			for key := range skipped {
				// Record on disk that the node ignored operations of this partition. If the node
				// has opened a replica since then, the replica's own checkpoint is used instead.
				if n.replicas[key] == nil && !slices.Contains(n.unopened, key) {
					n.disk.markSkipped(key)
				}
			}
			if n.disk.records[shard].Sequence < record.Sequence && !pinned {
				record.Covered = sh.applied.Covered
				n.disk.records[shard] = record
			}
			if n.w.rng.IntN(2) == 0 {
				n.w.reportProgress(n)
			}
		})
	})
}

func (r *replica) pinsJournal() bool { return r.catchUp.PinsJournal() && !r.n.w.fault.noPin }

// finishCheckpoint writes a checkpoint that was taken when the log was flushed, unless it is outdated. It
// returns false if the replica has pinned the journal since.
func (r *replica) finishCheckpoint(cp checkpoint) bool {
	n := r.n
	switch {
	case n.replicas[r.key] != r || (cp.behind && r.catchUp.CaughtUp()):
		return true // The replica was removed or has caught up, and both write a newer checkpoint.
	case r.pinsJournal():
		return false
	case !r.catchUp.CaughtUp():
		cp = r.checkpoint() // The replica has fallen behind since the flush, and its checkpoint must say so.
	}
	if n.w.fault.staleCheckpoint || journal.Newer(cp.state, n.disk.checkpoints[r.key].state) {
		n.writeCheckpoint(r.key, cp)
	}
	n.maybeCrash()
	return true
}

func (n *node) writeCheckpoint(key messages.PartitionKey, cp checkpoint) {
	shard := shardOf(key)
	n.disk.checkpoints[key] = cp
	if at := journal.SequenceOf(cp.state.Sequence); at > n.disk.highest[shard].Sequence &&
		at <= n.w.streams[shard].lastSequence() {
		n.disk.highest[shard] = journal.ShardRecord{
			Sequence:    at,
			Fingerprint: journal.Fingerprint(n.w.streams[shard].history[at-1]),
		}
	}
}
