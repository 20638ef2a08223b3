package history

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/admin/history/cost"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/metadata/changes"
)

// These limit the size of an incident, however many partitions it has.
const (
	detailsMax     = 10 // lines, besides the loss and the partitions' final states
	topicsNamedMax = 5  // in one line
	rangesNamedMax = 5  // of one topic's partitions
)

// truncatedLine stands for a truncation that only a partition's state shows. That count includes markers and copies.
const truncatedLine = "truncated"

// Severity says how prominently to show an incident.
type Severity string

// The severities. Their values appear in the output of --json.
const (
	Routine Severity = "routine" // ordinary work of a mirror, such as copying ACLs
	Notable Severity = "notable" // a request or another change of what the mirror does
	Failure Severity = "failure"
)

// Incident is something that happened to a mirror, such as a failover, with its events folded into a few
// lines. It is also the format of "kagami audit --json".
type Incident struct {
	ID       string   `json:"id"`       // stays the same until compaction removes the first event
	Time     string   `json:"time"`     // of the first event, in RFC 3339 format
	End      string   `json:"end"`      // of the last event that was part of the work
	Name     string   `json:"incident"` // such as "failover" or "source lost"
	Title    string   `json:"title"`    // Name, and who requested it
	Severity Severity `json:"severity"`
	Mirror   string   `json:"mirror"`

	By      *requesterJSON `json:"by,omitempty"` // nil if unknown, or if a node acted by itself
	Summary string         `json:"summary"`      // such as "2 topics, 21 partitions, 240ms"
	Events  int            `json:"events"`
	Loss    *Loss          `json:"loss,omitempty"` // what a stop knew at the time
	Cost    *cost.Cost     `json:"cost,omitempty"` // nil if it has neither moved topics nor removed records
	Details []Detail       `json:"details"`

	Topics []string `json:"topics,omitempty"` // sorted
	// Command and Outcome are only set for an operator's command.
	*Command
	Outcome Outcome `json:"outcome,omitempty"`

	Millis int64 `json:"-"` // Time in Unix milliseconds
}

// Detail is one line of an incident.
type Detail struct {
	Subjects string `json:"subjects,omitempty"` // such as "orders-[0-20], payments"; empty for the whole incident
	Text     string `json:"text"`
}

// String formats the incident as a heading with indented details, without a final newline.
func (in Incident) String() string {
	var b strings.Builder
	b.WriteString(in.Time + "  " + in.Title)
	if in.Summary != "" {
		b.WriteString(" (" + in.Summary + ")")
	}
	for _, d := range in.Details {
		b.WriteString("\n    ")
		if d.Subjects != "" {
			b.WriteString(d.Subjects + ": ")
		}
		b.WriteString(escape.OneLine(d.Text))
	}
	return b.String()
}

// subjects is a set of topics and partitions. A partition of -1 stands for the topic itself.
type subjects map[messages.TopicPartition]struct{}

// String names the subjects, with consecutive partitions as ranges.
func (s subjects) String() string {
	byTopic := map[string][]int32{}
	for tp := range s {
		byTopic[tp.Topic] = append(byTopic[tp.Topic], tp.Partition)
	}
	topics := slices.Sorted(maps.Keys(byTopic))
	names := make([]string, min(len(topics), topicsNamedMax))
	for i := range names {
		names[i] = topics[i] + partitionRanges(byTopic[topics[i]])
	}
	if more := len(topics) - len(names); more > 0 {
		return strings.Join(names, ", ") + " and " + plural.Count(more, "more topic")
	}
	return strings.Join(names, ", ")
}

// partitionRanges returns the suffix of a topic's name, such as "-3" or "-[0-4,7]".
func partitionRanges(partitions []int32) string {
	slices.Sort(partitions)
	switch {
	case partitions[0] < 0:
		return ""
	case len(partitions) == 1:
		return fmt.Sprintf("-%d", partitions[0])
	}
	var ranges []string
	for len(partitions) > 0 && len(ranges) < rangesNamedMax {
		n := 1
		for n < len(partitions) && partitions[n] == partitions[n-1]+1 {
			n++
		}
		text := fmt.Sprint(partitions[0])
		if n > 1 {
			text += fmt.Sprint("-", partitions[n-1])
		}
		ranges = append(ranges, text)
		partitions = partitions[n:]
	}
	if len(partitions) > 0 {
		ranges = append(ranges, fmt.Sprintf(" and %d more", len(partitions)))
	}
	return "-[" + strings.Join(ranges, ",") + "]"
}

