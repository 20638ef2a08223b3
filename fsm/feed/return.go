package feed

// The topics of a return are writable on this cluster. It creates, adopts, serves and unlocks them like a standing
// target. In place of sync cycles and a stop, it has a switchover that ends the writes here. See docs/design/return.md.

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/messages"
)

const (
	// The clusters are compared every checkInterval, and every switchCheckInterval while a switchover waits.
	checkInterval       = 10 * time.Second
	switchCheckInterval = time.Second
	// sendGrace is how long the results of a committed job may take to arrive once this cluster rejects commits.
	sendGrace = time.Second
	// commitGrace is how long an open transaction may take to commit once this cluster rejects writes.
	commitGrace = time.Second
)

// returning is what a feed knows about its return. After a restart, it finds all of this out again.
type returning struct {
	goal       *Logs     // the log ends that the target is to reach next
	caughtUpAt time.Time // when the last goal that it has reached was read

	checked         *CheckReturn // the last one that has ended, or nil
	checkedAt       time.Time
	checkedRevision int

	frozenAt time.Time // when all group coordinators were first known to reject plain commits, or zero

	settled   bool      // no transaction was open at some time since the write fence
	openSince time.Time // since when transactions have been open despite the write fence, or zero
	open      []int64   // their producers
	// ends has the final offsets. It is nil until no transaction is open, and none can get offsets.
	ends map[messages.TopicPartition]int64
	// groups is set once the target has the final group offsets, and confirmed if the logs were unchanged after that.
	groups    *CopyGroups
	groupsAt  time.Time
	confirmed bool

	inspected *Inspect
	restored  bool
	access    *CopyAccess
}

// ReturnStatus is the part of a [Status] that only a return has.
type ReturnStatus struct {
	// Ready means that the target has caught up. Failed means that the return cannot finish.
	Ready, Failed bool
	// Verified means that the read-back keeps up, and that nothing else would delay the write fence.
	Verified bool
	// Copies is nil while the target cannot be observed.
	Copies map[messages.TopicPartition]Copy `json:"-"`
}

func (p *pass) isReturn() bool { return p.Stored.Return != nil }

// returnPass is one decision about a return. It has the rules that do not apply to a standing target.
type returnPass struct {
	*pass
	copies map[messages.TopicPartition]Copy // see [ReturnStatus]
}

func (p *returnPass) decideReturn() {
	switch {
	case p.hasGuestLeft() && p.Stored.Runs() && p.Stored.Step() == messages.ReturnReleasing:
		p.finishReturn()
		return
	case p.blind || p.Stored.Phase.Ended():
		p.note("", p.Unready)
		return
	}

	p.observeView()
	p.sortTopics()
	p.storeTopics()
	p.syncOriginals()

	// No log is truncated for a return whose other topics cannot be created.
	isMissing := func(t messages.TargetTopic) bool { return t.TargetID.IsZero() }
	if p.registered || !slices.ContainsFunc(p.Stored.Topics, isMissing) {
		p.startGuest()
	}
	p.arrangePartitions()
	p.replaceTopics()
	p.syncConfigs()
	p.unlockTopics()

	p.passLogStarts()
	p.verifyAll()
	p.measureCopies()
	p.raiseEpochs(func(topic) bool { return p.hasCaughtUpOnce() })

	switch step := p.Stored.Step(); {
	case step == messages.ReturnReleasing:
		p.leaveReleased()
	case !p.Stored.Feeds():
		p.abort()
	case step == messages.ReturnDraining:
		p.drain()
	default:
		p.checkReturn()
		p.fenceWrites()
	}
}

func (p *returnPass) hasCaughtUpOnce() bool { return !p.returning.caughtUpAt.IsZero() }

// lastCheck returns nil unless the clusters have been compared since the operator's last request.
func (p *returnPass) lastCheck() *CheckReturn {
	if p.returning.checkedRevision != p.Stored.Revision {
		return nil
	}
	return p.returning.checked
}

