package feed

// Progress must not reach the target before the records that it stands for, or applications would skip work after a
// promotion. A sync cycle therefore first reads the group offsets and the ends of the progress topics, and then the
// ends of the other logs. Once the target has reached the ends of those other logs, it gets the progress topics. After
// those, it gets the group offsets and the log start offsets.

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/targets"
)

const (
	cycleInterval = time.Second
	// readBackInterval is how often the target's group offsets are read, so that offsets which someone has changed on
	// the target are repaired.
	readBackInterval = 10 * time.Second
	// recommitInterval is how often unchanged offsets are committed again, which keeps them from expiring on the
	// target.
	recommitInterval = time.Hour
	// commitsAtOnce limits the groups in one [Commit]. The next one needs a new decision, and so a fresh view of the
	// target.
	commitsAtOnce = 256
)

type cycleStep int

const (
	cycleReading cycleStep = iota
	cycleSurveying
	cycleCopying
	cycleCommitting
	cycleComplete
)

// cycle is one sync cycle. It holds the group offsets and log ends that were read on this cluster, until the target has
// caught up with them.
type cycle struct {
	step cycleStep
	// final names the stopped topics that get their last offsets. It is nil in an ordinary sync cycle, which includes
	// all fed topics.
	final  []string
	readAt time.Time // when the read of groups ended
	groups []targets.Group
	// unsynced is true for the topics whose group offsets may not have been copied from the source yet.
	unsynced map[string]bool
	active   map[string]bool // the groups with members on the target

	before *Logs // the cycle's first reading of the logs, which sets the goal of the progress topics
	goal   *Logs // what the target must reach, from a later reading for the other topics; nil until then
	queue  []targets.Group

	skipped skippedGroups
	err     error
}

// skippedGroups names the groups whose offsets were not stored on the target.
type skippedGroups struct {
	active []string // the groups have members on the target
	denied []string // the guest's user lacks READ on the groups
	failed []string // another attempt may succeed
}

type cycles struct {
	current    *cycle
	nextAt     time.Time
	completeAt time.Time // when the goal of the last complete sync cycle was read
	raisedAt   time.Time // when a sync cycle last raised a log start
	// outrun is set if, since the last complete sync cycle, a local log start has passed the target's high watermark.
	outrun       bool
	hasCommitted bool // an ordinary sync cycle has reached its commits

	onTarget                map[string]targets.Group // the offsets that the target is believed to have
	readBackAt, recommitsAt time.Time
	// cuts holds the offsets at which the guest has begun leader epochs since the last complete sync cycle. The
	// target's log may have been truncated at those offsets.
	cuts map[messages.TopicPartition]int64
	// mustLower is set if onTarget may have offsets beyond cuts.
	mustLower bool

	// The groups without members that had offsets in an open transaction when they were last read back.
	pending []string
	skipped skippedGroups // the groups that the last sync cycle skipped
	err     error         // the error of the last sync cycle
}

func (g *cycles) noteCut(tp messages.TopicPartition, offset int64) {
	if earlier, known := g.cuts[tp]; known {
		offset = min(offset, earlier)
	}
	g.cuts[tp] = offset
	g.mustLower = true
}

// topic returns the topic with a name, or the zero value.
func (f *Feed) topic(name string) topic {
	byName := func(t topic, name string) int { return cmp.Compare(t.Name, name) }
	if at, found := slices.BinarySearchFunc(f.topics, name, byName); found {
		return f.topics[at]
	}
	return topic{}
}

// includes reports whether the sync cycle may change something about a topic now.
func (r *cycle) includes(t topic) bool {
	return t.isFollowed() && (r.final == nil || contains(r.final, t.Name))
}

// stepCycle takes the next step of the current sync cycle, or begins one.
func (p *pass) stepCycle() {
	g := &p.cycles
	if !p.live || !slices.ContainsFunc(p.topics, topic.isFollowed) {
		return
	}
	p.note("", g.err)

	// A sync cycle from before an adoption would have a partial copy as its goal, and outdated offsets of the target.
	if g.current == nil && !p.Now.Before(g.nextAt) && len(p.adoption.topics) == 0 {
		g.current = &cycle{}
		g.nextAt = p.Now.Add(cycleInterval)
	}
	if g.mustLower && p.isIdle(laneGroups) {
		p.lowerTruncated()
	}

	if g.current != nil {
		cyclePass{pass: p, cycle: g.current}.advance()
	}
}

// cyclePass is the work on one sync cycle in a decision.
type cyclePass struct {
	*pass
	cycle *cycle
}

