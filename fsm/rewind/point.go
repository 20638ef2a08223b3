package rewind

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"kagami/fsm/cut"
	"kagami/messages"
)

// Point is a restore point, with what the history needs to know about its topics.
type Point struct {
	At     int64
	Topics map[string]Entry
}

// Entry is one version of a topic. It must not be modified.
type Entry struct {
	messages.RestoreTopic
	// Taken is the time of the first point that had this version.
	Taken   int64 `json:"taken,omitempty"`
	Created int64 `json:"created,omitempty"` // the metadata offset at which the local topic was created
	// Incomplete means that a failover would have lacked some of the topic, or that a leader did not respond.
	Incomplete bool `json:"incomplete,omitempty"`
	// Ended means that the topic is no longer mirrored.
	Ended bool `json:"ended,omitempty"`
	// ValidFrom is the time of the first point that no later truncation has invalidated.
	ValidFrom int64 `json:"validFrom,omitempty"`
	// HeldFrom is the time of the first point since which the window has applied without a break, or 0.
	HeldFrom int64 `json:"heldFrom,omitempty"`
	// Backfilled counts the leading partitions that the source may have had before they were mirrored. The others were
	// mirrored from their creation.
	Backfilled int32 `json:"backfilled,omitempty"`
	// Lineages holds the [Log].Lineage of each partition.
	Lineages []int64 `json:"lineages,omitempty"`
}

// Log is what the leader of a partition reports.
type Log struct {
	// The log has the offsets [Start, End). Without the window it would begin at DueStart.
	Start    int64 `json:",omitempty"`
	DueStart int64 `json:",omitempty"`
	End      int64 `json:",omitempty"`
	// Stable is at most the first offset of any transaction that is open at End.
	Stable int64 `json:",omitempty"`
	// Lineage changes with each truncation. Cuts lists the latest truncations, if this leader has made them.
	Lineage int64 `json:",omitempty"`
	Cuts    []Cut `json:",omitempty"`
	// CompleteAt is the start of the partition's window, or 0.
	CompleteAt int64 `json:",omitempty"`
	// Starting means that the log has not been compared with the source's yet.
	Starting      bool `json:",omitempty"`
	Transactional bool `json:",omitempty"`
}

// Cut is a truncation to Offset, which changed the log's lineage from Before to After.
type Cut struct{ Before, After, Offset int64 }

// Keeps reports whether the records below an offset have survived all truncations since Lineage had the given value.
func (l Log) Keeps(lineage, below int64) bool {
	for _, c := range l.Cuts {
		if c.Before == lineage && c.Offset >= below {
			lineage = c.After
		}
	}
	return lineage == l.Lineage
}

// Group is a consumer group of this cluster.
type Group struct {
	Offsets map[string][]messages.PartitionOffset // by topic, in the order of the partitions
	Live    bool                                  `json:",omitempty"` // it has members
}

// Observation is the state of a mirror at one moment. Its fields must be read in the order of their declaration, so
// that no progress is ahead of its results.
type Observation struct {
	// Groups has the groups that the mirror selects.
	Groups map[string]Group
	// Earlier is the first reading of the logs. It provides the log starts, and the ends of the progress topics. Both
	// Earlier and Logs omit the partitions whose leader did not respond.
	Earlier    map[messages.TopicPartition]Log
	Consistent cut.Point
	Logs       map[messages.TopicPartition]Log
	// Topics omits those that are stopped.
	Topics map[string]Topic
	// EndedAt is when the last read ended.
	EndedAt int64
}

// Topic is what the metadata and the rounds say about a mirrored topic.
type Topic struct {
	Created           int64
	Configs, Deferred map[string]string
	Local             map[string]string      // as in [messages.RestoreTopic]
	Progress          bool                   // it is a progress topic
	Held              bool                   // the window applies to it
	Rewound           messages.RewoundGroups // what earlier rewinds have stored
	// Pending means that the topic's group offsets or configs have not been copied since mirroring of it started.
	Pending bool
	// Unsynced means that this coordinator has not copied its group offsets yet.
	Unsynced bool
	// Overtaken means that it is so far behind the source that group offsets no longer wait for it.
	Overtaken bool
	// Appeared has an element for each partition. If the partition has been mirrored since its creation, the element is
	// a time at which the source did not have the partition yet, or a later one at which the copy was complete.
	// Otherwise it is 0.
	Appeared []int64
}

