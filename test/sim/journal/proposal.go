package simjournal

import (
	"strconv"

	"kagami/cluster/journal"
	"kagami/messages"
)

// result is the outcome of a proposal, as reported to its proposer.
type result int8

const (
	done    result = iota + 1
	refused        // The operation will never take effect.
	unknown        // The operation may have taken effect, or still may.
)

// proposal is an operation together with the state that its proposer saw.
type proposal struct {
	id         uint64
	node       *node
	key        messages.PartitionKey
	op         journal.Operation
	ticket     journal.Ticket
	generation int64
	end        int64
	last       uint64
	mode       messages.Mode
	baseline   *modelLog
	transfer   *transfer // Set only if the batch was sent directly to the replicas, bypassing the journal.
	then       func(result)

	result          result
	reportedRefused bool
	accepted        int
	position        int64 // The journal position at which the operation was accepted.
}

func (p *proposal) hasResult() bool { return p.result != 0 }

// rewind is called when a journal shard is restored from an older copy that ends at sequence to. If
// the proposal belongs to that shard, rewind resets its count of acceptances, and clears its
// position if the restored stream ends before it.
func (p *proposal) rewind(shard int, to uint64) {
	if shardOf(p.key) == shard {
		p.accepted = 0
		if journal.SequenceOf(p.position) > to {
			p.position = 0
		}
	}
}

// proposalOf finds an operation's proposal by the ID stored in op.Reason.
func (sim *simulation) proposalOf(op journal.Operation) *proposal {
	i, err := strconv.Atoi(op.Reason)
	if err != nil || i <= 0 || i > len(sim.proposals) {
		sim.fail("operation without a proposal: %+v", op)
		return &proposal{}
	}
	return sim.proposals[i-1]
}

// propose submits an operation. A replica has at most one pending proposal.
func (n *node) propose(r *replica, op journal.Operation, then func(result)) *proposal {
	x := n.newProposal(r, op, then)
	n.submit(x)
	return x
}

func (n *node) newProposal(r *replica, op journal.Operation, then func(result)) *proposal {
	w := n.w
	x := &proposal{
		id:         uint64(len(w.proposals) + 1),
		node:       n,
		key:        r.key,
		generation: op.Generation,
		end:        r.state.LogEnd,
		last:       r.log.lastBatchID(),
		mode:       r.state.Mode,
		then:       then,
	}
	op.Reason = strconv.FormatUint(x.id, 10)
	if op.Kind == journal.OpAppend {
		op.Batches = encodeProposalID(x.id)
	}
	if op.Kind == journal.OpBaseline {
		x.baseline = r.log.clone()
	}
	x.op = op
	w.proposals = append(w.proposals, x)
	r.pending = x
	return x
}

// submit hands a proposal to the journal.
func (n *node) submit(x *proposal) {
	w := n.w
	op := x.op
	shard := shardOf(x.key)
	sh := n.shards[shard]
	x.ticket = sh.proposer.Add(journal.Entry{Key: x.key, Op: op})
	sh.waiting[x.ticket] = x
	w.tracef("node %d: proposal %d: %s of %s, generation %s, base %d, offset %d",
		n.id, x.id, op.Kind, x.key, formatPosition(op.Generation), op.Base, op.Offset)
	if w.rng.IntN(3) > 0 {
		n.publish(shard)
	}
}

// completeProposal reports result a to the proposer of x. It is a violation to report success for
// an operation that the journal did not accept, or a refusal for one that it did.
func (n *node) completeProposal(x *proposal, a result) {
	if x.hasResult() {
		n.w.fail("proposal %d got two results", x.id)
		return
	}
	sh := n.shards[shardOf(x.key)]
	if sh.waiting[x.ticket] == x {
		delete(sh.waiting, x.ticket)
		sh.proposer.Abandon(x.ticket)
	}
	x.result = a
	n.w.tracef("node %d: proposal %d has result %d", n.id, x.id, a)
	if r := n.replicas[x.key]; r != nil && r.pending == x {
		r.pending = nil
	}
	switch a {
	case done:
		n.w.count.acked++
		if x.accepted == 0 {
			n.w.fail("node %d acknowledged %s of %s, which the journal refused", n.id, x.op.Kind, x.key)
		}
		if _, there := n.w.oracles[x.key].appended[x.id]; (x.op.Kind == journal.OpAppend ||
			x.op.Kind == journal.OpCommit) && !there {
			n.w.fail("node %d acknowledged an append of %s that isn't in its log", n.id, x.key)
		}
	case refused:
		x.reportedRefused = true
		if x.accepted > 0 {
			n.w.fail("node %d refused %s of %s, which the journal accepted", n.id, x.op.Kind, x.key)
		}
	case unknown:
		n.w.count.unknown++
	}
	if x.then != nil {
		x.then(a)
	}
}

// completeProposals reports the same result for the proposals with the given tickets.
func (n *node) completeProposals(shard int, tickets []journal.Ticket, a result) {
	for _, t := range tickets {
		if x := n.shards[shard].waiting[t]; x != nil {
			n.completeProposal(x, a)
		}
	}
}

// timeOutRandomProposal makes a random pending proposal time out.
func (n *node) timeOutRandomProposal() {
	if !n.running() {
		return
	}
	if r := n.randomReplica(); r != nil && r.pending != nil {
		n.completeProposal(r.pending, unknown)
	}
}

