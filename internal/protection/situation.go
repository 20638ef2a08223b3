package protection

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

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
	HandingBack      SituationName = "handing back"
	MovedToTarget    SituationName = "moved to target"
	BothWritable     SituationName = "both writable"
	FailingBack      SituationName = "failing back"
	StatusUnknown    SituationName = "status unknown"
)

// Situation is what "kagami status" and the console say first about a mirror.
type Situation struct {
	Name     SituationName `json:"name"`
	Sentence string        `json:"sentence"`
	Next     *Step         `json:"next,omitempty"`
	// Otherwise accepts the situation instead of resolving it, so it is never the recommended step.
	Otherwise *Step `json:"otherwise,omitempty"`
}

// Step is a command for the operator.
type Step struct {
	Purpose string `json:"purpose"` // without a final period
	Command string `json:"command"` // for a POSIX shell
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

// Situation names the situation of the mirror, and recommends at most one command.
func (v View) Situation(conn Connection) Situation {
	a := adviser{View: v, conn: conn}
	level, reason := v.Summary.Level()
	if v.Report == nil {
		return Situation{
			Name: StatusUnknown, Sentence: "The mirror's coordinator did not respond, which is normal for a few seconds after a node has failed.",
			Next: a.step("Watch for the status to return", "status", "--watch"),
		}
	}
	if s, ok := a.onTarget(); ok {
		return s
	}
	if s, ok := a.afterStop(); ok {
		return s
	}
	if f, lost := FindOutage(v.Report.Findings); lost && f.Risk {
		return a.duringOutage(f)
	}
	s := Situation{Name: SituationName(level), Sentence: sentence(reason)}
	switch level {
	case Protected:
		s.Sentence = fmt.Sprintf("If the source failed now, you would lose at most the last %s of writes.", timefmt.Duration(v.Summary.RPO()))
	case AtRisk:
		return a.atRisk(s, v.leadFinding(reason))
	case CatchingUp, FailedOver:
	}
	return s
}

// leadFinding returns the risk that reason states, or nil if reason comes from elsewhere.
func (v View) leadFinding(reason string) *Finding {
	for i, f := range v.Report.Findings {
		if f.Risk && strings.HasSuffix(reason, f.String()) {
			return &v.Report.Findings[i]
		}
	}
	return nil
}

type adviser struct {
	View
	conn Connection
}

func (a adviser) step(purpose, command string, args ...string) *Step {
	return &Step{Purpose: purpose, Command: a.conn.Command(command, a.Mirror, args...)}
}

// onSource returns a step that runs against the source. If this cluster needs a login, the source is assumed to need one too,
// and ifSecured is added.
func (a adviser) onSource(purpose, command string, args []string, ifSecured ...string) *Step {
	words := slices.Concat([]string{"-b", a.Source}, args)
	if a.conn.isSecured() {
		words = slices.Concat(words, []string{"--command-config", "SOURCE.properties"}, ifSecured)
		purpose += "; replace the files in capitals with yours, which have the TLS and SASL settings"
	}
	return &Step{Purpose: purpose, Command: CommandLine(command, words...)}
}

// selected returns the arguments that limit a command to the topics of the view.
func (a adviser) selected() []string {
	if a.Selection == "" {
		return nil
	}
	return []string{"--topics", a.Selection}
}

func (a adviser) check() *Step { return a.step("See all problems and how to fix them", "check") }

func (a adviser) retire() *Step {
	topics := RetirePatterns(a.Report.Findings)
	if topics == "" {
		return nil
	}
	if topics == ".*" {
		topics = cmp.Or(a.Selection, topics)
	}
	return a.step("If the topics no longer need protection, retire them", "retire", "--topics", topics)
}

// afterStop returns the situation of a mirror that has a handback, or only stopped topics.
func (a adviser) afterStop() (Situation, bool) {
	if a.Report.Handback != "" {
		s := Situation{Name: HandingBack, Sentence: "A handback is returning topics to Apache Kafka.", Next: a.step("Follow the handback", "handback status")}
		return s, a.Summary.Risk == "" && a.Summary.Delay == ""
	}
	if a.Summary.Partitions == 0 || a.Summary.FailedOver < a.Summary.Partitions {
		return Situation{}, false
	}
	_, reversed := Find(a.Report.Findings, KindReversed)
	stopped, unretired := Find(a.Report.Findings, KindStopped)
	switch left := a.Summary.Partitions - a.States[messages.StateStopped.String()]; {
	case left > 0:
		return Situation{
			Name: FailingOver, Sentence: "Mirroring is stopping, and " + plural.Phrase(left, "partition does", "partitions do") + " not accept writes yet.",
			Next: a.step("If this lasts, see which partitions are left", "mirror describe"),
		}, true
	case a.Report.HandedBackTo != "":
		return Situation{
			Name:     SituationName(FailedOver),
			Sentence: "The topics have been handed back to " + a.Report.HandedBackTo + ", and are read-only here. This mirror does not protect them there.",
		}, true
	case unretired && stopped.Risk:
		return Situation{
			Name: SourceIsBack, Sentence: "The topics have failed over to this cluster and the source is running, so keep clients away from it until you have returned them.",
			Next: cmp.Or(a.wayBack(a.selected()), a.check()),
		}, true
	case a.Summary.Risk != "":
		return Situation{}, false
	case reversed:
		return Situation{
			Name: FailingBack, Sentence: "The topics have failed over to this cluster, and the source is copying them back.",
			Next: a.onSource("Stop the applications here, and move the topics back", "switchover", append(a.selected(), "--reverse"),
				"--source-config", cmp.Or(a.conn.CommandConfig, "HERE.properties"), "--reverse-config", "MIRROR.properties"),
		}, true
	case unretired:
		return Situation{Name: SituationName(FailedOver), Sentence: "The topics accept writes on this cluster, so start the applications here and keep them away from the source if it returns."}, true
	}
	return Situation{Name: SituationName(FailedOver), Sentence: "Mirroring has stopped, and the topics are no longer expected to follow the source."}, true
}

// wayBack returns the first step of returning stopped topics to the source.
func (a adviser) wayBack(topics []string) *Step {
	switch a.Report.Source {
	case SourceKafka:
		return a.step("Plan the handback to Apache Kafka, which changes nothing; add --target-config if Kafka needs a login", "handback plan", topics...)
	case SourceKagami:
		return a.onSource("To fail back, begin with a mirror of this cluster on the source (docs/how-to/failback.md)", "mirror create",
			[]string{"--mirror", "back", "--source", a.conn.Bootstrap}, "--mirror-config", "HERE.properties")
	}
	return nil
}

func (a adviser) duringOutage(f Finding) Situation {
	since := timefmt.Time(f.Since)
	switch {
	case f.Kind == KindSourceRefuses:
		return Situation{
			Name: SourceRefuses, Sentence: "This cluster cannot log in to the source, which may still take writes, and has copied nothing since " + since + ".",
			Next: a.step("Do not fail over unless the source is lost, but find out which setting is wrong", "check"),
		}
	case f.Kind == KindSourceReplaced:
		return Situation{
			Name: SourceIsReplaced, Sentence: "Another cluster answers at the source's address, and nothing has been copied since " + since + ".",
			Next: a.step("Find out whether the address is wrong or the source was rebuilt", "check"),
		}
	case f.Kind != KindSourceDown:
		return Situation{
			Name: SourceUnreadable, Sentence: "This cluster cannot read the source, which may still take writes, and has copied nothing since " + since + ".",
			Next: a.step("Do not fail over unless the source is lost, but find out what is wrong", "check"),
		}
	case a.Summary.Partitions == 0:
		return Situation{Name: SourceIsDown, Sentence: "The source does not respond, and no topic has been copied from it.", Next: a.step("Test the address and the network", "check")}
	}
	loss := "how much a failover would lose is unknown"
	if a.Summary.RPO() >= 0 && a.Summary.CompleteAt > 0 {
		loss = "a failover may lose its writes after " + strings.Replace(timefmt.Time(time.UnixMilli(a.Summary.CompleteAt)), since, "that time", 1)
	}
	s := Situation{
		Name: SourceIsDown, Sentence: "The source has not responded since " + since + ", and " + loss + ".",
		Next: a.step("If the source is lost, fail over", "failover", a.selected()...),
	}
	if t := a.Report.Target; t.IsStuck() {
		s.Sentence += " " + sentence(t.Obstacle())
		s.Next.Purpose, s.Otherwise = "If the source is lost, repair the target, and then fail over to it", a.toKagami()
	}
	return a.duringAdoption(s)
}

// atRisk adds the steps to s. lead is the finding that its sentence states, or nil.
func (a adviser) atRisk(s Situation, lead *Finding) Situation {
	s.Next, s.Otherwise = a.check(), a.retire()
	all := []string{"--topics", cmp.Or(a.Selection, ".*")}
	if lead == nil {
		switch {
		case a.States[messages.StateFailed.String()] > 0:
			s.Next = a.step("See why the partitions have failed, and how to resolve that", "mirror describe --failed")
		case a.States[messages.StatePaused.String()] > 0:
			s.Next = a.step("Resume mirroring", "mirror resume", all...)
		case a.Summary.Partitions == 0 && len(a.Report.Findings) == 0 && a.Selection == "":
			s.Next = a.step("Mirror all topics", "mirror start", all...)
		}
		return s
	}
	if waivers := lead.Waivers(); len(waivers) > 0 {
		s.Otherwise = a.step("If the applications do not depend on this, waive it", "waive", waivers...)
	}
	if lead.Event != "" && s.Otherwise != nil {
		s.Otherwise.Purpose = "Once it is repaired, or if it was intended, acknowledge it"
	}
	topics, named := topicPatterns(lead.Topics)
	named = named && lead.Hidden == 0
	switch {
	case lead.Kind == KindLoginFails:
		s.Name = SourceRefuses
	case lead.Kind == KindDeleted && named:
		s.Name, s.Sentence = TopicDeleted, "The source no longer has "+lead.subject()+", and the copy here is kept read-only."
		s.Next = a.step("If that was a mistake, restore it: fail it over, and then return it as the status says", "failover", "--topics", topics)
	case lead.Kind == KindRecreated:
		s.Name, s.Sentence = TopicRecreated, "The source has deleted "+lead.subject()+" and used the name again. The new records are not mirrored, so groups that write them may skip work after a failover."
		if !named {
			topics = cmp.Or(a.Selection, ".*") // the command leaves other topics alone
		}
		s.Next = a.step("Unless applications use the old copy, mirror the new topic instead; kagami quarantine export then prints the old records", "retire", "--quarantine", "--topics", topics)
	case lead.Kind == KindEarlyRemoval && !lead.RewindTo.IsZero():
		args := []string{"--at", timefmt.Time(lead.RewindTo), "--dry-run"}
		if a.Report.Target.Fed() {
			args = append(args, "--to", "kagami")
		}
		s.Next = a.step("If that was a mistake, see what a rewind would do, and follow docs/how-to/rewind.md", "failover", append(args, a.selected()...)...)
	case lead.Kind == KindEarlyRemoval:
		s.Next = &Step{Purpose: "If that was a mistake, find the records, and follow docs/how-to/restore-from-quarantine.md", Command: a.conn.Command("quarantine list", "")}
	case lead.Kind == KindSkipped && named:
		s.Next = a.step("Mirror the topics", "mirror start", "--topics", topics)
	case lead.Kind == KindStopped && named && a.hasMoved(lead.Topics[0]):
		s.Next, s.Otherwise = a.step("If the topics need no standby, or have another one, retire them", "retire", "--topics", topics), nil
	case lead.Kind == KindStopped && named:
		s.Next = cmp.Or(a.wayBack([]string{"--topics", topics}), s.Next)
	}
	return s
}

// topicPatterns returns the --topics value that selects exactly the topics. It returns false if they are too many, or
// one has a name that no topic can have.
func topicPatterns(topics []string) (string, bool) {
	const namesMax = 20
	var patterns []string
	for _, topic := range topics {
		if len(patterns) == namesMax || messages.CheckTopicName(topic) != nil {
			return "", false
		}
		patterns = append(patterns, regexp.QuoteMeta(topic))
	}
	return messages.FormatList(patterns), len(patterns) > 0
}

// CommandLine returns the line that runs a kagami command, with its arguments quoted for a shell.
func CommandLine(command string, args ...string) string {
	words := []string{"kagami", command}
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
