package simjournal

import (
	"fmt"
	"slices"

	"kagami/cluster/journal"
	"kagami/messages"
)

// stream is the message log of one journal shard. Nodes cannot read purged messages, but the
// history field keeps them for the simulation's checks.
type stream struct {
	history [][]byte
	first   uint64
	size    int64 // The total size of the messages that have not been purged.
	up      bool
	ids     map[string]uint64 // Sequences by message ID, for deduplication.
	// rewound is set once the stream has been restored from an older copy. The simulation does
	// that only once per stream, because after a second restore there may be no node left that can
	// confirm that a partition was empty.
	rewound   bool
	carriedAt []uint64 // The sequences of the messages that prepare a trim.
}

func (s *stream) lastSequence() uint64 { return uint64(len(s.history)) }

// get returns a message, or nil if it was purged or does not exist.
func (s *stream) get(sequence uint64) []byte {
	if sequence < s.first || sequence > s.lastSequence() {
		return nil
	}
	return s.history[sequence-1]
}

func (s *stream) message(sequence uint64) journal.Message {
	m, _ := journal.Parse(s.history[sequence-1]) // appendToStream has checked the message.
	return m
}

// preparesTrim reports whether m carries operations over a trim or announces one.
func preparesTrim(m journal.Message) bool {
	_, mark := journal.MarkOf(m)
	return mark || journal.IsCarried(m)
}

// carried returns the operations that trims have carried over.
func (s *stream) carried() *journal.Carried {
	c := &journal.Carried{}
	for _, sequence := range s.carriedAt {
		if sequence < s.first {
			continue
		}
		m := s.message(sequence)
		c.AddMark(m)
		if journal.IsCarried(m) {
			for k, e := range m.Entries {
				c.Add(journal.At(sequence, k), e)
			}
		}
	}
	return c
}

// purge removes the messages below the given sequence number.
func (s *stream) purge(keep uint64) {
	for ; s.first < keep && s.first <= s.lastSequence(); s.first++ {
		s.size -= int64(len(s.history[s.first-1]))
	}
}

// send publishes a message from n to a journal stream over an unreliable network. The message may
// be lost, duplicated or delayed, and its acknowledgement may be lost.
func (sim *simulation) send(n *node, shard int, number uint64, payload []byte) {
	id := ""
	incarnation := n.incarnation
	if number > 0 {
		id = n.author.MessageID(number)
	}
	lost := func() {
		if number > 0 {
			n.scheduleInIncarnation(incarnation,
				fmt.Sprintf("message %d of shard %d counts as lost", number, shard), func() {
					p := n.shards[shard].proposer
					if number%3 == 0 { // a heartbeat finds some of the losses
						p.Overtaken(number)
					} else {
						p.Lost(number)
					}
					n.publish(shard)
				})
		}
	}
	if n.cutFromJournal || sim.oneIn(10) {
		lost()
		return
	}
	times := 1
	if sim.oneIn(15) {
		times = 2
	}
	timedOut := sim.oneIn(12) // The publish times out but still arrives.
	if timedOut {
		lost()
		if shard != metaShard && sim.oneIn(2) {
			sim.delayed = append(sim.delayed, func() { sim.appendToStream(shard, id, payload) })
			return
		}
	}
	for range times {
		sim.schedule(fmt.Sprintf("message %d of node %d arrives in shard %d", number, n.id, shard), func() {
			sequence, ok := sim.appendToStream(shard, id, payload)
			switch {
			case timedOut:
			case !ok || sim.oneIn(10):
				lost()
			case number > 0:
				n.scheduleInIncarnation(incarnation,
					fmt.Sprintf("message %d of shard %d is acknowledged at %d", number, shard, sequence), func() {
						n.completeProposals(shard, n.shards[shard].proposer.Acked(number, sequence), unknown)
						n.publish(shard)
					})
			}
		})
	}
}