// Next returns the point for an observation, without adding it to the history.
func (h *History) Next(o Observation) Point {
	const second = int64(time.Second / time.Millisecond)
	next := Point{
		At:     max((o.EndedAt/second+1)*second, h.Newest()+second),
		Topics: make(map[string]Entry, len(o.Topics)),
	}
	offsets := map[string]map[string][]messages.PartitionOffset{}
	for name, g := range o.Groups {
		for topic, list := range g.Offsets {
			if offsets[topic] == nil {
				offsets[topic] = map[string][]messages.PartitionOffset{}
			}
			offsets[topic][name] = list
		}
	}
	for name, t := range o.Topics {
		before, known := h.latest[name]
		if !known || before.Created != t.Created {
			before = Entry{Incomplete: true}
		}
		if before.Ended {
			before = Entry{Incomplete: true, ValidFrom: next.At, Backfilled: int32(len(t.Appeared))}
		}
		r := reading{Observation: o, name: name, topic: t, before: before, holds: h.holds[name].Partitions, at: next.At}
		next.Topics[name] = r.entry(offsets[name])
	}
	for name, before := range h.latest {
		if _, mirrored := next.Topics[name]; !mirrored {
			next.Topics[name] = Entry{Created: before.Created, Ended: true, ValidFrom: before.ValidFrom}
		}
	}
	return next
}

// reading holds the inputs from which one topic's entry is built.
type reading struct {
	Observation
	name   string
	topic  Topic
	before Entry
	holds  []Hold
	at     int64
}

func (r reading) entry(offsets map[string][]messages.PartitionOffset) Entry {
	consistent := r.Consistent[r.name]
	e := Entry{
		Created:    r.topic.Created,
		ValidFrom:  r.before.ValidFrom,
		HeldFrom:   r.before.HeldFrom,
		Backfilled: r.before.Backfilled,
	}
	e.Configs = r.topic.Configs
	e.Deferred = r.topic.Deferred
	e.Set = consistent.Set
	e.CompleteAt = cmp.Or(consistent.At, math.MaxInt64)
	e.Local = r.topic.Local
	e.Groups = withOffsetsOf(consistent, offsets)
	e.Inexact = consistent.Overtaken || consistent.Unsynced || r.topic.Overtaken
	for index := range int32(len(r.topic.Appeared)) {
		r.addPartition(&e, index, consistent)
	}
	// A topic that was mirrored from its creation has nothing to catch up with.
	awaitsFirstSync := r.topic.Unsynced && r.before.HeldFrom == 0 && r.before.Incomplete
	if e.Backfilled > 0 && (r.topic.Pending || awaitsFirstSync) {
		e.Incomplete = true
	}
	switch {
	case !r.topic.Held:
		e.HeldFrom = 0
	case e.HeldFrom == 0 && !e.Incomplete:
		e.HeldFrom = r.at
	}
	return e
}