func (p cyclePass) advance() {
	if p.cycle.before == nil && p.covers() {
		p.cycle.before = p.logs
	}
	if p.cycle.step == cycleCopying {
		p.awaitCopy()
	}

	if p.cycles.current != p.cycle || !p.isIdle(laneGroups) {
		return
	}
	switch p.cycle.step {
	case cycleReading:
		p.readGroups()
	case cycleSurveying:
		p.surveyGroups()
	case cycleCommitting:
		p.commitGroups()
	case cycleCopying, cycleComplete:
	}
}

// abandon ends a sync cycle that has failed, unless another has replaced it.
func (g *cycles) abandon(r *cycle, err error) {
	if g.current == r {
		g.current = nil
		g.err = err
	}
}

func (p cyclePass) readGroups() {
	g := &p.cycles
	a := &ReadGroups{Topics: namesOf(p.topicsThat(p.cycle.includes))}
	p.cycle.unsynced = map[string]bool{}
	var firstCopies []string // each becomes complete only with its own group offsets
	for t := range p.topicsThat(p.cycle.includes) {
		p.cycle.unsynced[t.Name] = t.OffsetsPending
		wasNeverComplete := p.originals.known[t.there.ID].CompleteAt == 0
		if p.cycle.final == nil && wasNeverComplete {
			firstCopies = append(firstCopies, t.Name)
		}
	}
	a.AskSynced = len(firstCopies) > 0

	shareGroups := p.View.ShareGroups
	p.start(laneGroups, a, func(now time.Time) {
		if a.Err != nil {
			g.abandon(p.cycle, a.Err)
			return
		}

		for _, name := range firstCopies {
			p.cycle.unsynced[name] = p.cycle.unsynced[name] || !contains(a.Synced, name)
		}
		p.cycle.groups = slices.DeleteFunc(a.Groups, func(g targets.Group) bool {
			return (g.Share && !shareGroups) || g.Name == messages.OriginalsGroup
		})
		p.cycle.step = cycleSurveying
		p.cycle.readAt = now
		if len(p.cycle.groups) == 0 {
			p.cycle.step = cycleCopying
			g.pending = nil
		}
	})
}

func (p cyclePass) surveyGroups() {
	g := &p.cycles
	a := &SurveyGroups{}
	if p.cycle.final != nil || p.Now.Sub(g.readBackAt) >= readBackInterval {
		a.ReadBack = p.cycle.groups
	}

	p.start(laneGroups, a, func(now time.Time) {
		p.cycle.step = cycleCopying
		p.cycle.active = a.Active
		if a.Err != nil {
			p.cycle.err = fmt.Errorf("list the target's groups: %w", a.Err)
			g.err = p.cycle.err
			return
		}
		if a.ReadBack == nil {
			return
		}

		g.onTarget = map[string]targets.Group{}
		g.readBackAt = now
		g.mustLower = len(g.cuts) > 0
		g.pending = a.pendingAfter(g.pending)
		for _, group := range a.ReadBack {
			if offsets, read := a.Offsets[group.Name]; read {
				g.onTarget[group.Name] = targets.Group{Name: group.Name, Share: group.Share, Offsets: offsets}
			}
		}
	})
}

// pendingAfter returns the groups without members that have offsets in an open transaction. Those of the earlier ones
// that cannot be read stay among them, because a hanging transaction outlasts a change of its group's coordinator.
func (a *SurveyGroups) pendingAfter(earlier []string) (pending []string) {
	for _, g := range a.ReadBack {
		_, isRead := a.Offsets[g.Name]
		isPending := slices.Contains(a.Pending, g.Name) || (!isRead && slices.Contains(earlier, g.Name))
		if isPending && !a.Active[g.Name] {
			pending = append(pending, g.Name)
		}
	}
	return pending
}

// covers reports whether the latest reading of the logs has current values for every partition of a sync cycle. An
// ordinary sync cycle is also blocked while the target lacks a topic or has a promoted one, because any group may have
// written its results to that topic.
func (p cyclePass) covers() bool {
	if p.cycle.final == nil && (p.promoted || p.hasTopic(TopicAwaited, TopicBlocked)) {
		return false
	}
	for tp := range p.partitionsOf(p.cycle.includes) {
		if log, read := p.logs.Of[tp]; !read || log.Err != nil || log.Frozen {
			return false
		}
	}
	return true
}

