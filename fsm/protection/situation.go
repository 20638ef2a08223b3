package protection

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"kagami/fsm/cycle"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// SituationName tells apart the cases that call for different actions. Each [Level] is one, and the others are special
// cases of a level. The values appear in JSON.
type SituationName string

// The situations that are not named after their level. See docs/reference/checks.md.
const (
	SourceIsDown     SituationName = "source down"
	SourceRefuses    SituationName = "source refuses us"
	SourceIsReplaced SituationName = "source replaced"
	SourceUnreadable SituationName = "source unreadable"
	SourceIsBack     SituationName = "source is back"
	TopicDeleted     SituationName = "topic deleted"
	TopicRecreated   SituationName = "topic recreated"
	FailingOver      SituationName = "failing over"
	Returning        SituationName = "returning"
	ReadyToSwitch    SituationName = "ready to switch over"
	NoStandby        SituationName = "no standby"
	MovedToTarget    SituationName = "moved to target"
	Undoing          SituationName = "undoing"
	BothWritable     SituationName = "both writable"
	FailingBack      SituationName = "failing back"
	StatusUnknown    SituationName = "status unknown"
)

// Situation is what "kagami status" and the console say first about a mirror.
type Situation struct {
	Name     SituationName `json:"name"`
	Sentence string        `json:"sentence"`
	Next     *Step         `json:"next,omitempty"`
	// Otherwise is for an operator who cannot take the next step, or accepts the situation.
	Otherwise *Step `json:"otherwise,omitempty"`
}

// Step is a command for the operator.
type Step struct {
	Purpose string `json:"purpose"` // without a final period
	Command string `json:"command"` // for a POSIX shell
	// Cluster is the one to which the command connects.
	Cluster cycle.Cluster `json:"cluster"`
	// When is the condition under which the step is right.
	When cycle.Condition `json:"when"`
	// GivesUpRecords means that the command may lose acknowledged records, or move them to the quarantine.
	GivesUpRecords bool `json:"givesUpRecords"`
}

// View is all that is known about one mirror, or about some of its topics.
type View struct {
	Mirror  string
	Source  string         // its bootstrap servers
	Summary Summary        // includes Report; see [Summary.AddMirror]
	States  map[string]int // the number of partitions in each state
	Report  *Report        // nil if the coordinator did not respond
	// Selection is the --topics value that has selected the topics, or empty for all.
	Selection string
}

// Situation names the situation of the mirror, and recommends at most one command. All steps that move topics come
// from [cycle.Advise].
func (v View) Situation(conn Connection) Situation {
	a := adviser{View: v, conn: conn}
	if v.Report == nil {
		return Situation{
			Name: StatusUnknown,
			Sentence: "The mirror's coordinator did not respond, which is normal for a few seconds after a " +
				"node has failed.",
			Next: a.step(cycle.Diagnosis, "Watch for the status to return", "status", "--watch"),
		}
	}
	advice, topics := cycle.Advise(v.Report.Cycle)
	s, comesFirst := a.ofHealth(topics)
	if len(topics) == 0 && s.Otherwise == nil {
		s.Otherwise = a.returnCreated()
	}
	if advice.Urgency >= comesFirst {
		return a.follow(s, advice, topics)
	}
	// The risk of a mirrored topic must not hide the way back of the others. kagami check has its own choices.
	if s.Name == SituationName(AtRisk) && advice.Urgency == cycle.Due {
		p := v.Report.Cycle[topics[0]]
		acknowledges := s.Otherwise != nil && s.Otherwise.When == cycle.Intended
		beginsWayBack := advice.Next.Command == cycle.Reverse && !acknowledges
		if beginsWayBack || p.IsOnWayBack() || p.Has(cycle.LeftLocked) {
			s.Otherwise = a.render(advice, advice.Next, topics)
		}
	}
	return s
}