// folding collects the events of one incident.
type folding struct {
	Incident
	by        messages.Requester // without the request ID, so that a series of requests can be one incident
	desired   messages.Desired   // what the request asked for, or 0 if the incident is none
	requested int                // partitions that the request told to stop
	end       int64
	topics    map[string]struct{}
	states    map[messages.TopicPartition]string // the state in which the incident left each partition, or ""
	lines     []string                           // in the order of their first occurrence
	about     map[string]subjects                // by line
	omitted   int                                // events whose line did not fit
	loss      Loss
	account   cost.Account
	fates     []messages.RemovedRecords // of quarantine entries

	stopped      int      // topics that the request told to stop
	deleted      []string // those of them that the source had deleted
	lossless     int      // those of them for which a switchover has found nothing missing
	reclaimed    int      // topics that it has taken back from a cluster that may have accepted writes
	goalsLeft    int      // see [goals]
	lacksChanges bool     // some goals are unknown
	continuedBy  *folding // the later command that has reached one of the goals
}

// add folds an event in. It extends the incident's duration unless it is an aftereffect.
func (f *folding) add(e Event, aftereffect bool) {
	f.Events++
	if !aftereffect {
		f.end = max(f.end, e.Millis)
	}
	if e.Topic != "" {
		f.topics[e.Topic] = struct{}{}
	}
	if e.Failed() {
		f.Severity = Failure
	}
	if e.Command != nil {
		f.addCommand(e.Command)
	}
	if e.Kind == messages.AuditReclaimed && e.origin != nil && e.origin.Action == messages.ActionReclaim {
		f.reclaimed++
	}
	if e.Kind == KindCommand || e.Kind == messages.AuditLossless || isBookkeeping(e) {
		return
	}
	if isAboutCost(e) { // see describeCost
		return
	}
	if aftereffect && (e.Kind == KindLastEpochDeleted || e.Kind == KindTombstone) { // part of every deletion
		return
	}
	if e.Partition < 0 {
		f.note(e, f.describe(e))
		return
	}
	tp := e.topicPartition()
	if e.Kind == KindTransition || e.Kind == messages.AuditReturn {
		f.states[tp] = e.To
	} else if _, seen := f.states[tp]; !seen {
		f.states[tp] = ""
	}
	if e.Kind == KindTransition && e.To == messages.StateStopped.String() {
		f.loss.Add(*cmp.Or(e.progress, &messages.Progress{}), slices.Contains(f.deleted, e.Topic))
	}
	if e.Failed() {
		// Without the partition's name, equal errors share a line.
		f.note(e, "failed: "+quoteIfNeeded(withoutPartition(e.Error, tp)))
	}
	if e.Truncation != nil {
		f.note(e, truncatedLine)
	}
	if e.Gap != nil {
		f.note(e, "the source deleted records before they were copied")
	}
	if e.Kind == messages.AuditLeader && e.From != "" {
		f.note(e, e.Summary())
	}
}

// isBookkeeping reports whether an event is a step that every such move has, and that would look like another command.
func isBookkeeping(e Event) bool {
	if e.origin == nil {
		return false
	}
	switchesOver := e.origin.Action == messages.ActionSwitchover
	if e.Kind == messages.AuditConfigs { // a stop excludes its patterns from the discovery
		moves := switchesOver || e.origin.Action == messages.ActionFailover || e.origin.Action == messages.ActionRewind
		return moves && len(e.origin.Changes) > 1
	}
	return e.Kind == messages.AuditRetired && switchesOver
}

// nameInText matches a partition's name, and all of a host, an address or a path that contains one.
var nameInText = regexp.MustCompile(`[\w./-]*\w(:\d+)?`)

func withoutPartition(text string, tp messages.TopicPartition) string {
	return nameInText.ReplaceAllStringFunc(text, func(name string) string {
		if name == tp.String() {
			return "the partition"
		}
		return name
	})
}