// checkReturn looks for what would stall the switchover, while applications can still write.
func (p *returnPass) checkReturn() {
	for _, t := range p.topics {
		p.note(t.Name, t.checkOnlyCopy())
	}

	r := &p.returning
	last := p.lastCheck()
	a := &CheckReturn{SwitchesOver: p.Stored.Return.ReadsBack}
	if last != nil {
		p.note("", last.Err)
		for name, err := range last.ByTopic {
			p.note(name, fmt.Errorf("the target rejects the configs that the topic has on Kagami: %w", err))
		}
		interval := checkInterval
		if p.Stored.Return.SwitchesOver || !last.succeeded() {
			interval = switchCheckInterval
		}
		if p.Now.Sub(r.checkedAt) < interval {
			return
		}
	}

	f := p.Feed
	revision := p.Stored.Revision
	if p.isIdle(laneCheck) {
		a.Configs = p.followedChanges()
		p.start(laneCheck, a, func(now time.Time) {
			f.dropUnsupported(&a.Outcome)
			r.checked = a
			r.checkedAt = now
			r.checkedRevision = revision
		})
	}
}

// isVerified returns [ReturnStatus].Verified.
func (p *returnPass) isVerified() bool {
	last := p.lastCheck()
	hasPassed := last != nil && last.succeeded()
	isReady := func(_ messages.TopicPartition, c Copy) bool { return c.IsSafe && c.IsClose }
	hasRaisedEpochs := p.hasCaughtUpOnce() && !p.epochs.awaited
	losesRecords := slices.ContainsFunc(p.topics, func(t topic) bool { return t.checkOnlyCopy() != nil })
	return hasPassed && hasRaisedEpochs && !losesRecords && p.allCopies(isReady)
}

// fenceWrites makes this cluster reject plain commits and then writes, once the verification has nearly caught up.
// Nodes apply a change at different times, so one change for both would let a node accept the commit of a job whose
// result another node has rejected.
func (p *returnPass) fenceWrites() {
	last := p.lastCheck()
	if last == nil || !p.Stored.Return.SwitchesOver {
		return
	}

	r := &p.returning
	if !p.isVerified() || p.Now.Sub(r.checkedAt) > switchCheckInterval {
		return
	}
	if !p.Stored.Rejects(messages.PlainCommits) {
		p.store(messages.ChangeTarget{Return: &messages.ReturnChange{Commits: messages.PlainCommits}})
		return
	}

	// A node responds only once it has applied the stored state. The check has asked the group coordinators, and the
	// reading of the logs asks the leaders, which serve the share groups.
	r.frozenAt = cmp.Or(r.frozenAt, p.Now)
	if p.logs.Began.Sub(r.frozenAt) < sendGrace {
		return
	}

	holdings := p.holdings(func(h *messages.PartitionHolding) { h.VerifiedTo = p.copies[h.TopicPartition].Verified })
	change := &messages.ReturnChange{Fence: true, Holdings: holdings}
	p.store(messages.ChangeTarget{Return: change})
}

// holdings returns the stored holdings of all partitions after a change.
func (p *returnPass) holdings(change func(*messages.PartitionHolding)) (all []messages.PartitionHolding) {
	for _, t := range p.topics {
		for tp := range t.partitions {
			h := messages.PartitionHolding{TopicPartition: tp, Holding: p.Stored.Partitions[tp].Holding}
			change(&h)
			all = append(all, h)
		}
	}
	return all
}

