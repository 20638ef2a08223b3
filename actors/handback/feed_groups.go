package handback

// Group offsets must not overtake the records that those groups have written, or a promoted target would skip work.
// A round therefore reads the groups and then the local logs, and commits once the target has reached those logs.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/fetch/target"
	"kagami/internal/parallel"
	"kagami/messages"
)

const (
	roundInterval = time.Second
	// recommitInterval is how often unchanged offsets are committed again, which keeps them from expiring on the target.
	recommitInterval = time.Hour
)

// round is a state of this cluster that waits for the target.
type round struct {
	readAt time.Time // when groups had been read
	groups []groupOffsets
	goal   *localLogs // nil until the logs have been read after readAt
}

type groupState struct {
	pending  *round
	reached  *localLogs // the goal of the last complete round
	nextAt   time.Time
	raisedAt time.Time // when a round last raised a log start
	outrun   bool      // since the last complete round, a local log start has passed what the target has

	committed   map[string]groupOffsets // since committedAt
	committedAt time.Time
	skipped     skippedGroups // by the last commits
	err         error         // of the last commits
}

// skippedGroups names the groups whose offsets were not stored on the target.
type skippedGroups struct {
	active []string // they have members there
	denied []string // the user lacks READ on them
	failed []string // another attempt may succeed
}

func (p *pass) fedTopics() []fedTopic {
	return slices.DeleteFunc(slices.Clone(p.topics), func(t fedTopic) bool { return t.Stage != messages.TargetFed })
}

func namesOf(topics []fedTopic) (names []string) {
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names
}

// syncGroups takes the next step of a round.
func (p *pass) syncGroups(ctx context.Context) error {
	g, topics := &p.groups, p.fedTopics()
	if p.beganEpochs.Swap(false) {
		p.note("", p.lowerTruncated(ctx))
	}
	if g.pending == nil && !p.Clock.Now().Before(g.nextAt) && len(topics) > 0 {
		g.nextAt = p.Clock.Now().Add(roundInterval)
		read, err := p.allLocalGroups(ctx, namesOf(topics))
		if err != nil {
			return err
		}
		g.pending = &round{readAt: p.Clock.Now(), groups: read}
	}
	if g.pending == nil {
		return g.err
	}
	if g.pending.goal == nil && p.reading.began.After(g.pending.readAt) && p.covers(p.reading) {
		g.pending.goal = p.reading
	}
	r := g.pending
	switch reached, valid := p.hasReached(r.goal, topics); {
	case !valid:
		g.pending = nil
		return g.err
	case !reached:
		return g.err
	}
	if p.Clock.Now().Sub(g.committedAt) >= recommitInterval {
		g.committed, g.committedAt = map[string]groupOffsets{}, p.Clock.Now()
	}
	g.pending = nil
	g.skipped, g.err = p.commitGroups(ctx, r.groups, r.goal, topics)
	if g.err == nil {
		p.completeRound(r.goal, topics)
	}
	return g.err
}

// covers reports whether a reading has current values for every partition that is fed.
func (p *pass) covers(logs *localLogs) bool {
	covers := len(p.awaited)+len(p.blocked) == 0
	for _, t := range p.fedTopics() {
		t.each(func(tp messages.TopicPartition) {
			log, read := logs.of[tp]
			covers = covers && read && log.err == nil && !log.frozen
		})
	}
	return covers
}

// hasReached reports whether the target has the records of goal, which may be nil. valid is false if a local log may have
// lost some of them since.
func (p *pass) hasReached(goal *localLogs, topics []fedTopic) (reached, valid bool) {
	if goal == nil {
		return false, true
	}
	reached, valid = true, true
	for _, t := range topics {
		t.each(func(tp messages.TopicPartition) {
			then, included := goal.of[tp]
			committed, known := p.committed(tp)
			valid = valid && (!included || then.Generation == p.reading.of[tp].Generation)
			reached = reached && (!included || known && committed >= then.limit)
		})
	}
	return reached, valid
}