// appendToStream stores a message in a journal stream, applies it to the reference state (the
// oracles) and delivers it to a random subset of the nodes. It returns the message's sequence
// number, or false if the stream is down.
func (sim *simulation) appendToStream(shard int, id string, payload []byte) (uint64, bool) {
	s := sim.streams[shard]
	if !s.up {
		return 0, false
	}
	if sim.oneIn(8) {
		delete(s.ids, id) // The deduplication window has expired.
	}
	if at, again := s.ids[id]; again && id != "" {
		return at, true
	}
	s.history = append(s.history, payload)
	s.size += int64(len(payload))
	sequence := s.lastSequence()
	s.ids[id] = sequence
	sim.count.appended++
	m, err := journal.Parse(payload)
	if err != nil {
		sim.fail("%v", err)
		return sequence, true
	}
	if preparesTrim(m) {
		s.carriedAt = append(s.carriedAt, sequence)
		m.Entries = nil
	}
	for i, e := range m.Entries {
		sim.oracleOf(e.Key).apply(sim, journal.At(sequence, i), e.Op, m.Author.Node)
	}
	for _, n := range sim.nodes {
		if n.up && !n.cutFromJournal && sim.rng.IntN(10) < 7 {
			n.deliver(shard, sequence, payload)
		}
	}
	return sequence, true
}

// deliver schedules the delivery of a message to the node.
func (n *node) deliver(shard int, sequence uint64, payload []byte) {
	n.schedule("gets a message", func() {
		sh := n.shards[shard]
		if sh.stopped ||
			(string(n.w.streams[shard].get(sequence)) != string(payload) && n.w.streams[shard].get(sequence) != nil) {
			// Drop the message if the node is not reading the stream, or if the stream was restored
			// from an older copy and now has a different message with this sequence number.
			return
		}
		sh.follower.Deliver(sequence, payload)
		n.applyMessages(shard)
	})
}

// trimStream purges the messages that, according to the nodes' progress reports, no node would
// replay after a crash. If the stream exceeds limitBytes, it may also purge messages that a dead
// node, or one that pins the journal, has not applied.
func (sim *simulation) trimStream(shard int) {
	s := sim.streams[shard]
	if !s.up || (sim.carrying && sim.oracleOf(metaKey).log.end == 0) { // A journal.Mark needs the metadata.
		return
	}
	var nodes []journal.Progress
	for _, n := range sim.nodes {
		p := journal.Progress{Node: n.id, Needs: sim.reports[n.id][shard], Live: n.running()}
		if sim.carrying && shard != metaShard {
			p.Live, p.Sole = p.Live && !n.hasBrokenDisk(), sim.metadataPending()
		} else {
			p.Sole = n.isIndispensable(shard) && !sim.fault.abandonOnlyReplica
		}
		nodes = append(nodes, p)
	}
	limit := int64(limitBytes)
	if sim.carrying && shard != metaShard && slices.ContainsFunc(sim.nodes, (*node).hasBrokenDisk) {
		limit /= 10 // As when a disk is low on space. Trims would otherwise rarely overtake a pin.
	}
	keep, abandoned := journal.Trim(s.first, s.size, limit, nodes)
	if sim.fault.trimTooFar {
		keep++
	}
	sim.count.abandoned += len(abandoned)
	for _, id := range abandoned {
		sim.nodes[id].unreported = true
	}
	for _, n := range sim.nodes {
		if need := n.disk.records[shard].Needs(); need >= s.first && need < keep {
			n.holeExpected[shard] = n.unreported || sim.reports[n.id][shard] < s.first
		}
	}
	if keep > s.first {
		sim.tracef("shard %d is purged below %d (abandoned nodes: %v)", shard, keep, abandoned)
	}
	if sim.carrying && shard != metaShard && keep > s.first {
		sim.carry(shard, keep)
	}
	s.purge(keep)
}

func (n *node) hasBrokenDisk() bool {
	return len(n.unopened) > 0 || slices.ContainsFunc(n.list, func(r *replica) bool { return r.log.broken })
}

