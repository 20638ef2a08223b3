package protection

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fsm/cycle"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// Finding is a risk or a note that the partitions' leaders cannot report, such as a source topic
// that is not mirrored.
type Finding struct {
	Kind Kind `json:"kind"`
	Risk bool `json:"risk"` // a risk makes the mirror AtRisk; a note does not affect the level
	// Topics and Groups name what the finding is about. Both are empty if it concerns the whole
	// mirror. They are sorted in a [Report].
	Topics []string `json:"topics,omitempty"`
	Groups []string `json:"groups,omitempty"`
	// For has the mirror's topics whose applications are concerned, if the finding names something else.
	For []string `json:"for,omitempty"`
	// TransactionalIDs has the IDs that Text names, so that a waiver can name them. It is hidden whenever Text is.
	TransactionalIDs []string `json:"transactionalIds,omitempty"`
	// Hidden counts the names that were left out, because the reader may not describe them.
	Hidden int       `json:"hidden,omitempty"`
	Since  time.Time `json:"since,omitzero"` // zero if unknown
	// Text says what is wrong and how to resolve it, without a capital or a final period. It must not
	// name topics or groups, and must fit one of them as well as several.
	Text string `json:"text"`
	// Problem is Text without its advice. It is set only if that advice no longer applies after a failover.
	Problem string `json:"problem,omitempty"`
	// Fix is longer advice in full sentences, such as the command that grants a permission. It may name anything, and
	// only a client with ALTER on the mirror receives it.
	Fix string `json:"fix,omitempty"`
	// Event tells one occurrence from the next, if the finding reports something that has happened. A waiver must name
	// it.
	Event string `json:"event,omitempty"`
	// RewindTo is the restore point that the finding is about, or zero.
	RewindTo time.Time `json:"rewindTo,omitzero"`
	// Passed marks the [KindDrill] note of a drill that has passed.
	Passed bool `json:"passed,omitempty"`
	// Waived marks a note that would be a risk without one of the mirror's [Waivers].
	Waived bool `json:"waived,omitempty"`
	// GenericText is set if Text names users or ACLs. It replaces Text for a client that may not describe
	// the cluster.
	GenericText string `json:"-"`
	// AfterFailover keeps the finding in the report when all of the mirror's topics are stopped.
	AfterFailover bool `json:"-"`
}

// String describes the finding in one line, such as "topics a, b: text".
func (f Finding) String() string { return f.Describe(namesShown) }

// namesShown limits the topics or groups that a message names.
const namesShown = 10

// Describe is like String, but names up to namesMax topics or groups.
func (f Finding) Describe(namesMax int) string {
	if subject := f.subjectWith(namesMax); subject != "" {
		return subject + ": " + f.Clause()
	}
	return f.Clause()
}

// subject names the topics or groups, such as "topics a, b". It is empty if the finding concerns the whole mirror.
func (f Finding) subject() string { return f.subjectWith(namesShown) }

func (f Finding) subjectWith(namesMax int) string {
	noun := "topic"
	names := f.Topics
	if len(names) == 0 {
		noun = "group"
		names = f.Groups
	}
	shown := names[:min(len(names), namesMax)]
	list := strings.Join(shown, ", ")
	more := len(names) - len(shown) + f.Hidden
	switch {
	case len(names) == 0 && more == 0:
		return ""
	case len(names) == 0:
		return plural.Count(more, "resource") + " that you may not describe"
	case more > 0:
		return fmt.Sprintf("%ss %s and %d more", noun, list, more)
	case len(names) > 1:
		noun += "s"
	}
	return noun + " " + list
}

// Clause returns Text, with Since inserted before its first colon or semicolon, and a remark if it is waived.
func (f Finding) Clause() string {
	text := f.Text
	if !f.Since.IsZero() {
		end := strings.IndexAny(text+";", ":;")
		text = text[:end] + " (since " + timefmt.Time(f.Since) + ")" + text[end:]
	}
	if f.Waived {
		text += " (waived)"
	}
	return text
}

// Names reports whether the finding names topic.
func (f Finding) Names(topic string) bool {
	_, found := slices.BinarySearch(f.Topics, topic)
	return found
}

// SourceKind says how topics return to a source. It is empty if that is unknown.
type SourceKind string

