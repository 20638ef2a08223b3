package target

// Progress must not overtake the records that it stands for, or applications would skip work after a promotion. A sync cycle
// therefore reads the groups and the progress topics, and then the other logs. Once the target has reached those, it gets the
// progress topics, and then the offsets and the log start offsets.

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	kafka "kagami/fetch/target"
	"kagami/messages"
)

const (
	cycleInterval = time.Second
	// readBackInterval is how often the target's offsets are read, so that those which someone has changed there are repaired.
	readBackInterval = 10 * time.Second
	// recommitInterval is how often unchanged offsets are committed again, which keeps them from expiring on the target.
	recommitInterval = time.Hour
	// commitsAtOnce limits the groups that are committed on the strength of one view.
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

// cycle is a state of this cluster that waits for the target.
type cycle struct {
	step cycleStep
	// final names the stopped topics that get their last offsets. It is nil in an ordinary sync cycle, which has all fed topics.
	final  []string
	readAt time.Time // when groups had been read
	groups []kafka.Group
	// unsynced has the topics whose groups may lack offsets that they have on the source.
	unsynced map[string]bool
	active   map[string]bool // the groups with members on the target

	before *Logs // the first reading of the sync cycle, which has the progress topics
	goal   *Logs // a later one for the other topics, or nil
	queue  []kafka.Group

	skipped skippedGroups
	err     error
}

// skippedGroups names the groups whose offsets were not stored on the target.
type skippedGroups struct {
	active []string // they have members there
	denied []string // the user lacks READ on them
	failed []string // another attempt may succeed
}

type cycles struct {
	current    *cycle
	nextAt     time.Time
	completeAt time.Time // when this cluster had what the last complete sync cycle has copied
	raisedAt   time.Time // when a sync cycle last raised a log start
	outrun     bool      // since the last complete sync cycle, a local log start has passed what the target has

	onTarget                map[string]kafka.Group // the offsets that the target is believed to have
	readBackAt, recommitsAt time.Time
	// cuts has the offsets at which leader epochs have begun since the last complete sync cycle. The target may have been truncated there.
	cuts map[messages.TopicPartition]int64
	// mustLower is set if onTarget may have offsets beyond cuts.
	mustLower bool

	skipped skippedGroups // by the last sync cycle
	err     error         // of the last sync cycle
}

func (g *cycles) noteCut(tp messages.TopicPartition, offset int64) {
	if earlier, known := g.cuts[tp]; known {
		offset = min(offset, earlier)
	}
	g.cuts[tp], g.mustLower = offset, true
}

// topic returns the topic with a name, or the zero value.
func (f *Feed) topic(name string) topic {
	if at, found := slices.BinarySearchFunc(f.topics, name, func(t topic, name string) int { return cmp.Compare(t.Name, name) }); found {
		return f.topics[at]
	}
	return topic{}
}

// includes reports whether the sync cycle may change something about a topic now.
func (r *cycle) includes(t topic) bool {
	_, isFinal := slices.BinarySearch(r.final, t.Name)
	return t.isFollowed() && (r.final == nil || isFinal)
}

// stepCycle takes the next step of the current sync cycle, or begins one.
func (p *pass) stepCycle() {
	g := &p.cycles
	if !p.live || len(namesOf(p.topicsThat(topic.isFollowed))) == 0 {
		return
	}
	p.note("", g.err)
	if g.current == nil && !p.Now.Before(g.nextAt) {
		g.current, g.nextAt = &cycle{}, p.Now.Add(cycleInterval)
	}
	if g.mustLower && p.isIdle(laneGroups) {
		p.lowerTruncated()
	}
	r := g.current
	if r == nil {
		return
	}
	if r.before == nil && p.covers(r) {
		r.before = p.logs
	}
	if r.step == cycleCopying {
		p.awaitCopy(r)
	}
	if g.current != r || !p.isIdle(laneGroups) {
		return
	}
	switch r.step {
	case cycleReading:
		p.readGroups(r)
	case cycleSurveying:
		p.surveyGroups(r)
	case cycleCommitting:
		p.commitGroups(r)
	case cycleCopying, cycleComplete:
	}
}

// abandon ends a sync cycle that has failed, unless another has replaced it.
func (g *cycles) abandon(r *cycle, err error) {
	if g.current == r {
		g.current, g.err = nil, err
	}
}

func (p *pass) readGroups(r *cycle) {
	g, a := &p.cycles, &ReadGroups{Topics: namesOf(p.topicsThat(r.includes))}
	r.unsynced = map[string]bool{}
	for t := range p.topicsThat(r.includes) {
		r.unsynced[t.Name] = t.OffsetsPending
		a.AskSynced = a.AskSynced || r.final == nil && p.originals.known[t.there.ID].CompleteAt == 0
	}
	shareGroups := p.Stored.ShareGroups
	p.start(laneGroups, a, func(now time.Time) {
		if a.Err != nil {
			g.abandon(r, a.Err)
			return
		}
		for name := range r.unsynced {
			r.unsynced[name] = r.unsynced[name] || a.AskSynced && !a.Synced
		}
		r.groups = slices.DeleteFunc(a.Groups, func(g kafka.Group) bool { return g.Share && !shareGroups || g.Name == messages.OriginalsGroup })
		r.step, r.readAt = cycleSurveying, now
		if len(r.groups) == 0 {
			r.step = cycleCopying
		}
	})
}

func (p *pass) surveyGroups(r *cycle) {
	g, a := &p.cycles, &SurveyGroups{}
	if r.final != nil || p.Now.Sub(g.readBackAt) >= readBackInterval {
		a.ReadBack = r.groups
	}
	p.start(laneGroups, a, func(now time.Time) {
		r.step, r.active = cycleCopying, a.Active
		if a.Err != nil {
			r.err = fmt.Errorf("list the target's groups: %w", a.Err)
			g.err = r.err
			return
		}
		if a.ReadBack == nil {
			return
		}
		g.onTarget, g.readBackAt, g.mustLower = map[string]kafka.Group{}, now, len(g.cuts) > 0
		for _, group := range a.ReadBack {
			if offsets, read := a.Offsets[group.Name]; read {
				g.onTarget[group.Name] = kafka.Group{Name: group.Name, Share: group.Share, Offsets: offsets}
			}
		}
	})
}

// covers reports whether the current reading has current values for every partition of a sync cycle. Any group may have written to
// a topic that the target lacks or no longer gets, so an ordinary sync cycle needs them all.
func (p *pass) covers(r *cycle) bool {
	if r.final == nil && (p.promoted || p.count(TopicAwaited)+p.count(TopicBlocked) > 0) {
		return false
	}
	for t := range p.topicsThat(r.includes) {
		for tp := range t.partitions {
			if log, read := p.logs.Of[tp]; !read || log.Err != nil || log.Frozen {
				return false
			}
		}
	}
	return true
}

// awaitCopy sets the sync cycle's goal, and prepares its commits once the target has reached that.
func (p *pass) awaitCopy(r *cycle) {
	switch {
	case r.goal != nil:
	case r.before == nil || !p.covers(r):
		return
	case r.final != nil: // the logs no longer change
		r.goal = p.logs
	case p.logs == r.before || !p.logs.Began.After(r.readAt):
		return
	default:
		r.goal = &Logs{Began: p.logs.Began, Of: maps.Clone(p.logs.Of)}
		for tp, log := range r.goal.Of {
			if earlier, read := r.before.Of[tp]; log.Progress && read {
				r.goal.Of[tp] = earlier
			} else if log.Progress {
				delete(r.goal.Of, tp)
			}
		}
	}
	if !p.isValid(r) {
		p.cycles.current = nil
		return
	}
	if !p.hasReached(r, false) {
		return
	}
	p.eachGoal(r, func(tp messages.TopicPartition, goal Log) {
		if now, exists := p.View.Partitions[tp]; exists && goal.Progress {
			p.release(p.partition(now), goal)
		}
	})
	if p.hasReached(r, true) {
		p.planCommits(r)
	}
}

// release lets a progress topic be served up to the limit of log.
func (f *Feed) release(part *partition, log Log) {
	if part.released.generation != log.Generation || part.released.offset < log.Limit {
		part.released, f.serves = mark{log.Limit, log.Generation}, true
	}
}

func (p *pass) eachGoal(r *cycle, visit func(messages.TopicPartition, Log)) {
	for t := range p.topicsThat(r.includes) {
		for tp := range t.partitions {
			if goal, included := r.goal.Of[tp]; included {
				visit(tp, goal)
			}
		}
	}
}

// isValid is false if a local log may have lost records since the sync cycle began.
func (p *pass) isValid(r *cycle) bool {
	valid := true
	p.eachGoal(r, func(tp messages.TopicPartition, goal Log) {
		earlier, read := r.before.Of[tp]
		valid = valid && goal.Generation == p.logs.Of[tp].Generation && (!read || earlier.Generation == goal.Generation)
	})
	return valid
}

// hasReached reports whether the target has the records of the goal, in the progress topics or in the others.
func (p *pass) hasReached(r *cycle, progress bool) bool {
	reached := true
	p.eachGoal(r, func(tp messages.TopicPartition, goal Log) {
		committed, known := p.committed(tp)
		reached = reached && (goal.Progress != progress || known && committed >= goal.Limit)
	})
	return reached
}

// planCommits queues the groups whose offsets differ on the target.
func (p *pass) planCommits(r *cycle) {
	g := &p.cycles
	all := !p.Now.Before(g.recommitsAt) || r.final != nil
	if all && r.final == nil {
		g.recommitsAt = p.Now.Add(recommitInterval)
	}
	p.eachGoal(r, func(tp messages.TopicPartition, _ Log) { delete(g.cuts, tp) })
	for _, group := range r.groups {
		switch wanted, differs := p.wantedOffsets(r, group); {
		case len(wanted.Offsets) == 0:
		case r.err != nil:
			r.skipped.failed = append(r.skipped.failed, group.Name)
		case r.active[group.Name]:
			r.skipped.active = append(r.skipped.active, group.Name)
		case differs || all:
			r.queue = append(r.queue, wanted)
		}
	}
	r.step = cycleCommitting
}

// wantedOffsets returns what a group must have on the target, and whether it has something else. In a topic that it consumes, a
// consumer group loses the offsets that only the target has.
func (p *pass) wantedOffsets(r *cycle, local kafka.Group) (wanted kafka.Group, differs bool) {
	there, consumed := map[messages.TopicPartition]kafka.GroupOffset{}, map[string]bool{}
	for _, o := range p.cycles.onTarget[local.Name].Offsets {
		there[o.TopicPartition] = o
	}
	wanted = kafka.Group{Name: local.Name, Share: local.Share}
	for _, o := range local.Offsets {
		theirs, known := there[o.TopicPartition]
		delete(there, o.TopicPartition)
		if goal, included := r.goal.Of[o.TopicPartition]; included && r.includes(p.topic(o.Topic)) {
			o.Offset, consumed[o.Topic] = min(o.Offset, goal.Limit), true
			wanted.Offsets, differs = append(wanted.Offsets, o), differs || !known || theirs.Offset != o.Offset || theirs.Metadata != o.Metadata
		}
	}
	for tp, o := range there {
		if consumed[tp.Topic] && o.Offset >= 0 && !local.Share {
			wanted.Offsets, differs = append(wanted.Offsets, kafka.GroupOffset{TopicPartition: tp, Offset: messages.NoOffset}), true
		}
	}
	slices.SortFunc(wanted.Offsets, func(a, b kafka.GroupOffset) int { return a.Compare(b.TopicPartition) })
	return wanted, differs
}

func (p *pass) commitGroups(r *cycle) {
	g := &p.cycles
	switch {
	case !p.isValid(r):
		g.current = nil
	case len(r.queue) > 0:
		n := min(len(r.queue), commitsAtOnce)
		groups := r.queue[:n]
		r.queue = r.queue[n:]
		p.commit(groups, func(group string, err error) {
			if errors.Is(err, kafka.ErrGroupDenied) {
				r.skipped.denied = append(r.skipped.denied, group)
			} else {
				r.skipped.failed, r.err = append(r.skipped.failed, group), cmp.Or(r.err, err)
			}
		})
	case r.final != nil:
		r.step, g.err = cycleComplete, r.err
	default:
		g.current, g.skipped, g.err = nil, r.skipped, r.err
		if r.err == nil {
			p.completeCycle(r)
		}
	}
}

// commit stores the offsets that groups have in the topics that are still fed.
func (p *pass) commit(groups []kafka.Group, failed func(group string, err error)) {
	g, a := &p.cycles, &Commit{}
	for _, group := range groups {
		var offsets []kafka.GroupOffset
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

func (g *cycles) noteCommitted(group kafka.Group) {
	offsets := map[messages.TopicPartition]kafka.GroupOffset{}
	for _, o := range slices.Concat(g.onTarget[group.Name].Offsets, group.Offsets) {
		offsets[o.TopicPartition] = o
	}
	group.Offsets = slices.Collect(maps.Values(offsets))
	g.onTarget[group.Name], g.mustLower = group, len(g.cuts) > 0
}

func (p *pass) completeCycle(r *cycle) {
	g := &p.cycles
	p.eachGoal(r, func(tp messages.TopicPartition, goal Log) {
		now, exists := p.View.Partitions[tp]
		if !exists {
			return
		}
		part := p.partition(now)
		if goal.Start > part.logStart {
			g.raisedAt = p.Now
		}
		if unsynced, read := r.unsynced[tp.Topic]; unsynced || !read {
			goal.CompleteAt = min(goal.CompleteAt, p.originals.known[now.TopicID].CompleteAt)
		}
		part.cycle, part.logStart = &goal, goal.Start
	})
	g.completeAt, g.outrun = r.goal.Began, false
}

// lowerTruncated moves the offsets on the target back that a truncation has left beyond the records. A sync cycle could take too
// long for that, because it waits for all partitions.
func (p *pass) lowerTruncated() {
	g := &p.cycles
	var groups []kafka.Group
	for _, name := range slices.Sorted(maps.Keys(g.onTarget)) {
		lowered := kafka.Group{Name: name, Share: g.onTarget[name].Share}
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
		p.commit(groups, func(string, error) {}) // the next sync cycle reports it
	}
}