// carry publishes the operations below the sequence keep again, for each partition that depends on a node
// which has not checkpointed them. It then announces the trim.
func (sim *simulation) carry(shard int, keep uint64) {
	s := sim.streams[shard]
	c := &journal.Carried{}
	passed := func(id messages.NodeID) bool { return sim.reports[id][shard] < keep }
	var keys []messages.PartitionKey
	for _, p := range sim.imageOf(&sim.oracleOf(metaKey).log).parts {
		if shardOf(p.key) != shard || !slices.ContainsFunc(p.replicas, passed) {
			continue
		}
		hasPassed := func(n *node) bool { return passed(n.id) }
		if others := slices.DeleteFunc(sim.otherReplicas(p.key, nil), hasPassed); !sim.holdAll(p, others) {
			keys = append(keys, p.key)
		}
	}
	for sequence := s.first; sequence < keep && len(keys) > 0; sequence++ {
		m := s.message(sequence)
		c.AddMark(m)
		for i, e := range m.Entries {
			if slices.Contains(keys, e.Key) && !(sim.fault.carryOnce && slices.Contains(s.carriedAt, sequence)) {
				c.Add(journal.At(sequence, i), e)
			}
		}
	}
	for _, key := range keys {
		c.Complete(key, s.first, keep-1)
	}
	mark := journal.Mark{Sequence: s.lastSequence(), Below: sim.oracleOf(metaKey).log.end}
	for _, m := range append(c.Messages(journal.Author{}), mark.Message(journal.Author{})) {
		sim.appendToStream(shard, "", m.AppendTo(nil))
	}
}

// isIndispensable reports whether losing this node's replicas on a journal shard could lose data.
// That is the case if the node may have the only copy of some partition's records, or if replica
// assignments are changing.
func (n *node) isIndispensable(shard int) bool {
	for key, cp := range n.disk.checkpoints {
		if shardOf(key) == shard && cp.direct {
			return true
		}
	}
	if shard == metaShard && len(n.w.otherReplicas(metaKey, n)) == 0 {
		return true
	}
	for _, p := range n.w.imageOf(&n.w.oracleOf(metaKey).log).parts {
		if shardOf(p.key) == shard && slices.Contains(p.replicas, n.id) && !n.w.canSpare(p, n) {
			return true
		}
	}
	return n.w.metadataPending()
}

// canSpare reports whether every committed batch of p is certain to exist on a node other than n.
// That is so if the other in-sync replicas overlap every majority of an unchanged replica set, or
// if one of them is the leader.
func (sim *simulation) canSpare(p imagePart, n *node) bool {
	return sim.holdAll(p, sim.otherReplicas(p.key, n))
}

func (sim *simulation) holdAll(p imagePart, others []*node) bool {
	return (!p.moved && journal.OverlapsEveryMajority(len(others), len(p.replicas))) ||
		slices.ContainsFunc(others, func(o *node) bool { return o.isEstablishedLeader(p) || sim.fault.abandonHolders })
}