// The kinds of sources.
const (
	SourceKafka  SourceKind = "kafka"  // it lacks KIP-1279, so it needs a return
	SourceKagami SourceKind = "kagami" // it implements KIP-1279, so it can mirror the topics back
	// SourceOneWay is Apache Kafka in ZooKeeper mode or older than 3.7, which no guest can join.
	SourceOneWay SourceKind = "one-way"
)

// NoWayBack is the warning about a [SourceOneWay].
const NoWayBack = "topics that leave the source cannot return to it with equal offsets, because it is in ZooKeeper " +
	"mode or older than Kafka 3.7; see docs/how-to/failback-with-mirrormaker.md for a way back that changes offsets"

// Report is what a mirror's coordinator knows about the mirror's protection. Together with the
// partitions' reports, it decides the mirror's [Level]. A nil Report stands for a coordinator that did
// not respond.
type Report struct {
	Findings []Finding
	// Pending has the checks that the coordinator has not completed yet, so that findings may be missing.
	Pending []Check    `json:",omitempty"`
	Source  SourceKind `json:",omitempty"`
	// FailbackMirror names the source's mirror of this cluster, if it is known to have one.
	FailbackMirror string `json:",omitempty"`
	// Target is set if the mirror has had a target.
	Target *Target `json:",omitempty"`
	Return *Return `json:",omitempty"`
	// Cycle says where the writes of each topic belong.
	Cycle cycle.Positions `json:",omitempty"`
	// Joining has the sorted topics of no mirror that the next return includes.
	Joining []string `json:",omitempty"`
	// Unwritten has the sorted topics whose move can be undone. They are known to have taken no writes since, and the
	// source still serves them. Clients learn that from Cycle.
	Unwritten []string `json:"-"`
	// Unexamined has the stopped topics for which that has not been checked yet.
	Unexamined []string `json:"-"`
	// TargetDown is [cycle.TargetDown]. Clients learn that from Cycle too.
	TargetDown bool `json:"-"`
	// OffsetsAge is the time since group offsets were last copied, or negative if that is unknown.
	OffsetsAge time.Duration
	// OffsetsMayBeOlder means that this coordinator has not copied any, so OffsetsAge only counts from its start.
	OffsetsMayBeOlder bool `json:",omitempty"`
	// Points has the sets of topics that a failover rolls back.
	Points []Point `json:",omitempty"`
	// PointsUnknown means that the coordinator has not read them yet.
	PointsUnknown bool `json:",omitempty"`
}

// Point describes the consistent point of topics that transactions connect. They must fail over together.
type Point struct {
	Topics []string      `json:"topics"` // sorted
	At     time.Time     `json:"at"`
	Age    time.Duration `json:"ageNs"`
	// RollsBack counts, by topic, the committed records that a failover would make unreadable. It omits the topics
	// with none, and is -1 for one whose leaders have not all counted them.
	RollsBack map[string]int64 `json:"rollsBack,omitempty"`
	Late      bool             `json:"late,omitempty"` // Age is above [Limits].RPO
}

// CountRolledBack returns the sum of [Point.RollsBack] as text, such as "12 copied records".
func CountRolledBack(byTopic map[string]int64) string {
	var sum int64
	for _, records := range byTopic {
		if records < 0 {
			return "an unknown number of copied records"
		}
		sum += records
	}
	return plural.Count(sum, "copied record")
}

// addPoint widens the window to a point, because a failover loses what is newer.
func (s *Summary) addPoint(p Point) {
	s.KnownRPO = max(s.KnownRPO, p.Age)
	s.CompleteAt = Earliest(s.CompleteAt, p.At.UnixMilli())
	if p.Late {
		s.Delay = cmp.Or(s.Delay, "the consistent point has not moved since "+timefmt.Time(p.At))
	}
}

// addUnknownPoints makes the window unknown if a point that r lacks could widen it, even beyond its limit.
func (s *Summary) addUnknownPoints(r *Report) {
	if s.Transactional && (r == nil || r.PointsUnknown) {
		s.UnknownRPOs++
		s.Delay = cmp.Or(s.Delay, "the consistent point has not been read yet")
	}
}

