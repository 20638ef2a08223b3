// Package plan decides whether Kagami may lock, truncate and feed an Apache Kafka cluster, and whether a cluster that
// it feeds could still take over.
//
// A [Survey] of the clusters goes into [Judge], and [Findings] come out. Each finding has a [Kind], and one table gives
// the [Level] of each kind. The same rules serve a new target, a reversal, a return and the status of a fed target.
// The actors fill the survey. This package performs no I/O, reads no clock and keeps no state.
package plan

import (
	"fmt"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/messages"
)

// Operation is what a survey is made for.
type Operation int

// The operations.
const (
	Add       Operation = iota + 1 // kagami target add
	Reverse                        // kagami reverse
	Return                         // kagami reverse, of topics that are writable on this cluster
	Reconnect                      // kagami target add, with new settings for a target that is fed
	Feed                           // the survey that repeats while a target is fed
)

func (o Operation) String() string {
	return [...]string{
		Add: "a new target", Reverse: "a reversal", Return: "a return", Reconnect: "new settings", Feed: "the status",
	}[o]
}

// Level says what a finding means for the operation.
type Level int

// The levels.
const (
	Note    Level = iota + 1 // it prevents nothing
	Risk                     // the operator must accept its kind; in the status, the mirror is at risk
	Loss                     // the operator must accept that records leave the target
	Refusal                  // nothing may start
)

func (l Level) String() string {
	return [...]string{Note: "note", Risk: "risk", Loss: "loss", Refusal: "refusal"}[l]
}

func (k Kind) info() kindInfo {
	return kindTable[slices.IndexFunc(kindTable, func(row kindInfo) bool { return row.kind == k })]
}

func (k Kind) levelIn(o Operation) Level {
	row := k.info()
	if row.except.in == o {
		return row.except.level
	}
	return row.level
}

// RiskKinds returns the sorted kinds that an operator can accept.
func RiskKinds() (kinds []string) {
	for _, row := range kindTable {
		isOnlyInStatus := row.status != "" && row.except.in != Feed
		if row.level == Risk && !isOnlyInStatus {
			kinds = append(kinds, string(row.kind))
		}
	}
	slices.Sort(kinds)
	return kinds
}

// CheckRiskKinds returns an error unless all kinds are among [RiskKinds].
func CheckRiskKinds(kinds []string) error {
	known := RiskKinds()
	for _, kind := range kinds {
		if !slices.Contains(known, kind) {
			return fmt.Errorf("%q is not a kind of risk; name those that the plan lists, out of %s",
				kind, strings.Join(known, ", "))
		}
	}
	return nil
}

// Finding is one result of a survey.
type Finding struct {
	Kind  Kind
	Level Level
	// Text is a clause. If the status shows the kind, Text names no topics or groups.
	Text           string
	Topics, Groups []string // sorted; at most one of them is set
	Fix            string   // further advice for the status, in full sentences
}

// String returns the text, followed by the first topics or groups.
func (f Finding) String() string {
	if names := slices.Concat(f.Topics, f.Groups); len(names) > 0 {
		return f.Text + ": " + messages.ShortList(names)
	}
	return f.Text
}

// Findings is the result of [Judge], in the order of the checks.
type Findings []Finding

// judge collects the findings of one survey.
type judge struct {
	*Survey
	found Findings
}

// Judge returns all findings of a survey. A part of the survey that has its zero value gives none.
func Judge(s *Survey) Findings {
	j := &judge{Survey: s}
	j.reversal()
	j.selection()
	j.listeners()
	j.cluster()
	j.guest()
	j.topics()
	j.logs()
	j.groups()
	j.access()
	j.users()
	j.failures()
	return j.found
}

func (j *judge) add(f Finding) {
	f.Level = f.Kind.levelIn(j.Operation)
	j.found = append(j.found, f)
}

func (j *judge) addf(kind Kind, format string, args ...any) {
	j.add(Finding{Kind: kind, Text: fmt.Sprintf(format, args...)})
}

// addTopics adds a finding unless topics is empty.
func (j *judge) addTopics(kind Kind, topics []string, text string) {
	if len(topics) > 0 {
		j.add(Finding{Kind: kind, Text: text, Topics: slices.Sorted(slices.Values(topics))})
	}
}

// shownMax limits the notes or refusals of one kind in a plan, and the ACLs in one finding.
const shownMax = 50

// Report judges a survey, and returns the result as a plan shows it. Risks and losses are never left out, because the
// operator accepts them.
func Report(s *Survey) (verdict messages.Verdict, notes []string) {
	counts := map[Kind]int{}
	limited := func(list []string, f Finding) []string {
		counts[f.Kind]++
		switch n := counts[f.Kind]; {
		case n == 1 && f.Level == Refusal && f.Fix != "":
			return append(list, f.String()+". "+f.Fix)
		case n <= shownMax:
			return append(list, f.String())
		case n == shownMax+1:
			return append(list, "further findings are not shown")
		}
		return list
	}

	for _, f := range Judge(s) {
		switch f.Level {
		case Note:
			notes = limited(notes, f)
		case Risk:
			verdict.Risks = append(verdict.Risks, messages.PlanRisk{Kind: string(f.Kind), Text: f.String()})
		case Loss:
			verdict.Losses = append(verdict.Losses, f.String())
		case Refusal:
			verdict.Refusals = limited(verdict.Refusals, f)
			verdict.Writers = verdict.Writers || f.Kind == KindWriters
		}
	}

	verdict.Replaceable = s.replaceable()
	verdict.NotChecked = s.notChecked()
	return verdict, notes
}

// Status returns the findings as a mirror's status shows them.
func (fs Findings) Status() (findings []protection.Finding) {
	for _, f := range fs {
		shown := protection.Finding{Risk: f.Level != Note, Text: f.Text, Topics: f.Topics, Groups: f.Groups, Fix: f.Fix}
		shown.Kind = f.Kind.info().status
		if shown.Kind != "" {
			findings = append(findings, shown)
		}
	}
	return findings
}

// Stalled returns the sorted topics whose handover could not finish, and the first reason. all has the fed topics.
func (fs Findings) Stalled(all []string) (topics []string, problem string) {
	for _, f := range slices.Backward(fs) {
		if !f.Kind.info().stalls {
			continue
		}
		problem = f.Text
		topics = append(topics, f.Topics...)
		if len(f.Topics) == 0 {
			topics = append(topics, all...)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics), problem
}
