package feed

// An adoption gives up the target's earlier copy, so it first makes sure that this cluster has a usable one. It then
// stores that fact here, and tells the target that its topics are incomplete. Only then does it save the tails and move
// the groups back, in all partitions before the first is truncated.

import (
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

const (
	// syncsInterval is how often the mirror's coordinator is asked once the logs are complete.
	syncsInterval = 250 * time.Millisecond
	// pointPatience is how long a complete copy of a reachable source waits for a consistent point. Some mirrors never
	// get one, and still need a standby.
	pointPatience = time.Minute
	// roundSlack allows for the difference between the times that two nodes give to the same round.
	roundSlack = time.Second
)

// Syncs says how far the mirror has come with what the logs do not show.
type Syncs struct {
	OffsetsAt    time.Time  // when the group offsets in effect were read from the source, or zero if that is unknown
	Sets         [][]string // the topics that share a consistent point
	WithoutPoint []string   // the sorted topics that have transactions and no consistent point
}

// adoptionPhase is what a decision knows about the adoption as a whole.
type adoptionPhase struct {
	topics []LocalTopic // those with a partition that the guest has yet to lead
	// catchesUp means that the target's earlier copy is the usable one. mustWait is also set until the target has been
	// told otherwise.
	catchesUp, mustWait bool
	truncates           bool // an adopted log may have changed
	// unprepared counts the partitions whose tails and groups have yet to be dealt with, and stuck those of them that
	// have a problem.
	unprepared, stuck int
}

// catchUp tracks this cluster's way to a usable copy.
type catchUp struct {
	incompleteAt time.Time // when a topic was last seen to be incomplete, or zero
	syncs        Syncs
	syncsAt      time.Time // when syncs was read, or zero
	behind       []string  // the topics for which the adoption waits
	groups       []string  // those that consume them
}

// awaitUsableCopy stores the moment at which this cluster has caught up with all adopted topics. It does not need the
// target, so that the status names the right copy while the target is down.
func (p *pass) awaitUsableCopy() {
	if len(p.Stored.Adopted) == 0 {
		return
	}

	p.findAdopting()
	if !p.adoption.catchesUp {
		return
	}

	c := &p.catchUp
	interval := syncsInterval
	// Progress topics and group offsets wait for the other records, so those are named first.
	c.behind = p.adoption.namesThat(func(t topic) bool { return p.logs.lacksRecords(t, false) })
	if len(c.behind) == 0 {
		c.behind = p.adoption.namesThat(p.logs.isIncomplete)
	}

	switch {
	case len(c.behind) > 0:
		c.incompleteAt = p.Now
		interval = readBackInterval
	case c.syncsAt.IsZero(): // the coordinator has yet to be asked
	case !p.logs.Began.After(c.syncsAt): // the logs must be read after the offsets that they are to cover
		return
	default:
		c.behind = p.adoption.namesThat(func(t topic) bool { return c.isUnusable(t, p.logs) })
		if len(c.behind) == 0 {
			p.store(messages.ChangeTarget{CaughtUp: true})
			return
		}
	}

	if p.Now.Sub(c.syncsAt) >= interval && p.isIdle(laneAdopt) {
		c.readSyncs(&p.agenda)
	}
}

func (p *pass) findAdopting() {
	a := &p.adoption
	for _, t := range p.Topics {
		if stored := p.Stored.Named(t.Name); stored.CreatedAt == t.CreatedAt && p.Stored.IsAdopting(stored) {
			a.topics = append(a.topics, t)
		}
	}
	a.catchesUp = len(a.topics) > 0 && !p.Stored.CaughtUp

	for tp := range p.Stored.Partitions {
		if p.Stored.Adoption(tp.Topic, p.Stored.Named(tp.Topic).TargetID) != nil {
			a.truncates = true
			return
		}
	}
}

// namesThat returns the names of the matching topics that are being adopted, unless they are about to be deleted.
func (a *adoptionPhase) namesThat(match func(topic) bool) (names []string) {
	for _, t := range a.topics {
		if !t.Quarantined && match(topic{LocalTopic: t}) {
			names = append(names, t.Name)
		}
	}
	return names
}

// isIncomplete reports whether a topic is known not to have caught up with the source yet, or was stopped before it
// had.
func (l *Logs) isIncomplete(t topic) bool {
	isPending := t.ConfigsPending || t.OffsetsPending
	return !t.Mirrored || isPending || l.lacksRecords(t, true)
}

// lacksRecords reports whether a log of a topic is known never to have caught up. Those of progress topics count only
// withProgress.
func (l *Logs) lacksRecords(t topic, withProgress bool) bool {
	for tp := range t.partitions {
		if log, read := l.Of[tp]; read && log.CompleteAt == 0 {
			return withProgress || !log.Progress
		}
	}
	return false
}

// isUnusable reports whether a topic that has caught up once does not yet fit the group offsets and the other topics.
// A partition in its first copy holds no progress back, so progress from that time may be ahead of its results.
func (c *catchUp) isUnusable(t topic, logs *Logs) bool {
	for tp := range t.partitions {
		log, read := logs.Of[tp]
		if !read || log.Err != nil || log.Frozen {
			return true
		}
		completeAt := time.UnixMilli(log.CompleteAt)
		isOvertaken := !log.Progress && completeAt.Add(roundSlack).Before(c.syncs.OffsetsAt)
		if isOvertaken || completeAt.Before(c.incompleteAt) {
			return true
		}
	}

	if c.incompleteAt.IsZero() { // this cluster has been the standby, and its source may be gone
		return false
	}
	if contains(c.syncs.WithoutPoint, t.Name) {
		return c.syncs.OffsetsAt.Before(c.incompleteAt.Add(pointPatience))
	}
	return c.syncs.OffsetsAt.Before(c.incompleteAt)
}

func (c *catchUp) readSyncs(work *agenda) {
	a := &ReadSyncs{GroupsOf: c.behind}
	work.start(laneAdopt, a, func(now time.Time) {
		if a.Err != nil {
			return
		}
		c.syncs = a.Syncs
		c.syncsAt = now
		c.groups = nil
		for _, g := range a.Groups {
			c.groups = append(c.groups, g.Name)
		}
		slices.Sort(c.groups)
	})
}

// observeAdoption sets the parts of p.adoption that depend on the target.
func (p *pass) observeAdoption() {
	a := &p.adoption
	if len(a.topics) == 0 {
		return
	}

	a.mustWait = a.catchesUp || p.originals.known == nil
	for t := range p.topicsThat(func(t topic) bool { return t.adopted != nil && t.isFollowed() }) {
		a.mustWait = a.mustWait || p.originals.known[t.there.ID].Unchanged
		if t.Quarantined {
			continue
		}

		for n := range t.adopted.Partitions {
			part := p.partition(p.View.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}])
			if part.adopted != nil {
				continue
			}
			a.unprepared++
			if part.problem != nil || p.lanes[lanePlace].last.ByTopic[t.Name] != nil {
				a.stuck++
			}
		}
	}
}