// otherReplicas returns the live nodes besides the given one that have an in-sync replica.
func (sim *simulation) otherReplicas(key messages.PartitionKey, except *node) (nodes []*node) {
	for _, n := range sim.nodes {
		safe := n.running() && !n.unreported && sim.reports[n.id][shardOf(key)] >= sim.streams[shardOf(key)].first
		if n != except && safe && n.hasCompleteReplica(key) && sim.isAssigned(key, n.id) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// metadataPending reports whether a recently proposed metadata record has no result yet.
func (sim *simulation) metadataPending() bool {
	for i := len(sim.proposals) - 1; i >= 0 && i > len(sim.proposals)-200; i-- {
		if x := sim.proposals[i]; x.key == metaKey && x.op.Kind == journal.OpAppend && !x.hasResult() {
			return true
		}
	}
	return false
}

// isAssigned reports whether the latest metadata assigns the partition to the node.
func (sim *simulation) isAssigned(key messages.PartitionKey, id messages.NodeID) bool {
	if key == metaKey {
		return true
	}
	for _, p := range sim.imageOf(&sim.oracleOf(metaKey).log).parts {
		if p.key == key {
			return slices.Contains(p.replicas, id)
		}
	}
	return false
}

// alwaysAssigned reports whether the node has been one of the partition's replicas ever since the
// partition was created.
func (sim *simulation) alwaysAssigned(key messages.PartitionKey, id messages.NodeID) bool {
	in := false
	for _, b := range sim.oracleOf(metaKey).log.batches {
		rec := sim.records[b.id]
		if len(rec.replicas) == 0 || keyOf(rec.part, key.CreatedAt) != key || b.base < key.CreatedAt {
			continue
		}
		if in = slices.Contains(rec.replicas, id); !in {
			return false
		}
	}
	return in
}

// survivesRewind reports whether the node could still resume from its checkpoints if the stream
// lost all messages after sequence number to. That requires that no checkpoint refers to a lost
// message, and that the messages from which the node would resume have not been purged.
func (n *node) survivesRewind(shard int, to uint64) bool {
	s := n.w.streams[shard]
	for _, r := range []journal.ShardRecord{n.disk.records[shard], n.disk.highest[shard]} {
		if r.Sequence > to || r.Compare(s.first, s.lastSequence(), s.get(r.Sequence)) == journal.StartRewound {
			return false
		}
	}
	return n.disk.records[shard].Needs() >= s.first
}

// rewindStream simulates restoring a journal stream from an older copy: it drops the newest
// messages and crashes all nodes. It does nothing unless every partition has an in-sync replica
// whose checkpoint predates the dropped messages, because recovery would otherwise need an
// operator.
func (sim *simulation) rewindStream(shard int) {
	s := sim.streams[shard]
	if s.lastSequence() <= s.first || s.rewound || sim.carrying {
		return
	}
	for _, n := range sim.nodes {
		if max(n.disk.records[shard].Sequence, n.disk.highest[shard].Sequence) < s.first {
			// Do not rewind. A node detects a rewind by looking up its last checkpointed message in
			// the stream, and this node's message has been purged.
			return
		}
	}
	to := s.first + sim.rng.Uint64N(s.lastSequence()-s.first)
	if !slices.ContainsFunc(sim.nodes, func(n *node) bool { return n.survivesRewind(shard, to) }) {
		return
	}
	for _, key := range sim.keys {
		if shardOf(key) != shard || sim.isDeleted(key) {
			continue
		}
		ok := false
		for _, n := range sim.nodes {
			cp, has := n.disk.checkpoints[key]
			ok = ok || (has && sim.alwaysAssigned(key, n.id) && !cp.behind && !cp.direct && !n.disk.logs[key].damaged &&
				n.survivesRewind(shard, to) &&
				!slices.ContainsFunc(sim.oracles[key].commits, func(at int64) bool {
					return at > cp.state.Sequence && journal.SequenceOf(at) <= to
				}))
		}
		if !ok {
			return
		}
	}
	sim.tracef("shard %d is rewound to %d from %d", shard, to, s.lastSequence())
	sim.count.rewinds++
	s.rewound = true
	for _, n := range sim.nodes {
		if n.up {
			n.crash(false)
		}
		for _, l := range n.disk.logs {
			// Forget which batches the log has promised to keep. The promises refer to journal
			// positions, which the rewound stream will reuse for other operations.
			l.promises = nil
		}
		n.backup = nil // A backup from before the rewind may contain operations that the stream has lost.
	}
	sim.actions, sim.delayed = nil, nil // All messages in flight are lost.
	for _, dropped := range s.history[to:] {
		s.size -= int64(len(dropped))
	}
	s.history = slices.Clip(s.history[:to])
	s.ids = make(map[string]uint64)
	for _, x := range sim.proposals {
		x.rewind(shard, to)
	}
	for _, key := range sim.keys {
		if shardOf(key) == shard {
			old := sim.oracles[key]
			sim.oracles[key] = newOracle(key)
			// Rewinding the stream does not restore records that replicas have deleted.
			sim.oracles[key].maxStart = old.maxStart
		}
	}
	for i, payload := range s.history {
		m, err := journal.Parse(payload)
		if err != nil {
			sim.fail("%v", err)
		}
		for k, e := range m.Entries {
			sim.oracleOf(e.Key).apply(sim, journal.At(uint64(i+1), k), e.Op, m.Author.Node)
		}
	}
}