// awaitCopy sets the sync cycle's goal, and plans the cycle's commits once the target has reached the goal.
func (p cyclePass) awaitCopy() {
	switch {
	case p.cycle.goal != nil:
	case p.cycle.before == nil || !p.covers():
		return
	case p.cycle.final != nil: // the logs no longer change
		p.cycle.goal = p.logs
	case p.logs == p.cycle.before || !p.logs.Began.After(p.cycle.readAt): // the results must be read after the progress
		return
	default:
		p.cycle.goal = &Logs{Began: p.logs.Began, Of: maps.Clone(p.logs.Of)}
		for tp, log := range p.cycle.goal.Of {
			if earlier, read := p.cycle.before.Of[tp]; log.Progress && read {
				p.cycle.goal.Of[tp] = earlier
			} else if log.Progress {
				delete(p.cycle.goal.Of, tp)
			}
		}
	}

	if !p.isValid() {
		p.cycles.current = nil
		return
	}
	if !p.hasReached(false) {
		return
	}

	// The target has the results, so it may get the progress that stands for them.
	p.eachGoal(func(tp messages.TopicPartition, goal Log) {
		if there, exists := p.View.Partitions[tp]; exists && goal.Progress {
			p.release(p.partition(there), goal)
		}
	})
	if p.hasReached(true) {
		p.planCommits()
	}
}

// release allows a partition of a progress topic to be served up to log.Limit.
func (f *Feed) release(part *partition, log Log) {
	if part.released.generation != log.Generation || part.released.offset < log.Limit {
		part.released = mark{log.Limit, log.Generation}
		f.serves = true
	}
}

func (p cyclePass) eachGoal(visit func(messages.TopicPartition, Log)) {
	for tp := range p.partitionsOf(p.cycle.includes) {
		if goal, included := p.cycle.goal.Of[tp]; included {
			visit(tp, goal)
		}
	}
}

// isValid is false if a local log may have lost records since the sync cycle began.
func (p cyclePass) isValid() bool {
	valid := true
	p.eachGoal(func(tp messages.TopicPartition, goal Log) {
		earlier, read := p.cycle.before.Of[tp]
		changedBeforeGoal := read && earlier.Generation != goal.Generation
		changedSinceGoal := goal.Generation != p.logs.Of[tp].Generation
		if changedBeforeGoal || changedSinceGoal {
			valid = false
		}
	})
	return valid
}

// hasReached reports whether the target has all records of the goal. It checks the progress topics if progress is set,
// and otherwise the other topics.
func (p cyclePass) hasReached(progress bool) bool {
	reached := true
	p.eachGoal(func(tp messages.TopicPartition, goal Log) {
		committed, known := p.committed(tp)
		hasRecords := known && committed >= goal.Limit
		if goal.Progress == progress && !hasRecords {
			reached = false
		}
	})
	return reached
}

// planCommits queues the groups whose offsets differ on the target.
func (p cyclePass) planCommits() {
	g := &p.cycles
	all := !p.Now.Before(g.recommitsAt) || p.cycle.final != nil
	if all && p.cycle.final == nil {
		g.recommitsAt = p.Now.Add(recommitInterval)
	}
	p.eachGoal(func(tp messages.TopicPartition, _ Log) { delete(g.cuts, tp) })

	for _, group := range p.cycle.groups {
		switch wanted, differs := p.wantedOffsets(group); {
		case len(wanted.Offsets) == 0:
		case p.cycle.err != nil:
			p.cycle.skipped.failed = append(p.cycle.skipped.failed, group.Name)
		case p.cycle.active[group.Name]:
			p.cycle.skipped.active = append(p.cycle.skipped.active, group.Name)
		case differs || all:
			p.cycle.queue = append(p.cycle.queue, wanted)
		}
	}

	p.cycle.step = cycleCommitting
	g.hasCommitted = g.hasCommitted || p.cycle.final == nil
}

// wantedOffsets returns the offsets that a group must have on the target, and whether its offsets on the target differ
// from them. In the topics that a consumer group consumes, the offsets that exist only on the target are deleted.
func (p cyclePass) wantedOffsets(local targets.Group) (_ targets.Group, differs bool) {
	there := map[messages.TopicPartition]targets.GroupOffset{}
	consumed := map[string]bool{}
	for _, o := range p.cycles.onTarget[local.Name].Offsets {
		there[o.TopicPartition] = o
	}

	var offsets []targets.GroupOffset
	for _, o := range local.Offsets {
		theirs, known := there[o.TopicPartition]
		delete(there, o.TopicPartition)
		if goal, included := p.cycle.goal.Of[o.TopicPartition]; included && p.cycle.includes(p.topic(o.Topic)) {
			o.Offset = min(o.Offset, goal.Limit)
			consumed[o.Topic] = true
			offsets = append(offsets, o)
			isSame := known && theirs.Offset == o.Offset && theirs.Metadata == o.Metadata
			differs = differs || !isSame
		}
	}

	for tp, o := range there {
		if consumed[tp.Topic] && o.Offset >= 0 && !local.Share {
			offsets = append(offsets, targets.GroupOffset{TopicPartition: tp, Offset: messages.NoOffset})
			differs = true
		}
	}
	return withOffsets(local, offsets), differs
}