// drain ends the open transactions, waits until the target has everything, and copies the group offsets. It then
// releases all topics at once, after which not even a removal makes them writable on this cluster.
func (p *returnPass) drain() {
	r := &p.returning
	p.waiting = true
	isComplete := func(tp messages.TopicPartition, c Copy) bool { return c.IsSafe && c.Verified >= r.ends[tp] }
	switch {
	case r.ends == nil:
		p.endTransactions()
	case !p.allCopies(isComplete):
		// A brief wait is normal, because the logs are checked again whenever their write fence is confirmed.
		if p.Now.Sub(r.groupsAt) > releasePatience {
			r.groups = nil
		}
	case r.groups == nil:
		p.copyGroups()
	case !r.confirmed:
		a := &SettleLogs{Partitions: p.sortedPartitions(), Earlier: r.ends}
		if p.isFree(laneGroups) {
			p.start(laneGroups, a, func(time.Time) { r.confirmed = a.Err == nil })
		}
	default:
		holdings := p.holdings(func(h *messages.PartitionHolding) {
			h.End = r.ends[h.TopicPartition]
			h.HasEnd = true
		})
		p.store(messages.ChangeTarget{
			Topics: p.storedTopics(namesOf(slices.Values(p.topics)), messages.TargetReleasing),
			Notes:  slices.Concat(r.groups.Notes, p.epochs.describeRisks()),
			Return: &messages.ReturnChange{Holdings: holdings},
		})
	}
}

func (p *returnPass) sortedPartitions() []messages.TopicPartition {
	return slices.SortedFunc(maps.Keys(p.copies), messages.TopicPartition.Compare)
}

// endTransactions finds the final offsets. It aborts the transactions that have not ended within commitGrace. Others
// may still commit group offsets without any record, so it then has those rejected, and looks once more.
func (p *returnPass) endTransactions() {
	r := &p.returning
	if len(r.open) > 0 {
		p.note("", fmt.Errorf("the transactions of producers %v are still open on this cluster", r.open))
	}
	isOverdue := len(r.open) > 0 && p.Now.Sub(r.openSince) >= commitGrace
	isFinal := p.Stored.Rejects(messages.TransactionalCommits)
	if !isFinal && (r.settled || isOverdue) {
		p.store(messages.ChangeTarget{Return: &messages.ReturnChange{Commits: messages.TransactionalCommits}})
		return
	}
	if !p.isFree(laneGroups) {
		return
	}

	a := &SettleLogs{Partitions: p.sortedPartitions()}
	if isOverdue {
		a.Abort = r.open
	}
	p.start(laneGroups, a, func(now time.Time) {
		switch {
		case a.Err != nil:
		case len(a.Open) == 0 && isFinal:
			r.ends = a.Ends
		case len(a.Open) == 0:
			r.settled = true
		default:
			r.open = a.Open
			r.openSince = cmp.Or(r.openSince, now)
		}
	})
}

func (p *returnPass) copyGroups() {
	if !p.isFree(laneGroups) {
		return
	}
	r := &p.returning
	a := &CopyGroups{Ends: r.ends}
	p.start(laneGroups, a, func(now time.Time) {
		if a.Err == nil {
			r.groups = a
			r.groupsAt = now
			r.confirmed = false
		}
	})
}

func (p *returnPass) describeReturn() (s Status) {
	report := reporter{p.pass}
	s.Problem, _ = report.describeProblems()
	s.Return.Copies = p.copies
	if p.copies == nil || !p.Stored.Feeds() || p.Stored.Step() == messages.ReturnReleasing {
		return s
	}

	for _, t := range p.topics {
		for tp := range t.partitions {
			if err := p.copies[tp].Failure; err != nil {
				s.Return.Failed = true
				s.Problem = fmt.Sprintf("partition %s has failed: %s; "+
					"run kagami target remove, and then kagami reverse", tp, oneLine(err))
				return s
			}
		}
	}

	s.Return.Ready = p.Now.Sub(p.returning.caughtUpAt) <= readyWithin && !p.epochs.awaited
	s.Return.Verified = p.isVerified()
	s.Findings = p.epochs.findings
	for _, f := range report.describeGuest() {
		s.Problem = cmp.Or(s.Problem, f.Text)
	}
	return s
}