// ofHealth returns the situation without the cycle's advice, and the urgency with which that advice replaces its steps.
// advised has the topics of that advice.
func (a adviser) ofHealth(advised []string) (Situation, cycle.Urgency) {
	if left := a.Summary.Partitions - a.States[messages.StateStopped.String()]; a.hasStopped() && left > 0 {
		return Situation{
			Name: FailingOver,
			Sentence: "Mirroring is stopping, and " + plural.Phrase(left, "partition does", "partitions do") +
				" not accept writes yet.",
			Next: a.step(cycle.Diagnosis, "If this lasts, see which partitions are left", "mirror describe"),
		}, cycle.Urgent
	}
	if f, lost := FindOutage(a.Report.Findings); lost && f.Risk {
		return a.duringOutage(f), cycle.Urgent
	}
	level, reason := a.Summary.Level()
	s := Situation{Name: SituationName(level), Sentence: sentence(reason)}
	switch level {
	case Protected:
		s.Sentence = fmt.Sprintf("If the source failed now, you would lose at most the last %s of writes.",
			timefmt.Duration(a.Summary.RPO()))
		if a.Summary.HasOnlyDeleted() {
			s.Sentence = "The source has deleted these topics, so its failure would lose nothing more of them."
		}
		s.Otherwise = a.startExcluded()
	case FailedOver:
		s.Sentence = "Mirroring has stopped, and the topics are no longer expected to follow the source."
		if len(a.Report.Cycle.In(cycle.OnTarget)) > 0 {
			s = Situation{Name: MovedToTarget, Sentence: a.describeOnTarget(false)}
		}
	case CatchingUp:
		return s, cycle.Due
	case AtRisk:
		lead := a.Summary.lead
		if a.hasStopped() || a.isOfCycle(lead, advised) {
			return a.atRisk(s, lead), cycle.Due
		}
		return a.atRisk(s, lead), cycle.Urgent
	}
	return s, cycle.Optional
}

// hasStopped reports whether the view has topics, and none of them is mirrored.
func (v View) hasStopped() bool {
	return v.Summary.Partitions > 0 && v.Summary.FailedOver == v.Summary.Partitions
}

type adviser struct {
	View
	conn Connection
}

func (a adviser) step(when cycle.Condition, purpose, command string, args ...string) *Step {
	line := a.conn.Command(command, a.Mirror, args...)
	return &Step{When: when, Purpose: purpose, Command: line, Cluster: cycle.Kagami}
}

// selected returns the arguments that limit a command to the topics of the view.
func (a adviser) selected() []string {
	if a.Selection == "" {
		return nil
	}
	return []string{"--topics", a.Selection}
}

func (a adviser) check() *Step {
	return a.step(cycle.Diagnosis, "See all problems and how to fix them", "check")
}

func (a adviser) retire() *Step {
	topics := RetirePatterns(a.Report.Findings)
	if topics == "" {
		return nil
	}
	if topics == ".*" {
		topics = cmp.Or(a.Selection, topics)
	}
	return a.step(cycle.NotNeeded,
		"If the topics no longer need protection, retire them", "retire", "--topics", topics)
}

// startExcluded returns nil unless only an exclusion of their names keeps topics of the source from being mirrored.
func (a adviser) startExcluded() *Step {
	for _, f := range a.Report.Findings {
		if f.Kind != KindExcluded || f.Fix == "" { // without a fix, a local topic is in the way
			continue
		}
		if topics, named := topicPatterns(f.Topics); named {
			return a.step(cycle.Mistake,
				"If the excluded topics need protection, mirror them", "mirror start", "--topics", topics)
		}
	}
	return nil
}

func (a adviser) duringOutage(f Finding) Situation {
	since := timefmt.Time(f.Since)
	diagnose := func(name SituationName, text, purpose string) Situation {
		return Situation{Name: name, Sentence: text, Next: a.step(cycle.Diagnosis, purpose, "check")}
	}
	switch {
	case f.Kind == KindSourceRefuses:
		return diagnose(SourceRefuses,
			"This cluster cannot log in to the source, which may still take writes, "+
				"and has copied nothing since "+since+".",
			"Do not fail over unless the source is lost, but find out which setting is wrong")
	case f.Kind == KindSourceReplaced:
		return diagnose(SourceIsReplaced,
			"Another cluster answers at the source's address, and nothing has been copied since "+since+".",
			"Find out whether the address is wrong or the source was rebuilt")
	case f.Kind != KindSourceDown:
		return diagnose(SourceUnreadable,
			"This cluster cannot read the source, which may still take writes, and has copied nothing since "+since+".",
			"Do not fail over unless the source is lost, but find out what is wrong")
	case a.Summary.Partitions == 0:
		return diagnose(SourceIsDown,
			"The source does not respond, and no topic has been copied from it.",
			"Test the address and the network")
	}
	loss := "how much a failover would lose is unknown"
	if a.Summary.RPO() >= 0 && a.Summary.CompleteAt > 0 {
		completeAt := timefmt.Time(time.UnixMilli(a.Summary.CompleteAt))
		if completeAt == since {
			completeAt = "that time"
		}
		loss = "a failover may lose its writes after " + completeAt
	}
	s := Situation{Name: SourceIsDown, Sentence: "The source has not responded since " + since + ", and " + loss + "."}
	switch t := a.Report.Target; {
	case t.IsStuck():
		s.Sentence += " " + sentence(t.Obstacle())
	case len(a.Report.Cycle.In(cycle.Unadopted)) > 0:
		s.Sentence += " The removed target " + a.target() + " has the usable copy, without the source's later writes."
	}
	if t := a.Report.Target; t.IsIncomplete() {
		s.Sentence += " " + sentence(t.Remaining.String())
	}
	return s
}

