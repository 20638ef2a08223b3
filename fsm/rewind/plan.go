package rewind

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/internal/timefmt"
	"kagami/messages"
)

// producersShown limits the producers that a plan names for a topic.
const producersShown = 10

// Count is what the leader of a partition has found out about its rewind.
type Count struct {
	// Records and Writers come from a [Tally]. Uncounted is the number of offsets that the tally has not read yet.
	Records, Uncounted int64   `json:",omitempty"`
	Writers            []int64 `json:",omitempty"`
	// Problem says why the log cannot reach the point, as a clause.
	Problem string `json:",omitempty"`
	// CopyBytes is how much of the log each replica's quarantine copies.
	CopyBytes int64 `json:",omitempty"`
	// HasGap means that, since the point, the source has deleted records that had not been copied yet.
	HasGap bool `json:",omitempty"`
	// Written and Producers are as in [messages.RewindTopic].
	Written   bool    `json:",omitempty"`
	Producers []int64 `json:",omitempty"`
}

// Planner decides what a rewind does. [History.Plan] returns one that lacks only the counts.
type Planner struct {
	// Point holds the requested topics that can return to the restore point. A topic that the source has created since
	// has no partitions in it.
	Point messages.RestorePoint

	request messages.RewindRequest
	now     Observation
	kept    map[string]bool
	isNew   map[string]bool
	plan    messages.RewindPlan
}

// Resolve returns the time of the point that a request selects. If windowed is set, the point must be in the rewind
// window. The error wraps messages.ErrInvalidRequest, and says which times are available.
func (h *History) Resolve(t messages.RewindTime, now int64, windowed bool) (int64, error) {
	asked := cmp.Or(t.At, now-t.AgoMillis)
	oldest := h.Oldest()
	name := "history"
	if windowed {
		oldest = h.Reach().Oldest
		name = "rewind window"
	}
	if t == (messages.RewindTime{}) { // the time of a point that has just been taken can be the next whole second
		asked = max(asked, oldest)
	}
	switch at := h.Find(asked); {
	case oldest == 0:
		return 0, fmt.Errorf("%w: the %s has no restore point yet; the first is taken within a minute of catching up",
			messages.ErrInvalidRequest, name)
	case at >= oldest && (asked <= now || asked == at):
		return at, nil
	}
	return 0, fmt.Errorf("%w: %s is outside the %s, which reaches from %s to now (%s)",
		messages.ErrInvalidRequest, format(asked), name, format(oldest), format(now))
}

func format(millis int64) string { return timefmt.Time(time.UnixMilli(millis)) }

// Offsets returns the offsets that a group had at a point, and notes about the topics for which they are unknown.
func (h *History) Offsets(at int64, group string, now Observation) (messages.RewindPlan, error) {
	point, err := h.Point(at)
	plan := messages.RewindPlan{
		At:    at,
		Point: &messages.RestorePoint{At: at, Topics: map[string]messages.RestoreTopic{}},
	}
	for name, current := range h.Next(now).Topics {
		then, known := point.Topics[name]
		switch problem := h.findProblem(at, then, known, current); {
		case problem == "":
			plan.Point.Topics[name] = messages.RestoreTopic{
				CompleteAt: then.CompleteAt,
				Groups:     map[string][]messages.PartitionOffset{group: then.Groups[group]},
			}
		case len(then.Groups[group]) > 0 || len(current.Groups[group]) > 0:
			addNote(&plan.Refusals, name, problem)
		}
	}
	return plan, err
}

// findProblem says why a point says nothing valid about a topic, or returns "".
func (h *History) findProblem(at int64, then Entry, known bool, current Entry) string {
	known = known && then.Created == current.Created
	switch {
	case at < current.ValidFrom:
		return "its log has been truncated or replaced since, so its history begins at " + format(current.ValidFrom)
	case !known && current.Ended:
		return "it was not being mirrored at that time"
	case known && then.Incomplete:
		return "it was not completely copied at that time, or a leader did not respond"
	case !known && current.Backfilled > 0, int(current.Backfilled) > len(then.Partitions):
		return "it was not mirrored with all of its partitions at that time, although the source may have had them"
	}
	return ""
}

