package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/fsm/catchup"
	"kagami/messages"
)

var errCandidateChanged = errors.New("the partition changed during the election; check whether it is still unavailable")

// Candidate describes what an out-of-sync replica would keep in an unclean election.
type Candidate struct {
	Node messages.NodeID
	// State is the partition state that the replica last applied, except that the start and end
	// offsets are those of its actual log.
	State journal.State
	// KnownEnd is the highest log end offset that the replica has seen in its state or in a journal
	// operation. The partition's true log end may be higher.
	KnownEnd int64
	// The replica has buffered all operations after the journal position BufferAfter. Buffered is
	// their number.
	BufferAfter int64
	Buffered    int
}

// BetterThan reports whether c should be elected instead of other. The longer log wins, unless that
// log has missed a truncation that the shorter one has applied.
func (c Candidate) BetterThan(other Candidate) bool {
	a := c.State
	b := other.State
	// oldest is the lower of the two journal positions. It is 0 if either replica has lost its
	// checkpoint, and the longer log then wins.
	oldest := min(a.Sequence, b.Sequence)
	if (oldest > 0 && oldest < max(a.TruncatedAt, b.TruncatedAt)) || a.LogEnd == b.LogEnd {
		return a.Sequence > b.Sequence
	}
	return a.LogEnd > b.LogEnd
}

// Candidate catches up with the journal and describes the local replica of a partition for an
// unclean election. It fails if no election is needed, because the replica is in sync or may still
// recover all committed records on its own.
func (rep *Replicator) Candidate(ctx context.Context, key messages.PartitionKey) (Candidate, error) {
	var s *shard.Shard
	for s != rep.ShardOf(key) { // catching up may reveal a split
		s = rep.ShardOf(key)
		if err := s.CatchUp(ctx); err != nil {
			return Candidate{}, err
		}
	}
	o, err := rep.localOrderer(key)
	if err != nil {
		return Candidate{}, err
	}
	o.mu.Lock()
	after := o.catchUp.BufferAfter()
	o.mu.Unlock()
	if err := rep.WaitApplied(ctx, key, journal.SequenceOf(after)); err != nil {
		return Candidate{}, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.candidateLocked()
}

func (rep *Replicator) localOrderer(key messages.PartitionKey) (*replicatedOrderer, error) {
	if o := rep.replica(key); o != nil {
		return o, nil
	}
	return nil, errors.New("the replica is not open; repair or stop its node")
}

func (o *replicatedOrderer) candidateLocked() (Candidate, error) {
	switch {
	case o.catchUp.CaughtUp():
		return Candidate{}, errors.New("the replica is in sync, so no unclean election is needed")
	case o.closed || o.catchUp.State() != catchup.Copying || o.local.failed != nil || o.staged != nil:
		return Candidate{}, errors.New("the replica may still recover without loss; repair its disk or stop its node")
	}
	s := o.local.state
	log := o.local.log
	known := max(s.LogEnd, o.journalEnd)
	s.LogStart = min(max(s.LogStart, log.LogStart()), log.End())
	s.LogEnd = log.End()
	s.Epoch = max(s.Epoch, log.LatestEpoch())
	return Candidate{
		Node:        o.rep.opts.Node,
		State:       s,
		KnownEnd:    known,
		BufferAfter: o.catchUp.BufferAfter(),
		Buffered:    len(o.catchUp.Buffered()),
	}, nil
}

// UncleanElection is an operator's decision to continue a partition with a candidate's log.
type UncleanElection struct {
	Candidate Candidate
	// Epoch is the new leader epoch. The controller must have issued it after Replicator.Candidate
	// returned. Any competing operation with this epoch or a higher one is then in the candidate's
	// buffer, so the candidate can tell whether the journal accepted the election.
	Epoch     int32
	Principal string
}

// ElectUnclean carries out an unclean election on the candidate's node and brings its replica in
// sync. The election may be in the journal even after an error, so replicas that return later may
// still apply it.
func (rep *Replicator) ElectUnclean(ctx context.Context, key messages.PartitionKey, e UncleanElection) error {
	o, err := rep.localOrderer(key)
	if err != nil {
		return err
	}
	if now, err := rep.Candidate(ctx, key); err != nil || now != e.Candidate {
		return cmp.Or(err, errCandidateChanged)
	}
	s := e.Candidate.State
	_, err = rep.ShardOf(key).Propose(ctx, shard.NewProposal(), journal.Entry{Key: key, Op: journal.Operation{
		Kind: journal.OpUncleanElection, Epoch: e.Epoch, Node: rep.opts.Node, Mode: s.Mode, Base: s.Sequence,
		Offset: s.LogStart, End: s.LogEnd,
		Reason: encodeRemoval(messages.Removal{
			Reason:    messages.RemovalUncleanElection,
			Principal: e.Principal,
			Detail:    fmt.Sprint("leader epoch ", e.Epoch),
		}),
	}})
	// This replica is out of sync, so it buffers the delivered operation and reports errBehind.
	// That is the expected result here.
	if !errors.Is(err, errBehind) {
		return err
	}
	if err := o.update(func() error { return o.adoptElectionLocked(e) }); err != nil {
		return err
	}
	rep.mu.Lock()
	defer rep.mu.Unlock()
	if job := rep.repairs[o]; job != nil && job.stopBackoff != nil && job.stopBackoff() {
		// Rerun the repair job now, because the replica is reported as out of sync until the job
		// ends.
		rep.queueLocked(job)
	}
	return nil
}

// adoptElectionLocked finds the election among the candidate's buffered operations, and applies it and
// the operations after it. It uses the same rule as an in-sync replica: the election is refused if
// an earlier operation has an epoch of at least e.Epoch.
func (o *replicatedOrderer) adoptElectionLocked(e UncleanElection) error {
	now, err := o.candidateLocked()
	if err != nil || now.State != e.Candidate.State || now.BufferAfter != e.Candidate.BufferAfter {
		return errCandidateChanged
	}
	for _, k := range o.catchUp.Buffered() {
		if k.Op.Epoch < e.Epoch {
			continue
		}
		next, verdict := journal.Decide(now.State, k.Position, k.Op)
		isAcceptedElection := verdict == journal.Accepted && k.Op.Kind == journal.OpUncleanElection
		electsThisLog := next.Node == now.Node && next.LogEnd == now.State.LogEnd
		if !isAcceptedElection || !electsThisLog {
			break
		}
		o.local.state = next
		return o.catchUp.Adopted()
	}
	return errCandidateChanged
}

// lacksElectedLogLocked reports whether op is an unclean election after which this replica must
// copy the new leader's log. That is the case if truncating the local log would not make the two
// logs equal.
func (o *replicatedOrderer) lacksElectedLogLocked(op journal.Operation) bool {
	if op.Kind != journal.OpUncleanElection || op.End == 0 {
		return false
	}
	s := o.local.state
	if _, verdict := journal.Decide(s, 0, op); verdict != journal.Accepted {
		return false
	}
	compacted, err := o.local.log.CleanerDependsOn(op.End)
	mayHaveDiverged := op.Base < max(s.TruncatedAt, 1)
	lacksRecords := op.End > s.LogEnd || op.Offset < s.LogStart
	return compacted || err != nil || mayHaveDiverged || lacksRecords
}
