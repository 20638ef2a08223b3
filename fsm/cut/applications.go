package cut

import (
	"maps"
	"slices"

	"kagami/messages"
)

const (
	// unmirroredMax limits the topics outside the mirror that are named for a producer or a topic.
	unmirroredMax = 20
	// deniedRetryMillis is the pause before the offsets of a denied group are requested again.
	deniedRetryMillis = 30_000
)

// applications is what a tracker knows about the transactional applications of a topic.
type applications struct {
	observed   bool // see [Topic.Observed]
	resumed    bool
	groups     map[string]*baseline
	unmirrored lastUse
	inputs     map[string]bool // see [Topic].Inputs
}

// baseline holds the offsets that a group had committed in a topic when the tracker first saw the group use that topic.
// It is needed because __consumer_offsets shows the tracker only the partitions in which the group has committed since.
type baseline struct {
	state   baselineState
	sweep   int64 // the time of the latest sweep when the offsets were read
	offsets map[int32]Offset
}

type baselineState int8

const (
	baselineUnread baselineState = iota + 1
	baselineAhead                // the offsets may be newer than the cut
	baselineApplied
	baselineDenied
)

// lastUse maps topics to the time of the latest sweep at which a transaction used them.
type lastUse map[string]int64

func (u lastUse) add(name string, sweep int64) lastUse {
	if u == nil {
		u = lastUse{}
	}
	if last, known := u[name]; known || len(u) < unmirroredMax {
		u[name] = max(last, sweep)
	}
	return u
}

func (u lastUse) expire(newest int64) {
	maps.DeleteFunc(u, func(_ string, sweep int64) bool { return newest-sweep > producerIdleMillis })
}

func (t *Tracker) noteUnmirrored(producer int64, name string) {
	t.unmirrored[producer] = t.unmirrored[producer].add(name, t.newest)
}

// noteTransaction records that a producer's transaction uses a topic, which joins the set of the producer's other
// topics. The topic's list of unmirrored topics expires only here, so an idle topic keeps its list.
func (t *Tracker) noteTransaction(used *topic, producer int64, committed bool) {
	if p := t.producers[producer]; p != nil {
		p.set = p.set.connect(used)
	}
	used.observed = used.observed || committed
	used.unmirrored.expire(t.newest)
	for name, sweep := range t.unmirrored[producer] {
		used.unmirrored = used.unmirrored.add(name, sweep)
	}
}

func (a *applications) addInput(name string) {
	if a.inputs == nil {
		a.inputs = map[string]bool{}
	}
	a.inputs[name] = true
}

// noteInputs takes a run of __consumer_offsets, and records the topics in which it commits offsets as inputs of the
// topics that the same transaction has written.
func (c *computation) noteInputs(r *run) {
	for input := range c.touched(r) {
		for i := 0; input != r.log && i < len(r.owners); i++ {
			for _, s := range r.owners[i].streams {
				if s.log.topic != nil {
					s.log.topic.addInput(input.topic.name)
				}
			}
		}
	}
}

func (t *Tracker) addGroup(input *topic, group string) {
	t.groups[group] = true
	if input.groups == nil {
		input.groups = map[string]*baseline{}
	}
	if input.groups[group] == nil {
		input.groups[group] = &baseline{state: baselineUnread}
	}
}

// Resume tells the tracker the sets, groups and unmirrored topics of a stored point, so that the tracker does not have
// to learn them from new transactions. now is the current time. Topics that were already resumed are ignored.
func (t *Tracker) Resume(stored Point, now int64) {
	sets := map[string]*topic{}
	for name, entry := range stored {
		if entry.StoppedAt != 0 || (t.topics[name] != nil && t.topics[name].resumed) {
			continue
		}
		l := t.logOf(messages.TopicPartition{Topic: name})
		if l == nil {
			continue
		}
		l.topic.resumed = true
		l.topic.observed = l.topic.observed || entry.Observed
		sets[entry.Set] = sets[entry.Set].connect(l.topic)
		for _, group := range entry.AllGroups() {
			t.addGroup(l.topic, group)
		}
		for _, input := range entry.Inputs {
			l.topic.addInput(input)
		}
		for _, other := range entry.Unmirrored {
			l.topic.unmirrored = l.topic.unmirrored.add(other, now)
		}
	}
}

