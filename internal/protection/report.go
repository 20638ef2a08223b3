package protection

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"kagami/messages"
)

// Kind classifies a [Finding]. Its values appear in JSON and as a metric label. Packages may define
// further kinds.
type Kind string

// The kinds that this package and its callers treat specially.
const (
	KindSourceDown        Kind = "source-down"         // no broker of the source responds
	KindStopped           Kind = "stopped"             // mirroring was stopped, and the topic is not retired
	KindSkipped           Kind = "skipped"             // a source topic is not started, because an earlier stop's pattern matches it
	KindConflict          Kind = "conflict"            // a different local topic has a source topic's name
	KindDenied            Kind = "denied"              // the source denies access to a topic that the include list names
	KindNotStarted        Kind = "not-started"         // a selected source topic could not be created here
	KindMissingPartitions Kind = "missing-partitions"  // a source topic has partitions that could not be created here
	KindDeleted           Kind = "deleted"             // the source no longer has a mirrored topic
	KindDamaged           Kind = "damaged"             // a damaged log may keep topics from failing over
	KindProgressHeld      Kind = "progress-held"       // a partition that lacks records keeps progress from taking effect
	KindNewerOffsets      Kind = "newer-offsets"       // groups have newer offsets on the source than those in effect
	KindPoint             Kind = "consistent-point"    // transactional topics have a consistent point; Since is its time
	KindNoPoint           Kind = "no-consistent-point" // transactional topics have none
	KindInexact           Kind = "inexact"             // a rollback does not make some exactly-once applications exact
	KindProgressAhead     Kind = "progress-ahead"      // progress has taken effect although a failover would lack its results
	KindLiveGroup         Kind = "live-group"          // groups have members here, so their offsets are not copied
	KindOffsetsPending    Kind = "offsets-pending"     // group offsets have not been copied since the topics started again
	KindFirstOffsets      Kind = "first-offsets"       // groups have no offset here yet in partitions in which they have one on the source
	KindChain             Kind = "chain"               // the source mirrors these topics itself
	KindLeftOut           Kind = "left-out"            // the start position has left out records that the source still has
	KindBelowStart        Kind = "below-start"         // groups have yet to consume records that the start position has left out
	KindDrill             Kind = "drill"               // the result of the latest drill
	KindDefaultExclude    Kind = "default-exclude"     // only the default exclude pattern keeps a topic from being mirrored
)

// NotCopied reports whether findings of this kind name topics with records that are not being copied.
func (k Kind) NotCopied() bool {
	return slices.Contains([]Kind{KindStopped, KindSkipped, KindConflict, KindDenied, KindNotStarted, KindMissingPartitions}, k)
}

// AffectsWork reports whether findings of this kind mean that applications may skip work after a failover, or repeat
// it although they are exactly-once.
func (k Kind) AffectsWork() bool {
	return slices.Contains([]Kind{KindInexact, KindProgressAhead, KindLiveGroup, KindOffsetsPending, KindFirstOffsets}, k)
}

// Retirable reports whether "kagami retire" resolves findings of this kind.
func (k Kind) Retirable() bool {
	return k == KindDeleted || k.NotCopied() && k != KindMissingPartitions
}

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
	// Hidden counts the names that were left out, because the reader may not describe them.
	Hidden int       `json:"hidden,omitempty"`
	Since  time.Time `json:"since,omitzero"` // zero if unknown
	// Text says what is wrong and how to resolve it, without a capital or a final period. It must not
	// name topics or groups.
	Text string `json:"text"`
	// Fix is longer advice in full sentences, such as the command that grants a permission. It may name anything, and
	// only a client with ALTER on the mirror receives it.
	Fix string `json:"fix,omitempty"`
	// Event tells one occurrence from the next, if the finding reports something that has happened. A waiver must name it.
	Event string `json:"event,omitempty"`
	// GenericText is set if Text names users or ACLs. It replaces Text for a client that may not describe
	// the cluster.
	GenericText string `json:"-"`
	// AfterFailover keeps the finding in the report when all of the mirror's topics are stopped.
	AfterFailover bool `json:"-"`
}

// String describes the finding in one line, such as "topics a, b: text".
func (f Finding) String() string {
	const namesShown = 10
	noun, names := "topic", f.Topics
	if len(names) == 0 {
		noun, names = "group", f.Groups
	}
	shown := names[:min(len(names), namesShown)]
	list, more := strings.Join(shown, ", "), len(names)-len(shown)+f.Hidden
	switch {
	case len(names) == 0 && more == 0:
		return f.Clause()
	case len(names) == 0:
		return fmt.Sprintf("%d resource(s) that you may not describe: %s", more, f.Clause())
	case more > 0:
		return fmt.Sprintf("%ss %s and %d more: %s", noun, list, more, f.Clause())
	case len(names) > 1:
		noun += "s"
	}
	return noun + " " + list + ": " + f.Clause()
}

// Clause returns Text, with Since inserted before its first colon or semicolon.
func (f Finding) Clause() string {
	if f.Since.IsZero() {
		return f.Text
	}
	end := strings.IndexAny(f.Text+";", ":;")
	return f.Text[:end] + " (since " + f.Since.UTC().Format(time.RFC3339) + ")" + f.Text[end:]
}