func (p *pass) completeRound(goal *localLogs, topics []fedTopic) {
	for _, t := range topics {
		t.each(func(tp messages.TopicPartition) {
			now, exists := p.view.Partition(tp)
			if start := goal.of[tp].Start; exists && p.partition(now).logStart.Swap(start) < start {
				p.groups.raisedAt = p.Clock.Now()
			}
		})
	}
	p.groups.reached, p.groups.outrun = goal, false
}

// lowerTruncated moves the offsets on the target back that a truncation has left beyond the records. A round could take too
// long for that, because it waits for all partitions.
func (p *pass) lowerTruncated(ctx context.Context) (err error) {
	for name, g := range p.groups.committed {
		var lowered []target.GroupOffset
		for _, o := range g.Offsets {
			if end, known := p.committed(o.TopicPartition); known && o.Offset > end {
				o.Offset = end
				lowered = append(lowered, o)
			}
		}
		if len(lowered) > 0 {
			delete(p.groups.committed, name)
			g.Offsets = lowered
			err = cmp.Or(err, p.commit(ctx, g))
		}
	}
	return err
}

// commitGroups stores the offsets that have changed, lowered to the limits of logs. The error is that of a failed group.
func (p *pass) commitGroups(ctx context.Context, local []groupOffsets, logs *localLogs, topics []fedTopic) (skipped skippedGroups, _ error) {
	var wanted []groupOffsets
	for _, g := range local {
		g.Offsets = offsetsWithin(g.Offsets, logs, topics)
		if len(g.Offsets) > 0 && (!g.Share || p.h.ShareGroups) && g.Name != target.OriginalsGroup {
			wanted = append(wanted, g)
		}
	}
	if len(wanted) == 0 {
		return skipped, nil
	}
	listed, err := p.cluster.Groups(ctx)
	hasMembers := map[string]bool{}
	for _, g := range listed {
		hasMembers[g.Name] = g.State != "Empty" && g.State != "Dead"
	}
	if err != nil {
		for _, g := range wanted {
			skipped.failed = append(skipped.failed, g.Name)
		}
		return skipped, fmt.Errorf("list the target's groups: %w", err)
	}
	errs := make([]error, len(wanted))
	parallel.For(len(wanted), parallelCommits, func(i int) {
		g := wanted[i]
		if !hasMembers[g.Name] && !slices.Equal(g.Offsets, p.groups.committed[g.Name].Offsets) {
			errs[i] = p.commit(ctx, g)
		}
	})
	for i, g := range wanted {
		delete(p.groups.committed, g.Name)
		switch {
		case hasMembers[g.Name]:
			skipped.active = append(skipped.active, g.Name)
		case errors.Is(errs[i], target.ErrGroupDenied):
			skipped.denied = append(skipped.denied, g.Name)
		case errs[i] != nil:
			skipped.failed, err = append(skipped.failed, g.Name), cmp.Or(err, errs[i])
		default:
			p.groups.committed[g.Name] = g
		}
	}
	return skipped, err
}

func (p *pass) commit(ctx context.Context, g groupOffsets) error {
	if err := p.checkFresh(); err != nil {
		return err
	}
	if g.Share {
		return p.cluster.SetShareOffsets(ctx, g.Name, g.Offsets)
	}
	return p.cluster.Commit(ctx, g.Name, g.Offsets)
}

// offsetsWithin returns the offsets in the topics as the target stores them, in order.
func offsetsWithin(offsets []target.GroupOffset, logs *localLogs, topics []fedTopic) (within []target.GroupOffset) {
	for _, o := range offsets {
		at, selected := slices.BinarySearchFunc(topics, o.Topic, func(t fedTopic, name string) int { return cmp.Compare(t.Name, name) })
		if log, read := logs.of[o.TopicPartition]; selected && read {
			o.TopicID, o.Offset = topics[at].TargetID, min(o.Offset, log.limit)
			within = append(within, o)
		}
	}
	slices.SortFunc(within, func(a, b target.GroupOffset) int { return a.Compare(b.TopicPartition) })
	return within
}