// Plan begins to plan the rewind of mirrored topics to the point with the given time. It fails with [ErrDamaged].
func (h *History) Plan(at int64, request messages.RewindRequest, now Observation) (*Planner, error) {
	point, err := h.Point(at)
	if err != nil {
		return nil, err
	}
	p := &Planner{
		Point: messages.RestorePoint{At: at, Topics: map[string]messages.RestoreTopic{}}, request: request, now: now,
		kept: setOf(request.Keep), isNew: map[string]bool{}, plan: messages.RewindPlan{At: at},
	}
	next := h.Next(now).Topics
	selected := setOf(request.Topics)
	sets := map[string]bool{}
	for _, name := range request.Topics {
		then, known := point.Topics[name]
		problem := h.findProblem(at, then, known, next[name])
		from := h.reachOf(next[name])
		known = known && then.Created == next[name].Created
		isInWindow := from != 0 && at >= from
		switch {
		case problem == "" && known && !p.kept[name] && !isInWindow:
			problem = "the window has not kept its records"
			fallthrough
		case problem != "" && !p.kept[name]:
			if from != 0 && at < from {
				problem += "; it can be rewound to " + format(from) + " or later"
			}
			addNote(&p.plan.Refusals, name,
				problem+"; choose another time, leave it out with --topics, or add it to --keep")
		case problem != "":
			addNote(&p.plan.Warnings, name, "its group offsets, configs and log start do not return, because "+problem)
		case known:
			p.Point.Topics[name] = then.RestoreTopic
			sets[then.Set] = sets[then.Set] || !p.kept[name]
		default:
			p.Point.Topics[name] = messages.RestoreTopic{CompleteAt: at}
			p.isNew[name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(point.Topics)) {
		switch then := point.Topics[name]; {
		case then.Set == "" || !sets[then.Set] || selected[name]:
		case next[name].Ended || next[name].Created != then.Created:
			addNote(&p.plan.Warnings, name, "shared transactions with the rewound topics, and no longer mirrored, "+
				"so their applications may not be exact")
		default:
			addNote(&p.plan.Refusals, name,
				"shared transactions with the selected topics at that time; add each to --topics")
		}
	}
	return p, nil
}

// Stopped returns the restore point for the topics of a rewind that has begun. created holds each topic's creation
// offset. The result omits the kept topics about which the point says nothing.
func (h *History) Stopped(at int64, created map[string]int64) (messages.RestorePoint, error) {
	point, err := h.Point(at)
	out := messages.RestorePoint{At: at, Topics: map[string]messages.RestoreTopic{}}
	for name := range created {
		then, known := point.Topics[name]
		current := h.latest[name]
		current.Ended = false
		current.Created = created[name]
		switch {
		case h.findProblem(at, then, known, current) != "":
		case known && then.Created == created[name]:
			out.Topics[name] = then.RestoreTopic
		default:
			out.Topics[name] = messages.RestoreTopic{CompleteAt: at}
		}
	}
	return out, err
}

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// addNote adds a topic to the note with the given text.
func addNote(notes *[]messages.RewindNote, topic, text string) {
	i := slices.IndexFunc(*notes, func(n messages.RewindNote) bool { return n.Text == text })
	if i < 0 {
		i = len(*notes)
		*notes = append(*notes, messages.RewindNote{Text: text})
	}
	if j, found := slices.BinarySearch((*notes)[i].Topics, topic); !found {
		(*notes)[i].Topics = slices.Insert((*notes)[i].Topics, j, topic)
	}
}

// Finish returns the plan. counts omits the partitions whose leader did not respond.
func (p *Planner) Finish(counts map[messages.TopicPartition]Count) messages.RewindPlan {
	writers := map[string][]int64{}
	for _, name := range p.request.Topics {
		then, returns := p.Point.Topics[name]
		t := messages.RewindTopic{Name: name, Kept: p.kept[name], New: p.isNew[name], CompleteAt: then.CompleteAt}
		current := p.now.Topics[name]
		t.Configs = restoredConfigs(current, then)
		if then.Configs != nil && !maps.Equal(current.Deferred, then.Deferred) {
			t.Deferred = then.Deferred
		}
		if warning := p.describeExpiry(name, t.Configs); warning != "" {
			addNote(&p.plan.Warnings, name, warning)
		}
		for index := range int32(len(p.now.Topics[name].Appeared)) {
			tp := messages.TopicPartition{Topic: name, Partition: index}
			c, counted := counts[tp]
			if !counted {
				c.Problem = "has no leader that responds"
			}
			if returns {
				p.addPartition(&t, tp, c)
			}
			writers[name] = append(writers[name], c.Writers...)
		}
		if then.Inexact && !t.Kept {
			addNote(&p.plan.Warnings, name, "at that time it was far behind the source or had no usable consistent "+
				"point, so applications may skip work, and exactly-once ones may repeat it; try another time")
		}
		t.Producers = slices.Compact(slices.Sorted(slices.Values(t.Producers)))
		t.Producers = t.Producers[:min(len(t.Producers), producersShown)]
		p.plan.Topics = append(p.plan.Topics, t)
	}
	p.checkKept(writers)
	p.addGroups()
	p.addForgottenGroups()
	return p.plan
}

func (p *Planner) addPartition(t *messages.RewindTopic, tp messages.TopicPartition, c Count) {
	then := p.Point.Topics[tp.Topic].Partition(tp.Partition)
	log := p.now.Logs[tp]
	t.Written = t.Written || c.Written
	t.Producers = append(t.Producers, c.Producers...)
	p.plan.Uncounted += c.Uncounted
	if t.Kept {
		t.Restored += max(0, log.DueStart-max(then.Start, log.Start))
		if c.HasGap || log.Start > then.Start {
			addNote(&p.plan.Warnings, t.Name, "the copy lacks records that the source has deleted since that time, "+
				"so groups cannot process them again")
		}
		return
	}
	t.Removed = t.Removed + c.Records
	t.Restored = t.Restored + max(0, min(log.DueStart, then.Until)-then.Start)
	if c.Problem == "" {
		return
	}
	t.Incomplete = true
	t.CompleteAt = 0
	problem := fmt.Sprintf("partition %d %s", tp.Partition, c.Problem)
	if p.request.AcceptLoss {
		addNote(&p.plan.Warnings, t.Name, problem+", so it may lack records of that time or keep later ones")
	} else {
		addNote(&p.plan.Refusals, t.Name,
			problem+"; repair that, choose another time, or accept the result with --accept-data-loss")
	}
}

// checkKept refuses to keep a topic if that would keep only a part of a transaction. writers holds each topic's
// [Count].Writers.
func (p *Planner) checkKept(writers map[string][]int64) {
	type writer struct {
		set      string
		producer int64
	}
	rewound := map[string]bool{}
	undone := map[writer]bool{}
	for name := range p.Point.Topics {
		rewound[name] = !p.kept[name]
		for i := 0; rewound[name] && i < len(writers[name]); i++ {
			undone[writer{p.now.Consistent[name].Set, writers[name][i]}] = true
		}
	}
	for _, name := range p.request.Keep {
		consistent := p.now.Consistent[name]
		writesRewound := slices.ContainsFunc(writers[name], func(producer int64) bool {
			return undone[writer{consistent.Set, producer}]
		})
		readsRewound := len(writers[name]) > 0 && slices.ContainsFunc(consistent.Inputs, func(input string) bool {
			return rewound[input]
		})
		if writesRewound || readsRewound {
			addNote(&p.plan.Refusals, name, "it cannot be kept, because transactions that wrote it have also written "+
				"or consumed a topic that is rewound; keep only input topics")
		}
	}
}

func (p *Planner) addGroups() {
	var live []string
	moves := Moves(p.Point, p.now.Groups)
	for _, name := range slices.Sorted(maps.Keys(moves)) {
		g := messages.RewindGroup{Name: name}
		now := p.now.Groups[name]
		for topic, offsets := range moves[name] {
			current := map[int32]int64{}
			for _, o := range now.Offsets[topic] {
				current[o.Partition] = o.Offset
			}
			for _, o := range offsets {
				if offset, committed := current[o.Partition]; !committed || offset != o.Offset {
					g.Moved++
				}
			}
		}
		for topic := range now.Offsets {
			_, returns := p.Point.Topics[topic]
			g.ReadsOthers = g.ReadsOthers || !returns
		}
		if now.Live {
			live = append(live, name)
		}
		p.plan.Groups = append(p.plan.Groups, g)
	}
	if len(live) > 0 {
		p.plan.Refusals = append(p.plan.Refusals, messages.RewindNote{
			Groups: live,
			Text:   "there are members on this cluster, which would overwrite the offsets that return; stop them first",
		})
	}
}

// addForgottenGroups names the groups that no longer fit into their topic's [messages.RewoundGroups].
func (p *Planner) addForgottenGroups() {
	var forgotten []string
	for topic, added := range RewoundGroups(p.Point, p.now.Groups) {
		earlier := p.now.Topics[topic].Rewound
		stored := setOf(earlier.With(added))
		for _, group := range slices.Concat(earlier, added) {
			if !stored[group] {
				forgotten = append(forgotten, group)
			}
		}
	}
	if len(forgotten) > 0 {
		slices.Sort(forgotten)
		p.plan.Warnings = append(p.plan.Warnings, messages.RewindNote{
			Groups: slices.Compact(forgotten),
			Text: "rewinds delete the offsets of more groups than this cluster can remember, so these keep theirs " +
				"on the source and the target, and would skip work there; delete them there with kagami group delete",
		})
	}
}

// Moves returns the offsets that the groups get in a rewind, by group and topic. If a group had no offset in a
// partition at the point, it gets messages.NoOffset there.
func Moves(point messages.RestorePoint, now map[string]Group) map[string]map[string][]messages.PartitionOffset {
	moves := map[string]map[string][]messages.PartitionOffset{}
	add := func(group, topic string, offsets ...messages.PartitionOffset) {
		if moves[group] == nil {
			moves[group] = map[string][]messages.PartitionOffset{}
		}
		moves[group][topic] = append(moves[group][topic], offsets...)
	}
	for name, t := range point.Topics {
		for group, offsets := range t.Groups {
			add(group, name, offsets...)
		}
	}
	for group, g := range now {
		for name, offsets := range g.Offsets {
			t, returns := point.Topics[name]
			for i := 0; returns && i < len(offsets); i++ {
				_, had := slices.BinarySearchFunc(t.Groups[group], offsets[i].Partition,
					func(o messages.PartitionOffset, index int32) int { return cmp.Compare(o.Partition, index) })
				if !had {
					add(group, name, messages.PartitionOffset{
						Partition: offsets[i].Partition,
						Offset:    messages.NoOffset,
					})
				}
			}
		}
	}
	return moves
}

// RewoundGroups returns, by topic, the groups that have offsets in it now and had none at the point.
func RewoundGroups(point messages.RestorePoint, now map[string]Group) map[string]messages.RewoundGroups {
	byTopic := map[string]messages.RewoundGroups{}
	for _, group := range slices.Sorted(maps.Keys(now)) {
		for name := range now[group].Offsets {
			if t, returns := point.Topics[name]; returns && len(t.Groups[group]) == 0 {
				byTopic[name] = append(byTopic[name], group)
			}
		}
	}
	return byTopic
}