// Select returns the part of r that concerns the matching topics or the whole mirror.
func (r *Report) Select(match func(topic string) bool) *Report {
	if r == nil {
		return nil
	}
	out := *r
	out.Findings = nil
	out.Target = r.Target.selected(match)
	out.Return = r.Return.selected(match)
	out.Cycle = maps.Clone(r.Cycle)
	maps.DeleteFunc(out.Cycle, func(topic string, _ cycle.Position) bool { return !match(topic) })
	out.Joining = slices.DeleteFunc(slices.Clone(r.Joining), func(topic string) bool { return !match(topic) })
	out.Points = slices.DeleteFunc(slices.Clone(r.Points), func(p Point) bool {
		return !slices.ContainsFunc(p.Topics, match)
	})
	for _, f := range r.Findings {
		if len(f.For) > 0 {
			if slices.ContainsFunc(f.For, match) {
				out.Findings = append(out.Findings, f)
			}
			continue
		}
		if f.Kind.HoldsMirror() {
			out.Findings = append(out.Findings, f)
			continue
		}
		named := len(f.Topics) > 0 || (f.Hidden > 0 && len(f.Groups) == 0)
		if named {
			f.Topics = slices.DeleteFunc(slices.Clone(f.Topics), func(topic string) bool { return !match(topic) })
			f.Hidden = 0
		}
		if !named || len(f.Topics) > 0 {
			out.Findings = append(out.Findings, f)
		}
	}
	return &out
}

// Find returns the first finding of a kind.
func Find(findings []Finding, kind Kind) (Finding, bool) {
	if i := slices.IndexFunc(findings, func(f Finding) bool { return f.Kind == kind }); i >= 0 {
		return findings[i], true
	}
	return Finding{}, false
}

// noCoordinator is the reason for being AtRisk without a [Report].
const noCoordinator = "the mirror's coordinator did not respond, so the state of the source is unknown"

// AddMirror completes the summary of a mirror's partitions with the report of its coordinator.
func (s *Summary) AddMirror(r *Report) {
	s.addUnknownPoints(r)
	if r == nil {
		s.Merge(Summary{Risk: noCoordinator})
		return
	}
	lead := slices.IndexFunc(r.Findings, func(f Finding) bool { return f.Risk && f.Kind.has(cause) })
	if lead < 0 && s.Risk == "" {
		lead = slices.IndexFunc(r.Findings, func(f Finding) bool { return f.Risk })
	}
	if lead >= 0 {
		s.lead = &r.Findings[lead]
		s.Risk = s.lead.String()
	}
	for _, f := range r.Findings {
		s.addFinding(f, f.String())
	}
	for _, p := range r.Points {
		s.addPoint(p)
	}
	if s.FailedOver == s.Partitions {
		return
	}
	if len(r.Cycle.Where(cycle.Position.IsOnWayBack)) > 0 {
		s.Delay = cmp.Or(s.Delay, "the topics of a return have no standby until they are mirrored again")
	}
	offsets, late := r.offsetsProblem()
	if late {
		s.Risk = cmp.Or(s.Risk, offsets)
	} else {
		s.Delay = cmp.Or(s.Delay, r.pendingReason(), offsets)
	}
}

// pendingReason names the checks that have not run, or returns "" if there are none.
func (r *Report) pendingReason() string {
	var names []string
	for _, check := range r.Pending {
		names = append(names, string(check))
	}
	if len(names) == 0 {
		return ""
	}
	return "these checks have not run yet: " + strings.Join(names, ", ")
}

// ExactOffsetsAge returns OffsetsAge, or -1 if that is only a lower bound.
func (r *Report) ExactOffsetsAge() time.Duration {
	if r.OffsetsMayBeOlder {
		return -1
	}
	return r.OffsetsAge
}

// offsetsProblem says why the copied group offsets keep the mirror from being protected. late means that they are a
// risk.
func (r *Report) offsetsProblem() (reason string, late bool) {
	switch {
	case r.OffsetsAge < 0:
		return "group offsets are not known to be current yet", false
	case r.OffsetsAge > OffsetsAgeMax && r.OffsetsMayBeOlder:
		return "group offsets have not been copied for at least " + timefmt.Duration(r.OffsetsAge), true
	case r.OffsetsAge > OffsetsAgeMax:
		return "group offsets were last copied " + timefmt.Duration(r.OffsetsAge) + " ago", true
	}
	return "", false
}