func (p cyclePass) commitGroups() {
	g := &p.cycles
	switch {
	case !p.isValid():
		g.current = nil
	case len(p.cycle.queue) > 0:
		n := min(len(p.cycle.queue), commitsAtOnce)
		groups := p.cycle.queue[:n]
		p.cycle.queue = p.cycle.queue[n:]
		p.commit(groups, func(group string, err error) {
			if errors.Is(err, targets.ErrGroupDenied) {
				p.cycle.skipped.denied = append(p.cycle.skipped.denied, group)
			} else {
				p.cycle.skipped.failed = append(p.cycle.skipped.failed, group)
				p.cycle.err = cmp.Or(p.cycle.err, err)
			}
		})
	case p.cycle.final != nil:
		p.cycle.step = cycleComplete
		g.err = p.cycle.err
	default:
		g.current = nil
		g.skipped = p.cycle.skipped
		g.err = p.cycle.err
		if p.cycle.err == nil {
			p.completeCycle()
		}
	}
}

// commit stores the groups' offsets on the target, but only for the topics that are still fed.
func (p *pass) commit(groups []targets.Group, failed func(group string, err error)) {
	g := &p.cycles
	a := &Commit{}
	for _, group := range groups {
		var offsets []targets.GroupOffset
		for _, o := range group.Offsets {
			if t := p.topic(o.Topic); t.isFollowed() {
				o.TopicID = t.there.ID
				offsets = append(offsets, o)
			}
		}
		group.Offsets = offsets
		if len(offsets) > 0 {
			a.Groups = append(a.Groups, group)
		}
	}

	p.start(laneGroups, a, func(time.Time) {
		for i, group := range a.Groups {
			err := a.Err
			if err == nil {
				err = a.Errs[i]
			}
			if err != nil {
				delete(g.onTarget, group.Name)
				failed(group.Name, err)
			} else {
				g.noteCommitted(group)
			}
		}
	})
}

func (g *cycles) noteCommitted(group targets.Group) {
	offsets := map[messages.TopicPartition]targets.GroupOffset{}
	for _, o := range slices.Concat(g.onTarget[group.Name].Offsets, group.Offsets) {
		offsets[o.TopicPartition] = o
	}
	group.Offsets = slices.Collect(maps.Values(offsets))
	g.onTarget[group.Name] = group
	g.mustLower = len(g.cuts) > 0
}

func (p cyclePass) completeCycle() {
	g := &p.cycles
	p.eachGoal(func(tp messages.TopicPartition, goal Log) {
		there, exists := p.View.Partitions[tp]
		if !exists {
			return
		}

		part := p.partition(there)
		if goal.Start > part.logStart {
			g.raisedAt = p.Now
		}
		if unsynced, read := p.cycle.unsynced[tp.Topic]; unsynced || !read {
			goal.CompleteAt = min(goal.CompleteAt, p.originals.known[there.TopicID].CompleteAt)
		}
		part.cycle = &goal
		part.logStart = goal.Start
	})

	g.completeAt = p.cycle.goal.Began
	g.outrun = false
}

// lowerTruncated lowers the group offsets on the target that lie beyond the offset at which a log was truncated. This
// cannot wait for a sync cycle, because a cycle waits for all partitions.
func (p *pass) lowerTruncated() {
	g := &p.cycles
	var groups []targets.Group
	for _, name := range slices.Sorted(maps.Keys(g.onTarget)) {
		lowered := targets.Group{Name: name, Share: g.onTarget[name].Share}
		for _, o := range g.onTarget[name].Offsets {
			if cut, known := g.cuts[o.TopicPartition]; known && o.Offset > cut && p.topic(o.Topic).isFollowed() {
				o.Offset = cut
				lowered.Offsets = append(lowered.Offsets, o)
			}
		}
		if len(lowered.Offsets) > 0 && len(groups) < commitsAtOnce {
			groups = append(groups, lowered)
		}
	}

	g.mustLower = len(groups) > 0
	if g.mustLower {
		p.commit(groups, func(string, error) {}) // the next sync cycle reports a failure
	}
}
