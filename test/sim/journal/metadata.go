package simjournal

import (
	"slices"

	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/messages"
)

// record is a metadata record that sets a partition's leader and replicas.
type record struct {
	part     int
	created  bool // The record creates or recreates the partition.
	leader   messages.NodeID
	epoch    int32
	replicas []messages.NodeID
}

// image is one node's view of the metadata.
type image struct {
	end   int64 // The offset after the last applied record.
	parts []imagePart
}

type imagePart struct {
	key      messages.PartitionKey
	leader   messages.NodeID
	epoch    int32
	replicas []messages.NodeID
	moved    bool // The replica set has changed since the partition was created.
}

func (sim *simulation) imageOf(l *modelLog) image {
	img := image{end: l.end}
	for _, b := range l.batches {
		rec, ok := sim.records[b.id]
		if !ok {
			continue // The batch is not a partition record.
		}
		part := imagePart{leader: rec.leader, epoch: rec.epoch, replicas: rec.replicas}
		if rec.part > len(img.parts) || (rec.part == len(img.parts) && !rec.created) {
			// Skip a record of an unknown partition, which occurs only with a deliberately injected
			// bug.
			continue
		}
		if rec.created {
			part.key = keyOf(rec.part, b.base)
			if rec.part == len(img.parts) {
				img.parts = append(img.parts, part)
			}
		} else {
			old := img.parts[rec.part]
			part.key = old.key
			part.moved = old.moved || !slices.Equal(old.replicas, rec.replicas)
		}
		img.parts[rec.part] = part
	}
	return img
}

// isDeleted reports whether the image shows that the partition was deleted.
func (i image) isDeleted(key messages.PartitionKey) bool {
	if key == metaKey || key.CreatedAt >= i.end {
		return false
	}
	part := int(key.TopicID[0])
	return part >= len(i.parts) || i.parts[part].key != key
}

func (sim *simulation) isDeleted(key messages.PartitionKey) bool {
	return sim.imageOf(&sim.oracleOf(metaKey).log).isDeleted(key)
}

// applyMetadata rebuilds the node's view of the metadata and opens or removes replicas to match
// it. booting is true for the first view after a start.
func (n *node) applyMetadata(booting bool) {
	meta := n.replicas[metaKey]
	if !meta.catchUp.CaughtUp() || meta.log.end <= n.image.end {
		return
	}
	n.image = n.w.imageOf(meta.log)
	for _, p := range n.image.parts {
		if n.replicas[p.key] == nil && slices.Contains(p.replicas, n.id) {
			n.openReplica(p.key, booting)
		}
	}
	n.removeUnassigned()
}

func (n *node) removeUnassigned() {
	for _, r := range slices.Clone(n.list) {
		if r.key == metaKey {
			continue
		}
		if n.image.isDeleted(r.key) || !slices.Contains(n.image.parts[r.key.TopicID[0]].replicas, n.id) {
			n.removeReplica(r)
		}
	}
}

func (n *node) removeReplica(r *replica) {
	n.w.tracef("node %d removes its replica of %s", n.id, r.key)
	if r.pending != nil {
		n.completeProposal(r.pending, unknown)
	}
	// Durably mark the replica as having no data before deleting its log, even if the whole
	// partition was deleted. After a crash, the node may start with older metadata that still lists
	// the partition. It must not then find a checkpoint that describes the deleted log.
	n.disk.checkpoints[r.key] = absentReplica
	n.maybeCrash()
	delete(n.disk.logs, r.key)
	delete(n.replicas, r.key)
	n.list = slices.DeleteFunc(n.list, func(o *replica) bool { return o == r })
}