// proposeRandom proposes a random operation. It returns false if the node leads no partition.
func (n *node) proposeRandom() bool {
	r := n.randomLedReplica()
	if !n.running() || r == nil {
		return false
	}
	rng := n.w.rng
	s := r.state
	op := journal.Operation{Generation: s.Generation}
	switch p := rng.IntN(100); {
	case (p < 55 && s.Mode != messages.ModeSealed) || p < 15:
		n.proposeAppend(r, nil)
		return true
	case p < 60 && s.LogEnd > 0:
		op.Kind, op.Offset = journal.OpRaiseLogStart, r.log.batchStartOffset(rng.IntN(len(r.log.batches)+1))
	case p < 80 && s.Mode != messages.ModeMirroring:
		n.startMirroring(r)
		return true
	case p < 85 && s.Mode != messages.ModeWritable:
		op.Kind, op.Base, op.Offset = journal.OpRestartAt, s.LogEnd, s.LogEnd+rng.Int64N(50)
	case p < 95 && s.Mode != messages.ModeWritable:
		n.stopMirroring(r)
		return true
	case s.Mode != messages.ModeWritable:
		op.Kind, op.Base, op.Offset = journal.OpTruncate, s.LogEnd,
			r.log.batchStartOffset(rng.IntN(len(r.log.batches)+1))
	default:
		// The leader repeats its leadership claim with the same epoch.
		op.Kind, op.Epoch, op.Node = journal.OpClaim, s.Epoch, n.id
	}
	x := n.propose(r, op, nil)
	// Let the truncation time out, so that it races with the next append.
	if op.Kind == journal.OpTruncate && n.w.oneIn(3) {
		n.completeProposal(x, unknown)
		n.proposeAppend(r, nil)
	}
	return true
}

// randomLedReplica returns a replica for which the node may propose, or nil.
func (n *node) randomLedReplica() *replica {
	if len(n.list) == 0 {
		return nil
	}
	first := n.w.rng.IntN(len(n.list))
	for i := range n.list {
		if r := n.list[(first+i)%len(n.list)]; r.key != metaKey && r.canPropose() {
			return r
		}
	}
	return nil
}

// proposeAppend proposes a client, mirrored or internal append, whichever kind the replica's mode
// accepts. One time in ten it proposes an internal append regardless of the mode.
func (n *node) proposeAppend(r *replica, then func(result)) {
	rng := n.w.rng
	s := r.state
	class := map[messages.Mode]messages.Class{
		messages.ModeWritable: messages.ClassClient, messages.ModeSealed: messages.ClassInternal,
		messages.ModeMirroring: messages.ClassMirror,
	}[s.Mode]
	if s.Mode != messages.ModeSealed && n.w.oneIn(10) {
		class = messages.ClassInternal
	}
	op := journal.Operation{
		Kind:       journal.OpAppend,
		Generation: s.Generation,
		Class:      class,
		Base:       s.LogEnd,
		End:        s.LogEnd + 1 + rng.Int64N(3),
	}
	// Send at most one batch directly to the replicas for each pair of generation
	// and base offset. A second batch would overwrite the first, which the journal may still
	// commit. A retry therefore carries its batch inside the journal operation.
	if class != messages.ClassInternal && rng.IntN(4) > 0 && (r.lastSent != r.nextSlot() || n.w.fault.stageTwice) {
		n.proposeStaged(r, op, then)
	} else {
		n.propose(r, op, then)
	}
}

// onSuccess returns a proposal callback that schedules next if the proposal succeeded and the node
// is still the leader.
func (n *node) onSuccess(r *replica, next func()) func(result) {
	return func(a result) {
		if a != done || !r.canPropose() || r.pending != nil {
			return
		}
		n.schedule("proposes the next step", func() {
			if r.canPropose() && r.pending == nil && n.replicas[r.key] == r {
				next()
			}
		})
	}
}

func (n *node) proposeMode(r *replica, m messages.Mode, then func(result)) {
	n.propose(r, journal.Operation{Kind: journal.OpMode, Generation: r.state.Generation, Mode: m}, then)
}

// startMirroring blocks writes to the log, truncates it and switches to mirroring mode.
func (n *node) startMirroring(r *replica) {
	n.proposeMode(r, messages.ModeSealed, n.onSuccess(r, func() {
		offset := r.log.batchStartOffset(n.w.rng.IntN(len(r.log.batches) + 1))
		n.propose(r, journal.Operation{
			Kind:       journal.OpTruncate,
			Generation: r.state.Generation,
			Base:       r.state.LogEnd,
			Offset:     offset,
		}, n.onSuccess(r, func() {
			n.proposeMode(r, messages.ModeMirroring, nil)
		}))
	}))
}

// stopMirroring blocks mirrored writes, appends the failover's markers and makes the log writable.
func (n *node) stopMirroring(r *replica) {
	n.proposeMode(r, messages.ModeSealed, n.onSuccess(r, func() {
		if r.state.Mode != messages.ModeSealed {
			return
		}
		n.proposeAppend(r, n.onSuccess(r, func() { n.proposeMode(r, messages.ModeWritable, nil) }))
	}))
}