func (r reading) addPartition(e *Entry, index int32, consistent cut.Topic) {
	tp := messages.TopicPartition{Topic: r.name, Partition: index}
	before := r.before.Partition(index)
	earlier, reportedEarlier := r.Earlier[tp]
	log, reported := r.Logs[tp]
	isKnown := int(index) < len(r.before.Lineages)
	lineage := log.Lineage
	if isKnown {
		lineage = r.before.Lineages[index]
	} else if r.topic.Appeared[index] == 0 {
		e.Backfilled = index + 1
	}
	if reported && before.Until > 0 && !log.Keeps(lineage, before.Until) {
		e.ValidFrom = r.at
		e.HeldFrom = 0
		before = messages.RestorePartition{}
	}
	isHeld := reported && int(index) < len(r.holds)
	if isHeld && log.Start > r.holds[index].Start && !r.holds[index].Empty {
		e.HeldFrom = 0
	}
	if reported {
		lineage = log.Lineage
	}
	e.Lineages = append(e.Lineages, lineage)
	p := messages.RestorePartition{Start: max(earlier.DueStart, log.Start), Until: log.End}
	completeAt := log.CompleteAt
	if r.topic.Progress {
		p.Until = earlier.End
		completeAt = earlier.CompleteAt
	}
	p.End = p.Until
	p.Stable = min(p.Until, log.Stable)
	if r.topic.Progress {
		p.Stable = min(p.Stable, earlier.Stable)
	}
	if entry, ok := consistent.Partitions[index]; ok {
		p.Until = max(p.Until, entry.End)
		p.End = entry.End
		p.Stable = entry.Stable
		p.Commit = entry.Commit
		if p.Start > entry.End { // a gap, which the rollback undoes
			p.Start = max(entry.Start, log.Start)
		}
	} else if log.Transactional {
		e.Inexact = true
	}
	appeared := r.topic.Appeared[index]
	if reported && (e.ValidFrom != 0 || len(log.Cuts) > 0) {
		appeared = 0 // the log may have lost the records that it had by then
	}
	isEmptyAndNew := appeared != 0 && before.Until == 0 && log.End == 0
	// After a power failure, a single node lacks the end of a log until it has copied that again.
	isReported := reported && reportedEarlier && !log.Starting
	lacksRecords := log.End < max(before.Until, p.Until) || p.Start > p.End
	if !isEmptyAndNew && (!isReported || lacksRecords) {
		p = before
		completeAt = 0
		e.Incomplete = true
	}
	completeAt = cmp.Or(completeAt, appeared)
	e.Partitions = append(e.Partitions, p)
	e.CompleteAt = min(e.CompleteAt, completeAt)
	e.Incomplete = e.Incomplete || completeAt == 0
}

// withOffsetsOf returns offsets with those replaced that a failover would take from the consistent point.
func withOffsetsOf(
	consistent cut.Topic, offsets map[string][]messages.PartitionOffset,
) map[string][]messages.PartitionOffset {
	groups := consistent.AllGroups()
	if len(groups) == 0 {
		return offsets
	}
	out := maps.Collect(maps.All(offsets))
	for _, group := range groups {
		byPartition := map[int32]messages.PartitionOffset{}
		if !consistent.Overtaken || !slices.Contains(consistent.Groups, group) {
			for _, o := range offsets[group] {
				byPartition[o.Partition] = o
			}
		}
		for index, p := range consistent.Partitions {
			if o, committed := p.Offsets[group]; committed {
				byPartition[index] = messages.PartitionOffset{Partition: index, Offset: o.Value, Metadata: o.Metadata}
			}
		}
		out[group] = slices.SortedFunc(maps.Values(byPartition), func(a, b messages.PartitionOffset) int {
			return cmp.Compare(a.Partition, b.Partition)
		})
	}
	return out
}

// IsComplete reports whether the leaders of all partitions have responded.
func (o Observation) IsComplete() bool {
	partitions := 0
	for _, t := range o.Topics {
		partitions += len(t.Appeared)
	}
	return len(o.Earlier) >= partitions && len(o.Logs) >= partitions
}

// Imported converts a restore point of the source into a point of the observed mirror. Mirrored topics that the
// source's point lacks count as incomplete.
func Imported(source messages.RestorePoint, o Observation) Point {
	p := Point{At: source.At, Topics: map[string]Entry{}}
	for name, t := range o.Topics {
		then, known := source.Topics[name]
		e := Entry{RestoreTopic: then, Created: t.Created, Incomplete: !known, HeldFrom: source.At}
		for index := range int32(len(t.Appeared)) {
			e.Lineages = append(e.Lineages, o.Logs[messages.TopicPartition{Topic: name, Partition: index}].Lineage)
		}
		p.Topics[name] = e
	}
	return p
}
