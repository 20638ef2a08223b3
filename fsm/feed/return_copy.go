package feed

// This file measures how much of a return the target has, and reads all of it back.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/messages"
)

const (
	// verifiedWithin is how quickly the verification must reach the local log end before writes are paused. It limits
	// the work that is left for the pause. See [Copy].IsClose.
	verifiedWithin = 3 * time.Second
	// readsMax limits the partitions that are read back at once.
	readsMax = 8
	// readyWithin is how far the target may be behind, in time, to count as caught up.
	readyWithin = 10 * time.Second
)

// Copy is the state of one partition in a return. Offsets that are unknown are NoOffset.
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
	// Problem says what the partition is waiting for. Failure says why the return cannot finish.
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
	c.reading = false
	c.err = a.Err
	if a.Next > a.From && a.Difference == nil {
		c.reads++
	} else {
		c.notBefore = now.Add(retryDelay)
	}
}

// isQuick reports whether the goal has needed little time, or at most one read. The second condition is for many
// partitions on a slow link, where even one read for each takes long.
func (c *pace) isQuick(copied int64, now time.Time) bool {
	return now.Sub(c.goalAt) <= verifiedWithin || (c.reads <= 1 && copied >= c.goal)
}

// passLogStarts passes the local log start offsets on to the target. A return needs no sync cycle for this, because
// the target gets no group offsets until the end.
func (p *returnPass) passLogStarts() {
	for tp := range p.partitionsOf(topic.isFollowed) {
		part := p.partition(p.View.Partitions[tp])
		log := p.logs.Of[tp]
		if part.isIntact(log) && log.Start > part.logStart {
			part.logStart = log.Start
			p.cycles.raisedAt = p.Now
		}
	}
}

// verifyAll reads all partitions back in turn, once the switchover has been requested.
func (p *returnPass) verifyAll() {
	if !p.Stored.Return.ReadsBack {
		return
	}

	v := &p.verifier
	reading := 0
	for _, part := range p.partitions {
		if part.readBack.pace.reading {
			reading++
		}
	}

	if len(v.queue) == 0 {
		v.queue = slices.Collect(p.partitionsOf(topic.isFollowed))
	}
	for ; len(v.queue) > 0 && reading < readsMax; v.queue = v.queue[1:] {
		tp := v.queue[0]
		c := &p.partition(p.View.Partitions[tp]).readBack.pace
		if !c.reading && !p.Now.Before(c.notBefore) && p.verifyPartition(tp, laneNone) {
			reading++
		}
	}
}

// measureCopies sets p.copies, and notes when the target has caught up. Applications keep writing, so it repeatedly
// takes the local log ends as a goal, and waits until the target has reached them.
func (p *returnPass) measureCopies() {
	r := &p.returning
	if r.goal == nil || len(r.goal.Of) < len(p.logs.Of) {
		r.goal = p.logs
	}

	p.copies = map[messages.TopicPartition]Copy{}
	hasReached := true
	hasLogStarts := p.Now.Sub(p.cycles.raisedAt) >= hostFetchTime
	for _, t := range p.topics {
		isHealthy := t.isFollowed() && t.isLocked() && p.hasEnoughInSync(t)
		for tp := range t.partitions {
			c := p.describeCopy(t, tp, isHealthy && hasLogStarts)
			p.copies[tp] = c
			goal, known := r.goal.Of[tp]
			hasGoal := known && c.Copied >= min(goal.End, c.LocalEnd)
			hasReached = hasReached && isHealthy && hasGoal
		}
	}

	if hasReached {
		r.caughtUpAt = r.goal.Began
		r.goal = p.logs
	}
}

func (p *returnPass) allCopies(holds func(messages.TopicPartition, Copy) bool) bool {
	for tp, c := range p.copies {
		if !holds(tp, c) {
			return false
		}
	}
	return true
}

func (p *returnPass) describeCopy(t topic, tp messages.TopicPartition, isSafe bool) Copy {
	c := Copy{
		State:      PartitionLeft,
		LocalStart: messages.NoOffset,
		LocalEnd:   messages.NoOffset,
		Copied:     messages.NoOffset,
		Verified:   messages.NoOffset,
	}
	log, read := p.logs.Of[tp]
	if read {
		c.LocalStart = log.Start
		c.LocalEnd = log.End
	}

	switch {
	case t.state == TopicReleased:
		return c
	case p.Stored.Return.CopyACLs != nil && !p.Stored.Return.Fenced:
		c.Failure = errors.New("an earlier build has planned the return, with other rules for configs and ACLs")
		return c
	case t.state == TopicBlocked:
		c.Failure = errors.New("the target has another topic of that name")
		return c
	case t.stored.TargetID.IsZero(), t.isOurs() && tp.Partition >= t.there.Partitions:
		c.State = PartitionWaiting
		return c
	case !t.isOurs():
		c.Failure = errors.New("the topic was deleted on the target")
		return c
	case t.state == TopicPromoted:
		c.Failure = errors.New("the topic was unlocked on the target while the guest did not lead it")
		return c
	}

	part := p.partition(p.View.Partitions[tp])
	r := &part.readBack
	c.State = part.state
	c.Problem = cmp.Or(part.problem, r.pace.err)
	c.Failure = part.difference

	copied, known := p.copied(tp)
	if part.state != PartitionServing {
		return c
	}
	if !known {
		c.Problem = cmp.Or(c.Problem, fmt.Errorf("not all of its brokers have fetched yet from %s", p.Guest))
		return c
	}
	c.Copied = copied
	if !p.Stored.Return.ReadsBack {
		return c
	}

	c.Verified = min(r.next, copied)
	c.IsSafe = isSafe && cmp.Or(part.problem, c.Failure) == nil
	if c.Verified >= r.pace.goal {
		r.pace.kept = c.Verified >= log.End || (!r.pace.goalAt.IsZero() && r.pace.isQuick(copied, p.Now))
		r.pace.goal = log.End
		r.pace.goalAt = p.Now
		r.pace.reads = 0
	}
	c.IsClose = r.pace.kept && r.pace.isQuick(copied, p.Now)
	return c
}