// AddOffsets adds all committed offsets of the groups in [Result.Unread], which must have been read from the source
// after that result. A nil map means that the group's offsets cannot be read.
func (t *Tracker) AddOffsets(groups map[string]map[messages.TopicPartition]Offset) {
	for group, offsets := range groups {
		for tp, offset := range offsets {
			if topic := t.topics[tp.Topic]; topic != nil {
				topic.groups[group].add(tp.Partition, offset)
			}
		}
	}
	for _, topic := range t.topics {
		for group, b := range topic.groups {
			switch offsets, read := groups[group]; {
			case !read || !b.isMissing():
			case offsets == nil:
				b.state = baselineDenied
				b.sweep = t.newest
			default:
				b.state = baselineAhead
				b.sweep = t.newest
			}
		}
	}
}

func (b *baseline) isMissing() bool { return b.state == baselineUnread || b.state == baselineDenied }

func (b *baseline) add(partition int32, offset Offset) {
	if b == nil || !b.isMissing() {
		return
	}
	if b.offsets == nil {
		b.offsets = map[int32]Offset{}
	}
	b.offsets[partition] = offset
}

// applyBaselines applies the baselines that were read before the time of their set's cut. It returns the groups whose
// offsets must still be read, and the sets that lack a baseline or in which no commit has been observed.
func (c *computation) applyBaselines(setAt map[*topic]int64) (unread []string, unknown map[*topic]bool) {
	observed := map[*topic]bool{}
	unknown = map[*topic]bool{}
	for _, t := range c.topics {
		set := t.root()
		observed[set] = observed[set] || t.observed
		for group, b := range t.groups {
			if b.state == baselineAhead && b.sweep < setAt[set] {
				c.applyBaseline(t, group, b)
			}
			if b.state == baselineUnread || (b.state == baselineDenied && c.newest-b.sweep > deniedRetryMillis) {
				unread = append(unread, group)
			}
			unknown[set] = unknown[set] || b.state == baselineUnread || b.state == baselineAhead
		}
	}
	for set := range setAt {
		unknown[set] = unknown[set] || !observed[set]
	}
	slices.Sort(unread)
	return slices.Compact(unread), unknown
}

func (c *computation) applyBaseline(t *topic, group string, b *baseline) {
	for index, offset := range b.offsets {
		l := c.logs[messages.TopicPartition{Topic: t.name, Partition: index}]
		if l == nil {
			continue
		}
		if _, seen := l.offsets[group]; !seen {
			l.offsets[group] = Commit{Group: group, Input: l.tp, Offset: offset}
		}
	}
	b.state = baselineApplied
	b.offsets = nil
}

// describeApplications adds the groups, inputs and unmirrored topics to a topic's entry. The entry must already have
// its offsets.
func (c *computation) describeApplications(name string, entry Topic) Topic {
	t := c.topics[name]
	entry.Observed = t.observed
	entry.Inputs = slices.Sorted(maps.Keys(t.inputs))
	for _, group := range entry.AllGroups() {
		switch b := t.groups[group]; {
		case b == nil:
		case b.state == baselineApplied:
			entry.Groups = append(entry.Groups, group)
		case b.state == baselineDenied:
			entry.Denied = append(entry.Denied, group)
		}
	}
	maps.DeleteFunc(t.unmirrored, func(other string, _ int64) bool {
		return c.mirrored(messages.TopicPartition{Topic: other})
	})
	entry.Unmirrored = slices.Sorted(maps.Keys(t.unmirrored))
	return entry
}
