package feed

// The offsets that groups had on the target before an adoption may stand for results that it truncates, in any of the
// topics. They move back first. A sync cycle later replaces those that the source has too. Of the others, those
// that a rewind has deleted here are deleted, and the rest are reported.

import (
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
)

// groupsPast says what has happened to the groups of an adopted topic.
type groupsPast struct {
	moved   bool // the applications have moved from the target to the source
	atMove  messages.TopicOffsets
	rewound messages.RewoundGroups
}

func pastOf(t LocalTopic, adopted messages.AdoptedTopic) groupsPast {
	return groupsPast{moved: adopted.HandedOver, atMove: t.OffsetsAtMove, rewound: t.RewoundGroups}
}

// isRewound reports whether a rewind has deleted the offsets of a group. It leaves share groups alone.
func isRewound(g targets.Group, rewound messages.RewoundGroups) bool {
	return !g.Share && slices.Contains(rewound, g.Name)
}

// localOffsets holds this cluster's group offsets, by topic.
type localOffsets map[string]messages.TopicOffsets

func indexOffsets(groups []targets.Group) localOffsets {
	index := localOffsets{}
	for _, g := range groups {
		for _, o := range g.Offsets {
			if index[o.Topic] == nil {
				index[o.Topic] = messages.TopicOffsets{}
			}
			if index[o.Topic][g.Name] == nil {
				index[o.Topic][g.Name] = map[int32]int64{}
			}
			index[o.Topic][g.Name][o.Partition] = o.Offset
		}
	}
	return index
}

// safeOffset returns the highest offset that a group may keep in an adopted partition until a sync cycle replaces it.
// If its offset at the move is unknown, that is the start of the log, below which auto.offset.reset would apply.
// It is NoOffset for a group that has had no offset since a rewind. localStart is the start of the local log.
func (local localOffsets) safeOffset(
	g targets.Group, tp messages.TopicPartition, d messages.Divergence, past groupsPast, localStart int64,
) int64 {
	offsets := local[tp.Topic][g.Name]
	if offsets == nil && isRewound(g, past.rewound) {
		return messages.NoOffset
	}
	if offsets == nil {
		return d.DivergedAt
	}

	safe := offsets[tp.Partition]
	if past.moved {
		safe = min(safe, past.atMove[g.Name][tp.Partition])
	}

	start := d.TargetStart
	if d.CopyFrom < start { // the target gets back records that it has deleted
		start = min(start, localStart)
	}
	return min(d.DivergedAt, max(safe, start))
}

// Lowered returns the offsets of the target's groups that must move back before any log is truncated. local has this
// cluster's groups. The result omits the groups that have members.
func (a *Adopt) Lowered(local, theirs []targets.Group) (lowered []targets.Group) {
	partitions := map[messages.TopicPartition]*Adoption{}
	for _, p := range a.Partitions {
		if p.Err == nil {
			partitions[p.Host.TopicPartition] = p
		}
	}

	index := indexOffsets(local)
	for _, g := range theirs {
		var offsets []targets.GroupOffset
		for _, o := range g.Offsets {
			p := partitions[o.TopicPartition]
			if p == nil {
				continue
			}
			if safe := index.safeOffset(g, o.TopicPartition, p.Summary(), p.past, p.Log.Start); o.Offset > safe {
				o.Offset = safe
				o.TopicID = p.Host.TopicID
				offsets = append(offsets, o)
			}
		}

		if len(offsets) > 0 && !g.Active {
			lowered = append(lowered, withOffsets(g, offsets))
		}
	}
	return lowered
}

func withOffsets(g targets.Group, offsets []targets.GroupOffset) targets.Group {
	slices.SortFunc(offsets, func(a, b targets.GroupOffset) int { return a.Compare(b.TopicPartition) })
	return targets.Group{Name: g.Name, Share: g.Share, Offsets: offsets}
}

// earlierGroups tracks the groups that still have offsets from before an adoption.
type earlierGroups struct {
	read   *CompareGroups // a result that has yet to be used, or nil
	nextAt time.Time
	// checked is set once the groups have been compared after all partitions were adopted.
	checked bool
	active  []string // they cannot move back, because they have members
	own     []string // the source has no offsets to replace theirs
	isRisk  bool     // of own
}