// keepsEarlierCopy reports whether a topic's logs, partitions and group offsets must stay as they are.
func (p *pass) keepsEarlierCopy(t topic) bool { return t.adopted != nil && p.adoption.mustWait }

// awaitsOtherAdoptions reports whether the partition must not be truncated yet, because it may have the results of a
// group that has yet to move back in another partition. A failover does not wait for partitions that are stuck, whose
// topics stay locked.
func (s step) awaitsOtherAdoptions() bool {
	if s.part.adopted == nil || s.adoption.truncates {
		return false
	}
	if s.topic.Moves && s.Now.Sub(s.stalledAt) >= StalledAfter {
		return s.adoption.unprepared > s.adoption.stuck
	}
	return s.adoption.unprepared > 0
}

// lacksFirstCycle reports whether an adopted topic has never been complete since it was locked.
func (p *pass) lacksFirstCycle(t topic) bool {
	return t.adopted != nil && p.originals.marksIncomplete(t) && p.completeAt(t) == 0
}

// remaining returns [Status].Remaining.
func (p reporter) remaining() (r protection.Remaining) {
	if !p.Stored.CaughtUp {
		return r
	}

	for _, local := range p.Topics {
		t := p.topic(local.Name)
		t.LocalTopic = local // there may not have been a view yet
		isCopying := t.isFollowed() && p.lacksFirstCycle(t)
		if !isCopying && !p.Stored.IsAdopting(p.Stored.Named(t.Name)) {
			continue
		}

		for tp := range t.partitions {
			log := p.logs.Of[tp]
			has := max(log.Start, p.Stored.Partitions[tp].CopyFrom)
			if part := p.partitions[partitionKey{t.there.ID, tp.Partition}]; part != nil {
				has = max(has, part.committed.offset)
			}
			r.Partitions++
			r.Offsets += max(0, log.Limit-has)
		}
	}
	return r
}

// findings names the topics that hold back the adoption of others, and says what leaving them out would split.
func (c *catchUp) findings(adoption adoptionPhase) []protection.Finding {
	holdsOthersBack := len(c.behind) > 0 && len(c.behind) != len(adoption.topics)
	if !adoption.catchesUp || !holdsOthersBack {
		return nil
	}

	fix := "To go on without a topic while the source is running, add it to " + config.MirrorTopicsExclude +
		" and delete Kagami's copy with kagami topic delete. It then has no standby, and stays locked on the target. " +
		"After a move, a group that writes to it skips that work."
	if len(c.groups) > 0 {
		fix += " These groups would move without their offsets in it: " + messages.ShortList(c.groups) + "."
	}
	if shared := c.sharingTransactions(); len(shared) > 0 {
		fix += " Its transactions would be split from these topics, which may share them: " +
			messages.ShortList(shared) + "."
	}

	return []protection.Finding{{
		Kind:   protection.KindTargetAdopting,
		Topics: c.behind,
		Fix:    fix,
		Text: "not caught up here yet, which holds back the adoption of the other topics; " +
			"kagami check says how to leave a topic out",
	}}
}

// sharingTransactions returns the other topics that may share transactions with those that are behind.
func (c *catchUp) sharingTransactions() (shared []string) {
	isBehind := func(name string) bool { return contains(c.behind, name) }
	for _, set := range slices.Concat(c.syncs.Sets, [][]string{c.syncs.WithoutPoint}) {
		if slices.ContainsFunc(set, isBehind) {
			shared = append(shared, set...)
		}
	}
	slices.Sort(shared)
	return slices.DeleteFunc(shared, isBehind)
}
