package feed

// A handback uses a feed to take, serve, verify and leave its partitions, all of which are adopted. The handback itself
// creates and unlocks the topics, and copies the group offsets. It presents itself to the feed as a target that is
// being fed for as long as the guest must lead, and afterwards as a target that is being removed. See
// docs/design/handback.md.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/fetch/kraft"
	"kagami/messages"
)

const (
	// verifiedWithin is how quickly the verification must reach the local log end before writes are paused. It limits
	// the work that is left for the pause. See [Copy].IsClose.
	verifiedWithin = 3 * time.Second
	// readsMax limits the partitions that are read back at once.
	readsMax = 8
)

// NewHandback returns a feed for a handback.
func NewHandback() *Feed {
	f := New()
	f.handback = true
	return f
}

// Copy is the state of one partition in a handback. Offsets that are unknown are NoOffset.
type Copy struct {
	State                PartitionState
	LocalStart, LocalEnd int64
	// Every broker that can lead has the local records below Copied, and no other records. The records below Verified
	// have also been read back and compared.
	Copied, Verified int64
	// IsSafe means that the partition could accept writes on the target with the records below Verified.
	IsSafe bool
	// IsClose means that the verification keeps up: it reaches the local log end within verifiedWithin, or with a
	// single read.
	IsClose bool
	// Problem says what the partition is waiting for. Failure says why the handback cannot finish.
	Problem, Failure error
}

// pace measures how quickly the verification reaches the local log end.
type pace struct {
	reading   bool
	notBefore time.Time
	err       error // the error of the last read

	goal   int64 // the local log end at goalAt
	goalAt time.Time
	reads  int  // the successful reads since goalAt
	kept   bool // the previous goal was reached quickly
}

func (c *pace) endRead(a *Verify, now time.Time) {
	c.reading, c.err = false, a.Err
	if a.Next > a.From && a.Difference == nil {
		c.reads++
	} else {
		c.notBefore = now.Add(retryDelay)
	}
}

// isQuick reports whether the goal has needed little time, or at most one read. The second condition is for many
// partitions on a slow link, where even one read for each takes long.
func (c *pace) isQuick(copied int64, now time.Time) bool {
	return now.Sub(c.goalAt) <= verifiedWithin || c.reads <= 1 && copied >= c.goal
}

func (p *pass) decideHandback() {
	p.observeView()
	p.sortTopics()
	p.startGuest()
	r := &requests{}
	p.stepPartitions(r)
	p.giveBackStrays(r)
	p.send(r)
	p.syncConfigs()
	p.passLogStarts()
	p.verifyAll()
	p.left = !p.Stored.Feeds() && p.hasLeftAll() && p.stopGuest()
}

// passLogStarts passes the local log start offsets on to the target. A handback needs no sync cycle for this, because
// the target gets no group offsets until the end.
func (p *pass) passLogStarts() {
	for t := range p.topicsThat(topic.isFollowed) {
		for tp := range t.partitions {
			if part, log := p.partition(p.View.Partitions[tp]), p.logs.Of[tp]; part.isIntact(log) && log.Start > part.logStart {
				part.logStart, p.cycles.raisedAt = log.Start, p.Now
			}
		}
	}
}

// verifyAll reads all partitions back in turn.
func (p *pass) verifyAll() {
	v, reading := &p.verifier, 0
	for _, part := range p.partitions {
		if part.readBack.pace.reading {
			reading++
		}
	}
	if len(v.queue) == 0 {
		for t := range p.topicsThat(topic.isFollowed) {
			v.queue = slices.AppendSeq(v.queue, t.partitions)
		}
	}
	for ; len(v.queue) > 0 && reading < readsMax; v.queue = v.queue[1:] {
		tp := v.queue[0]
		c := &p.partition(p.View.Partitions[tp]).readBack.pace
		if p.logs.Of[tp].Verifies && !c.reading && !p.Now.Before(c.notBefore) && p.verifyPartition(tp, laneNone) {
			reading++
		}
	}
}

// hasLeftAll reports whether the guest has left all partitions. It is false until the view shows the effect of earlier
// requests, which could still add the guest to a partition or set a lock.
func (p *pass) hasLeftAll() bool {
	for _, l := range []lane{lanePlace, laneConfigs} {
		if p.lanes[l].busy || p.ViewAt.Before(p.lanes[l].notBefore) {
			return false
		}
	}
	isAssigned := func(now kraft.Partition) bool {
		_, removable := p.View.Removal(now, p.guestID)
		return p.topic(now.Topic).isOurs() && removable && !p.dependsOnGuest(now)
	}
	return !slices.ContainsFunc(p.assigned, isAssigned) && !slices.ContainsFunc(p.topics, func(t topic) bool { return t.isManaged() && !p.hasLeft(t) })
}

func (p *pass) describeHandback() (s Status) {
	if !p.blind {
		s.Copies, s.Left = map[messages.TopicPartition]Copy{}, p.left
		for _, t := range p.topics {
			isSafe := t.isFollowed() && t.isLocked() && p.hasEnoughInSync(t) && p.Now.Sub(p.cycles.raisedAt) >= hostFetchTime
			for tp := range t.partitions {
				s.Copies[tp] = p.describeCopy(t, tp, isSafe)
			}
		}
		s.Findings = p.describeGuest()
	}
	s.Problem, _ = p.describeProblems()
	return s
}

func (p *pass) describeCopy(t topic, tp messages.TopicPartition, isSafe bool) Copy {
	c := Copy{State: PartitionLeft, LocalStart: messages.NoOffset, LocalEnd: messages.NoOffset, Copied: messages.NoOffset, Verified: messages.NoOffset}
	log, read := p.logs.Of[tp]
	if read {
		c.LocalStart, c.LocalEnd = log.Start, log.End
	}
	switch {
	case !t.isOurs():
		c.Failure = errors.New("the topic was deleted on the target")
		return c
	case t.state == TopicPromoted:
		c.Failure = errors.New("the topic was unlocked on the target while the guest did not lead it")
		return c
	}
	part := p.partition(p.View.Partitions[tp])
	r := &part.readBack
	c.State, c.Problem, c.Failure = part.state, cmp.Or(part.problem, r.pace.err), part.difference
	copied, known := p.copied(tp)
	if part.state != PartitionServing {
		return c
	}
	if !known {
		c.Problem = cmp.Or(c.Problem, fmt.Errorf("not all of its brokers have fetched yet from %s", p.Guest))
		return c
	}
	c.Copied = copied
	if !log.Verifies {
		return c
	}
	c.Verified, c.IsSafe = min(r.next, copied), isSafe && cmp.Or(part.problem, c.Failure) == nil
	if c.Verified >= r.pace.goal {
		r.pace.kept = c.Verified >= log.End || !r.pace.goalAt.IsZero() && r.pace.isQuick(copied, p.Now)
		r.pace.goal, r.pace.goalAt, r.pace.reads = log.End, p.Now, 0
	}
	c.IsClose = r.pace.kept && r.pace.isQuick(copied, p.Now)
	return c
}