// reconcile proposes a leadership claim for each partition that the metadata tells this node to
// lead. It also proposes adding to the journal any log left from a former single-node cluster.
//
// Like a real node, it opens no replica until the metadata has caught up. Older metadata can list a
// deleted partition whose operations the node has ignored, and the node would take it for a new one.
func (n *node) reconcile() {
	if !n.current && !n.w.fault.oldMetadata {
		return
	}
	n.applyMetadata(false)
	allJournaled := true
	for _, p := range n.image.parts {
		r := n.replicas[p.key]
		if r == nil {
			continue
		}
		if r.catchUp.State() == catchup.Unannounced {
			allJournaled = false
			n.proposeBaseline(r)
			continue
		}
		if p.leader != n.id {
			r.claimed = false
			continue
		}
		if r.catchUp.CaughtUp() && r.pending == nil && !n.shards[shardOf(p.key)].stopped &&
			(!r.claimed || r.state.Epoch != p.epoch) && r.state.Epoch <= p.epoch {
			n.propose(r, journal.Operation{Kind: journal.OpClaim, Epoch: p.epoch, Node: n.id}, nil)
		}
	}
	if meta := n.replicas[metaKey]; meta.catchUp.State() == catchup.Unannounced && allJournaled {
		n.proposeBaseline(meta)
	}
}

// proposeBaseline proposes an OpBaseline, which records in the journal the offsets and leader of a
// log that was written while the cluster had a single node.
func (n *node) proposeBaseline(r *replica) {
	if r.pending != nil || n.shards[shardOf(r.key)].stopped {
		return
	}
	s := r.state
	n.propose(r, journal.Operation{
		Kind:   journal.OpBaseline,
		Mode:   s.Mode,
		Epoch:  s.Epoch,
		Node:   s.Node,
		Offset: s.LogStart,
		End:    s.LogEnd,
	}, nil)
}

// claimMetadata makes the node try to become the controller, which is the leader of the metadata
// log. If that log is empty, only the node that bootstraps the cluster may try.
func (n *node) claimMetadata() {
	if !n.running() {
		return
	}
	meta := n.replicas[metaKey]
	bootstraps := n.id == 0 && !n.w.grown
	if !meta.inSync() || meta.pending != nil || n.shards[metaShard].stopped || (meta.log.end == 0 && !bootstraps) {
		return
	}
	n.propose(meta, journal.Operation{Kind: journal.OpClaim, Epoch: meta.state.Epoch + 1, Node: n.id}, nil)
}

// changeMetadata makes a controller create, recreate or reassign a random partition.
func (n *node) changeMetadata() {
	if !n.running() {
		return
	}
	meta := n.replicas[metaKey]
	if !meta.canPropose() {
		return
	}
	w := n.w
	img := n.w.imageOf(meta.log)
	rec := record{part: w.rng.IntN(5)}
	switch {
	case rec.part >= len(img.parts):
		rec.part = len(img.parts)
		rec.created = true
		rec.replicas = n.pickReplicas(rec.part)
		rec.leader = rec.replicas[0]
	case w.oneIn(15):
		rec.created, rec.replicas = true, n.pickReplicas(rec.part) // Delete and recreate the partition.
		rec.leader = rec.replicas[0]
	default:
		p := img.parts[rec.part]
		rec.epoch = p.epoch + 1
		rec.replicas = n.reassignReplicas(p)
		rec.leader = rec.replicas[w.rng.IntN(len(rec.replicas))]
	}
	n.proposeRecord(rec)
}

func (n *node) proposeRecord(rec record) {
	w := n.w
	meta := n.replicas[metaKey]
	id := uint64(len(w.proposals) + 1)
	w.records[id] = rec
	w.tracef("controller %d: record %d: %+v", n.id, id, rec)
	n.propose(meta, journal.Operation{
		Kind: journal.OpAppend, Generation: meta.state.Generation, Class: messages.ClassInternal,
		Base: meta.state.LogEnd, End: meta.state.LogEnd + 1,
	}, nil)
}

// pickReplicas chooses the replicas of a new partition, preferring nodes that are caught up with
// the journal. A lagging node may miss the partition's first operations and then needs another
// replica to copy from.
func (n *node) pickReplicas(part int) []messages.NodeID {
	shard := shardOf(keyOf(part, 0))
	var ids, late []messages.NodeID
	for _, i := range n.w.rng.Perm(len(n.w.nodes)) {
		if n.w.nodes[i].inSync(shard) {
			ids = append(ids, messages.NodeID(i))
		} else {
			late = append(late, messages.NodeID(i))
		}
	}
	most := 1 + n.w.rng.IntN(min(3, len(n.w.nodes)))
	if n.w.busy {
		most = 3
	}
	if len(ids) == 0 {
		return []messages.NodeID{n.id}
	}
	ids = append(ids, late...)
	return ids[:most]
}