// AddTopic completes the summary of a topic's partitions with the report of the mirror's coordinator.
// A stopped topic stays FailedOver, even if it puts its mirror at risk.
func (s *Summary) AddTopic(r *Report, topic string) {
	switch {
	case s.FailedOver == s.Partitions:
		return
	case r == nil:
		s.AddMirror(nil)
		return
	}
	s.addUnknownPoints(r)
	for _, p := range r.Points {
		if _, found := slices.BinarySearch(p.Topics, topic); found {
			s.addPoint(p)
		}
	}
	for _, f := range slices.Backward(r.Findings) {
		switch {
		case f.Kind.has(outage) && f.Risk:
			s.Risk = ""
			s.addFinding(f, f.Headline())
		case f.Names(topic), slices.Contains(f.For, topic), f.concernsEveryTopic():
			if f.Risk && f.Kind.has(cause) {
				s.Risk = ""
			}
			s.addFinding(f, f.Clause())
		}
	}
	if offsets, late := r.offsetsProblem(); late {
		s.Risk = cmp.Or(s.Risk, offsets)
	}
}

// concernsEveryTopic reports whether f is a risk of the whole mirror, such as a target that refuses its login. The
// check of the topics is an exception, because it finds the topics that are not mirrored.
func (f Finding) concernsEveryTopic() bool {
	isNamed := len(f.Topics)+len(f.Groups)+len(f.For)+len(f.TransactionalIDs)+f.Hidden > 0
	return f.Risk && !isNamed && f.Kind.Check() != CheckTopics
}

// OutageFinding returns the finding about a source that cannot be read.
func OutageFinding(o messages.SourceOutage) Finding {
	f := Finding{
		Kind:  KindSourceDown,
		Risk:  true,
		Since: time.UnixMilli(o.Since),
		Text:  "the source is down or unreachable",
	}
	switch o.Cause {
	case messages.OutageRefused:
		f.Kind = KindSourceRefuses
		f.Text = "this cluster cannot log in to the source"
	case messages.OutageReplaced:
		f.Kind = KindSourceReplaced
		f.Text = "another cluster answers at the source's address"
	case messages.OutageUnreadable:
		f.Kind = KindSourceUnreadable
		f.Text = "this cluster cannot read the source"
	case messages.OutageDown:
	}
	f.Text += ": " + o.Error
	return f
}

// FindOutage returns the finding of [OutageFinding], if there is one.
func FindOutage(findings []Finding) (Finding, bool) {
	if i := slices.IndexFunc(findings, func(f Finding) bool { return f.Kind.has(outage) }); i >= 0 {
		return findings[i], true
	}
	return Finding{}, false
}

// Headline returns Text up to its first colon. It is the reason that an outage gives each topic.
func (f Finding) Headline() string {
	headline, _, _ := strings.Cut(f.Text, ":")
	return headline
}

func (s *Summary) addFinding(f Finding, reason string) {
	if f.Risk {
		s.Risk = cmp.Or(s.Risk, reason)
	}
	if f.Kind.NotCopied() || (f.Risk && f.Kind.has(outage)) {
		s.UnknownLags++
	}
	if f.Kind.NotCopied() {
		s.UnknownRPOs++
	}
}

// RetirePatterns returns the value of --topics with which "kagami retire" resolves the risks among
// findings, or "" if it resolves none.
func RetirePatterns(findings []Finding) string {
	var topics []string
	for _, f := range findings {
		if f.Risk && f.Kind.Retirable() {
			topics = append(topics, f.Topics...)
		}
	}
	if patterns, named := topicPatterns(topics); named || len(topics) == 0 {
		return patterns
	}
	return ".*" // the command leaves topics without such a finding alone
}

// MissingEntries returns the text of a [KindQuarantineCopies] finding, which "kagami cluster wait" prints too.
func MissingEntries(node messages.NodeID, entries int) string {
	return fmt.Sprintf("node %d lacks its replica of %s, so replace no other disk until it has caught up; if this "+
		"lasts, see its log, or save the records with kagami quarantine export and then use kagami quarantine drop",
		node, plural.Count(entries, "quarantine entry"))
}