// obviousChanges has the changes that go without saying for a command.
var obviousChanges = map[messages.AuditAction]Kind{
	messages.ActionCreate:      messages.AuditCreated,
	messages.ActionDelete:      messages.AuditDeleted,
	messages.ActionTopicDelete: messages.AuditTopicDeleted,
}

// describe returns the line for an event about a topic or the mirror. It leaves out what the title says.
func (f *folding) describe(e Event) string {
	if len(e.Configs) == 1 && e.Configs[config.MirrorWriteFence] == messages.UndoFence {
		return "write fence set for an undo"
	}
	var words []string
	name, _ := nameOf(e)
	isInTitle := name == f.Name || e.Kind == KindPoint || desiredBy[e.Kind] != 0
	if f.Command != nil {
		isInTitle = isInTitle || e.Kind == messages.AuditConfigs ||
			e.Kind == obviousChanges[messages.AuditAction(f.Name)]
	}
	isOfGuest := e.Kind == messages.AuditReturn || e.Kind == messages.AuditTarget || isPromotion(e)
	if !isInTitle || isOfGuest {
		words = append(words, e.Summary())
	}
	if e.Kind == messages.AuditStart {
		e.Detail = changes.OptionsOfStart(e.Detail) // the rest differs for each topic
	}
	words = append(words, strings.TrimSpace(e.Detail))
	by := messages.Requester{}
	if e.By.IsUser() && e.By.Principal != f.by.Principal {
		by.Principal = e.By.Principal
	}
	e.Detail = ""
	e.By = by
	return strings.Join(slices.DeleteFunc(append(words, e.Fields()...), func(w string) bool { return w == "" }), " ")
}

// note records that a line applies to the event's subject.
func (f *folding) note(e Event, line string) {
	if line == "" && e.Topic == "" {
		return
	}
	if f.about[line] == nil {
		if len(f.lines) == detailsMax {
			f.omitted++
			return
		}
		f.lines = append(f.lines, line)
		f.about[line] = subjects{}
	}
	if e.Topic != "" {
		f.about[line][e.topicPartition()] = struct{}{}
	}
}

// finish returns the incident after its last event.
func (f *folding) finish() Incident {
	in := f.Incident
	in.End = FormatTime(f.end)
	in.Details = []Detail{}
	byState := map[string]subjects{}
	reported := map[string]bool{}
	for tp, state := range f.states {
		if byState[state] == nil {
			byState[state] = subjects{}
		}
		byState[state][tp] = struct{}{}
		reported[tp.Topic] = true
	}
	for _, state := range slices.Sorted(maps.Keys(byState)) {
		if state != "" || len(f.lines) == 0 {
			in.Details = append(in.Details, Detail{byState[state].String(), cmp.Or(state, "state unchanged")})
		}
	}
	f.describeCost(&in)
	f.describeCommand(&in)
	for _, line := range f.lines {
		if line == truncatedLine && (len(f.account.Removals()) > 0 || f.hasDone(messages.ActionUndo)) {
			continue
		}
		if line == "" { // these topics are named only if their partitions are not
			maps.DeleteFunc(f.about[line], func(tp messages.TopicPartition, _ struct{}) bool {
				return reported[tp.Topic]
			})
		}
		if line != "" || len(f.about[line]) > 0 {
			in.Details = append(in.Details, Detail{f.about[line].String(), cmp.Or(line, f.Name)})
		}
	}
	if f.omitted > 0 {
		in.Details = append(in.Details, Detail{Text: "and " + plural.Count(f.omitted, "more event")})
	}
	in.Topics = slices.Sorted(maps.Keys(f.topics))
	in.Summary = f.summary()
	return in
}

func (f *folding) summary() string {
	var parts []string
	if len(f.topics) > 0 {
		parts = append(parts, plural.Count(len(f.topics), "topic"))
	}
	if len(f.states) > 0 {
		parts = append(parts, plural.Count(len(f.states), "partition"))
	}
	if text := f.costSummary(); text != "" {
		parts = append(parts, text)
	}
	if f.end > f.Millis {
		parts = append(parts, timefmt.Millis(f.end-f.Millis))
	}
	return strings.Join(parts, ", ")
}