// inSync reports whether the node is running and has applied every message of the given journal
// stream. The oldest message that the node reported it would replay after a crash must also still
// be in the stream.
func (n *node) inSync(shard int) bool {
	return n.w.reports[n.id][shard] >= n.w.streams[shard].first && n.running() && !n.shards[shard].stopped &&
		n.shards[shard].applied.Sequence == n.w.streams[shard].lastSequence()
}

// reassignReplicas returns the replica set of p, possibly with one replica added or removed. It
// removes one only if a remaining replica is in sync and has taken over as leader. An in-sync
// follower is not enough: a journal operation still in flight may refer to batches that the
// follower never received, and only the removed replica may have them.
func (n *node) reassignReplicas(p imagePart) []messages.NodeID {
	w := n.w
	id := messages.NodeID(w.rng.IntN(len(w.nodes)))
	i := slices.Index(p.replicas, id)
	switch {
	case w.rng.IntN(2) == 0:
		return p.replicas
	case i < 0:
		return append(slices.Clone(p.replicas), id)
	}
	left := slices.Delete(slices.Clone(p.replicas), i, i+1)
	for _, id := range left {
		shard := shardOf(p.key)
		if o := w.nodes[id]; o.hasCompleteReplica(p.key) && o.inSync(shard) &&
			(o.isEstablishedLeader(p) || w.fault.removeHolders) {
			return left
		}
	}
	return p.replicas
}

// hasCompleteReplica reports whether the node has an in-sync replica of the partition. For a node
// that is down, it checks the checkpoint on disk.
func (n *node) hasCompleteReplica(key messages.PartitionKey) bool {
	if l := n.disk.logs[key]; (l != nil && l.damaged) || slices.Contains(n.unopened, key) {
		return false
	}
	began := len(n.w.oracleOf(key).positions) > 0 || (n.w.grown && key == metaKey)
	if r := n.replicas[key]; n.up && r != nil {
		return !n.shards[shardOf(key)].stopped && r.inSync() && (r.state.Generation > 0 || !began) &&
			!n.hasLostStagedBatch(key, r.state)
	}
	if n.current && n.up {
		return false // The node has current metadata and no replica, so it is not assigned the partition.
	}
	cp, ok := n.disk.checkpoints[key]
	return ok && !cp.behind && !cp.direct && cp.state.Generation > 0 && !n.hasLostStagedBatch(key, cp.state)
}

func (n *node) randomReplica() *replica {
	if len(n.list) == 0 {
		return nil
	}
	return n.list[n.w.rng.IntN(len(n.list))]
}

// seedSingleNode gives node 0 the data of a single-node cluster that is being expanded.
func (sim *simulation) seedSingleNode() {
	sim.grown = true
	d := sim.nodes[0].disk
	var id uint64 = 1 << 40
	put := func(key messages.PartitionKey, l *modelLog, s journal.State) {
		s.Epoch = 0
		s.Node = 0
		s.LogStart = l.start
		s.LogEnd = l.end
		s.ModeOffset = min(s.ModeOffset, l.end)
		l.synced = l.end
		d.logs[key] = l
		d.checkpoints[key] = checkpoint{state: s, direct: true}
	}
	meta := &modelLog{}
	for part := range 1 + sim.rng.IntN(3) {
		id++
		sim.records[id] = record{part: part, created: true, replicas: []messages.NodeID{0}}
		created := meta.end
		_ = meta.append(batch{base: created, end: created + 1, id: id})
		l := &modelLog{}
		l.restartAt(sim.rng.Int64N(3))
		for range sim.rng.IntN(6) {
			id++
			_ = l.append(batch{base: l.end, end: l.end + 1 + sim.rng.Int64N(3), id: id})
		}
		s := journal.NewState()
		s.Mode = messages.Mode(1 + sim.rng.IntN(3))
		put(keyOf(part, created), l, s)
	}
	put(metaKey, meta, journal.NewState())
}