// atRisk adds the steps to s. lead is the finding that its sentence states, or nil.
func (a adviser) atRisk(s Situation, lead *Finding) Situation {
	s.Next = a.check()
	s.Otherwise = a.retire()
	all := []string{"--topics", cmp.Or(a.Selection, ".*")}
	if lead == nil {
		switch {
		case a.States[messages.StateFailed.String()] > 0:
			s.Next = a.step(cycle.Diagnosis,
				"See why the partitions have failed, and how to resolve that", "mirror describe --failed")
		case a.States[messages.StatePaused.String()] > 0:
			s.Next = a.step(cycle.Always, "Resume mirroring", "mirror resume", all...)
		case a.Summary.Partitions == 0 && len(a.Report.Findings) == 0 && a.Selection == "":
			s.Next = a.step(cycle.Always, "Mirror all topics", "mirror start", all...)
		}
		return s
	}
	if waivers := lead.Waivers(); len(waivers) > 0 {
		s.Otherwise = a.step(cycle.NotNeeded,
			"If the applications do not depend on this, waive it", "waive", waivers...)
	}
	if lead.Event != "" && s.Otherwise != nil {
		s.Otherwise.When = cycle.Intended
		s.Otherwise.Purpose = "Once it is repaired, or if it was intended, acknowledge it"
	}
	topics, named := topicPatterns(lead.Topics)
	named = named && lead.Hidden == 0
	switch {
	case lead.Kind == KindLoginFails:
		s.Name = SourceRefuses
	case lead.Kind == KindEarlyRemoval && !lead.RewindTo.IsZero():
		args := []string{"--at", timefmt.Time(lead.RewindTo), "--dry-run"}
		if a.Report.Target.Fed() {
			args = append(args, "--to", "kagami")
		}
		s.Next = a.step(cycle.Mistake,
			"If that was a mistake, see what a rewind would do, and follow docs/how-to/rewind.md", "failover",
			append(args, a.selected()...)...)
	case lead.Kind == KindEarlyRemoval:
		s.Next = &Step{
			When: cycle.Mistake, Command: a.conn.Command("quarantine list", ""), Cluster: cycle.Kagami,
			Purpose: "If that was a mistake, find the records, and follow docs/how-to/restore-from-quarantine.md",
		}
	case lead.Kind == KindSkipped && named:
		s.Next = a.step(cycle.Always, "Mirror the topics", "mirror start", "--topics", topics)
	}
	return s
}

// topicPatterns returns the --topics value that selects exactly the topics. It returns false if they are too many, or
// one has a name that no topic can have.
func topicPatterns(topics []string) (string, bool) {
	const namesMax = 20
	isInvalid := func(topic string) bool { return messages.CheckTopicName(topic) != nil }
	if len(topics) > namesMax || slices.ContainsFunc(topics, isInvalid) {
		return "", false
	}
	return messages.FormatList(ExactPatterns(topics)), len(topics) > 0
}

// ExactPatterns returns, for each topic, the pattern that matches only its name.
func ExactPatterns(topics []string) (patterns []string) {
	for _, topic := range topics {
		patterns = append(patterns, regexp.QuoteMeta(topic))
	}
	return patterns
}

// CommandLine returns the line that runs a kagami command, with its arguments quoted for a shell.
func CommandLine(command string, args ...string) string { return shellWords("kagami "+command, args) }

func shellWords(start string, args []string) string {
	words := []string{start}
	for _, arg := range args {
		if needsQuotes(arg) {
			arg = escape.Shell(arg)
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}

var plainWord = regexp.MustCompile(`^[\w@%+=:./-]+$`)

func needsQuotes(word string) bool { return !plainWord.MatchString(word) }

// sentence adds a final period to a clause, and a capital unless the clause begins with the name of a partition.
func sentence(clause string) string {
	if first, _, _ := strings.Cut(clause, " "); first != "" && !strings.HasSuffix(first, ":") {
		clause = strings.ToUpper(clause[:1]) + clause[1:]
	}
	return clause + "."
}