// watchEarlierGroups moves groups back once their members have left, and finds those that may skip work.
func (p *pass) watchEarlierGroups() {
	e := &p.earlier
	if !p.adoption.truncates || !p.live || p.promoted {
		return
	}

	if e.read != nil {
		if p.isIdle(laneGroups) {
			p.judgeEarlierGroups(e.read)
			e.read = nil
		}
		return
	}

	isFirst := !e.checked && len(p.adoption.topics) == 0
	if (p.Now.Before(e.nextAt) && !isFirst) || !p.isIdle(laneEarlierGroups) {
		return
	}
	a := &CompareGroups{Topics: namesOf(p.topicsThat(topic.isAdoptedAndFed))}
	p.start(laneEarlierGroups, a, func(now time.Time) {
		if a.Err == nil {
			e.read = a
			e.nextAt = now.Add(readBackInterval)
		}
	})
}

func (t topic) isAdoptedAndFed() bool { return t.adopted != nil && t.state == TopicFed }

func (p *pass) judgeEarlierGroups(read *CompareGroups) {
	e := &p.earlier
	*e = earlierGroups{nextAt: e.nextAt, checked: len(p.adoption.topics) == 0}

	hasRemoved := false
	for _, stored := range p.Stored.Partitions {
		hasRemoved = hasRemoved || stored.DivergedAt < stored.TargetEnd
	}

	local := indexOffsets(read.Local)
	var lowered []targets.Group
	for _, g := range read.Theirs {
		var offsets []targets.GroupOffset
		for _, o := range g.Offsets {
			t := p.topic(o.Topic)
			stored, isAdopted := p.Stored.Partitions[o.TopicPartition]
			if !isAdopted || !t.isAdoptedAndFed() || o.Offset > stored.TargetEnd { // such an offset was committed later
				continue
			}

			localStart := p.logs.Of[o.TopicPartition].Start
			isOwn := local[o.Topic][g.Name] == nil
			isUndone := isRewound(g, t.RewoundGroups) // its deletion has failed so far
			maySkip := o.Offset > localStart && (isUndone || hasRemoved || !t.adopted.HandedOver)
			if isOwn && maySkip {
				e.own = append(e.own, g.Name)
				e.isRisk = e.isRisk || isUndone || (hasRemoved && !t.adopted.HandedOver)
			}

			isEarlier := isOwn || p.awaitsOffsets(t)
			past := pastOf(t.LocalTopic, *t.adopted)
			safe := local.safeOffset(g, o.TopicPartition, stored.Divergence, past, localStart)
			if isEarlier && o.Offset > safe {
				o.Offset = safe
				offsets = append(offsets, o)
			}
		}

		switch {
		case len(offsets) == 0:
		case g.Active:
			e.active = append(e.active, g.Name)
		case len(lowered) < commitsAtOnce:
			lowered = append(lowered, withOffsets(g, offsets))
		}
	}

	e.own = slices.Compact(e.own)
	if len(lowered) > 0 {
		p.commit(lowered, func(string, error) {}) // the next comparison finds what has failed
	}
}

// awaitsOffsets reports whether no sync cycle has begun to replace the group offsets of an adopted topic.
func (p *pass) awaitsOffsets(t topic) bool { return !p.cycles.hasCommitted && p.lacksFirstCycle(t) }

func (p reporter) describeEarlierGroups() []protection.Finding {
	e := &p.earlier
	// A sync cycle reports the groups that the source has too.
	active := slices.DeleteFunc(slices.Clone(e.active), func(name string) bool {
		return slices.Contains(p.cycles.skipped.active, name)
	})
	return withNames([]protection.Finding{
		{
			Kind:   protection.KindTargetGroups,
			Risk:   true,
			Groups: active,
			Text: "members run on the target, so the offsets there cannot move back, and consumers would skip work; " +
				"stop the members",
		},
		{
			Kind:   protection.KindTargetOwnOffsets,
			Risk:   e.isRisk,
			Groups: e.own,
			Text: "there are earlier offsets on the target and none on the source, so consumers may skip work there " +
				"whose results are gone; unless a group has other topics there, delete it on the target",
			Fix: "Run: " + protection.Connection{Bootstrap: p.Stored.Address}.Command("group delete", "", "GROUP") +
				", with a --command-config for that cluster if it needs one.",
		},
	})
}