// Names reports whether the finding names topic.
func (f Finding) Names(topic string) bool {
	_, found := slices.BinarySearch(f.Topics, topic)
	return found
}

// StreamsAdvice tells operators how to move the applications of streams groups (KIP-1071).
const StreamsAdvice = "After a failover, restart these Kafka Streams applications with group.protocol=classic. Their offsets are mirrored."

// Report is what a mirror's coordinator knows about the mirror's protection. Together with the
// partitions' reports, it decides the mirror's [Level]. A nil Report stands for a coordinator that did
// not respond.
type Report struct {
	Findings []Finding
	// Pending means that the coordinator has not yet compared the source's topics with the mirror's, so
	// that findings may be missing.
	Pending bool
	// OffsetsAge is the time since group offsets were last copied, or negative if that is unknown.
	OffsetsAge time.Duration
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

// CountRolledBack returns the sum of [Point.RollsBack] as text, such as "12" or "an unknown number of".
func CountRolledBack(byTopic map[string]int64) string {
	var sum int64
	for _, records := range byTopic {
		if records < 0 {
			return "an unknown number of"
		}
		sum += records
	}
	return strconv.FormatInt(sum, 10)
}

// addPoint widens the window to a point, because a failover loses what is newer.
func (s *Summary) addPoint(p Point) {
	s.KnownRPO, s.CompleteAt = max(s.KnownRPO, p.Age), Earliest(s.CompleteAt, p.At.UnixMilli())
	if p.Late {
		s.Delay = cmp.Or(s.Delay, fmt.Sprintf("the consistent point is %s old", p.Age.Round(time.Second)))
	}
}

// addUnknownPoints makes the window unknown if a point that r lacks could widen it.
func (s *Summary) addUnknownPoints(r *Report) {
	if s.Transactional && (r == nil || r.PointsUnknown) {
		s.UnknownRPOs++
	}
}

// Select returns the part of r that concerns the matching topics or the whole mirror.
func (r *Report) Select(match func(topic string) bool) *Report {
	if r == nil {
		return nil
	}
	out := *r
	out.Findings = nil
	out.Points = slices.DeleteFunc(slices.Clone(r.Points), func(p Point) bool { return !slices.ContainsFunc(p.Topics, match) })
	for _, f := range r.Findings {
		if len(f.For) > 0 {
			if slices.ContainsFunc(f.For, match) {
				out.Findings = append(out.Findings, f)
			}
			continue
		}
		named := len(f.Topics) > 0 || f.Hidden > 0 && len(f.Groups) == 0
		if named {
			f.Topics, f.Hidden = slices.DeleteFunc(slices.Clone(f.Topics), func(topic string) bool { return !match(topic) }), 0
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
	for _, f := range slices.Backward(r.Findings) {
		if f.Risk && f.Kind.isCause() {
			s.Risk = f.String()
		}
	}
	for _, f := range r.Findings {
		s.addFinding(f, f.String())
	}
	for _, p := range r.Points {
		s.addPoint(p)
	}
	switch {
	case s.FailedOver == s.Partitions:
	case r.Pending:
		s.Delay = cmp.Or(s.Delay, "the source's topics have not been listed yet")
	case r.OffsetsAge < 0:
		s.Delay = cmp.Or(s.Delay, "group offsets have not been copied yet")
	case r.OffsetsAge > OffsetsAgeMax:
		s.Risk = cmp.Or(s.Risk, fmt.Sprintf("group offsets were last copied %s ago", r.OffsetsAge.Round(time.Second)))
	}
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
		case f.Kind == KindSourceDown && f.Risk:
			s.Risk = ""
			s.addFinding(f, SourceDown)
		case f.Names(topic) || slices.Contains(f.For, topic):
			if f.Risk && f.Kind.isCause() {
				s.Risk = ""
			}
			s.addFinding(f, f.Clause())
		}
	}
}

// SourceDown begins the text of a finding of [KindSourceDown], and is the reason that it gives each topic.
const SourceDown = "the source is down or unreachable"

// isCause reports whether findings of this kind explain the partitions' errors, and so replace them.
func (k Kind) isCause() bool { return k == KindSourceDown || k == KindDeleted || k == KindDamaged }

func (s *Summary) addFinding(f Finding, reason string) {
	if !f.Risk {
		return
	}
	s.Risk = cmp.Or(s.Risk, reason)
	if f.Kind.NotCopied() || f.Kind == KindSourceDown {
		s.UnknownLags++
	}
	if f.Kind.NotCopied() {
		s.UnknownRPOs++
	}
}

// RetirePatterns returns the value of --topics with which "kagami retire" resolves the risks among
// findings, or "" if it resolves none. The value is safe between single quotes in a shell.
func RetirePatterns(findings []Finding) string {
	const namesMax = 20
	var patterns []string
	for _, f := range findings {
		if !f.Risk || !f.Kind.Retirable() {
			continue
		}
		for _, topic := range f.Topics {
			if len(patterns) == namesMax || messages.CheckTopicName(topic) != nil {
				return ".*" // the command leaves topics without such a finding alone
			}
			patterns = append(patterns, regexp.QuoteMeta(topic))
		}
	}
	return messages.FormatList(patterns)
}
