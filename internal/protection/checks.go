package protection

import (
	"slices"
	"strings"

	"kagami/messages"
)

// Check names something that must hold for applications to survive a failover. Every [Finding] belongs to one.
type Check string

// The checks. See docs/design/protection.md.
const (
	CheckTopics       Check = "topics"
	CheckRecords      Check = "records"
	CheckOffsets      Check = "offsets"
	CheckTransactions Check = "transactions"
	CheckUsers        Check = "users"
	CheckACLs         Check = "acls"
	CheckSettings     Check = "settings"
)

// requirement is a row of the list of checks.
type requirement struct {
	check  Check
	holds  string // what holds if the check has no finding
	prefix string // of further kinds that belong to the check
	kinds  []Kind
}

// requirements is the one list behind "kagami check" and every status. CheckRecords has the kinds that no row names.
var requirements = []requirement{
	{check: CheckTopics, holds: "no selected topic is left out", prefix: "topic", kinds: []Kind{
		KindStopped, KindSkipped, KindConflict, KindDenied, KindNotStarted, KindMissingPartitions, KindDeleted, KindRecreated, KindDefaultExclude, KindReversed, KindOtherMirror,
	}},
	{check: CheckRecords, holds: "the source lets the mirror copy the records and configs of the topics"},
	{check: CheckOffsets, holds: "the source lets the mirror copy the offsets of the selected groups", prefix: "groups-", kinds: []Kind{
		KindProgressHeld, KindNewerOffsets, KindProgressAhead, KindLiveGroup, KindOffsetsPending, KindFirstOffsets, KindLeftOut, KindBelowStart,
	}},
	{check: CheckTransactions, holds: "no problem is known", prefix: "transactions-", kinds: []Kind{KindPoint, KindNoPoint, KindPointHeld, KindInexact}},
	{check: CheckUsers, holds: "no SCRAM user of the topics is missing here", prefix: "users-"},
	{check: CheckACLs, holds: "no ACL that the applications need is known to be missing here", prefix: "acl-"},
	{check: CheckSettings, holds: "no quota, group config or broker setting is known to stop an application here", prefix: "settings-"},
}

// Checks returns all checks in the order in which they are shown.
func Checks() (all []Check) {
	for _, r := range requirements {
		all = append(all, r.check)
	}
	return all
}

// Check returns the check that findings of this kind belong to.
func (k Kind) Check() Check {
	for _, r := range requirements {
		if slices.Contains(r.kinds, k) || r.prefix != "" && strings.HasPrefix(string(k), r.prefix) {
			return r.check
		}
	}
	return CheckRecords
}

// Results returns what "kagami check" shows for the list of checks: a row for each finding, and one for each check that
// has none or is among those that have not run.
func Results(findings []Finding, notRun []Check) (rows []messages.Finding) {
	for _, r := range requirements {
		before := len(rows)
		for _, f := range findings {
			if f.Kind.Check() == r.check {
				rows = append(rows, f.result())
			}
		}
		switch {
		case slices.ContainsFunc(rows[before:], func(row messages.Finding) bool { return row.Status == messages.CheckFailed }):
		case slices.Contains(notRun, r.check):
			rows = append(rows, messages.Finding{Check: string(r.check), Status: messages.CheckNotRun, Message: "it runs once the source can be read and a topic is being mirrored"})
		case len(rows) == before:
			rows = append(rows, messages.Finding{Check: string(r.check), Status: messages.CheckOK, Message: r.holds})
		}
	}
	return rows
}

// DrillPrefix precedes the result in the text of a [KindDrill] finding.
const DrillPrefix = "the last drill "

func (f Finding) result() messages.Finding {
	row := messages.Finding{Check: string(f.Kind.Check()), Kind: string(f.Kind), Status: messages.CheckWarning, Message: f.String(), Fix: f.Fix}
	if f.Kind == KindPoint || f.Kind == KindRewind || f.Kind == KindTarget || f.Kind == KindDrill && strings.HasPrefix(f.Text, DrillPrefix+"passed") {
		row.Status = messages.CheckOK
	}
	if f.Risk {
		row.Status, row.Waiver = messages.CheckFailed, strings.Join(f.Waivers(), " ")
	}
	return row
}

// Results returns the rows of [Results] for a mirror that exists. One of them has failed if and only if the mirror is AtRisk.
func (v View) Results() []messages.Finding {
	level, reason := v.Summary.Level()
	if v.Report == nil {
		return Results([]Finding{{Risk: true, Text: reason}}, Checks()[2:])
	}
	findings, notRun := slices.Clone(v.Report.Findings), v.Report.Pending
	if _, lost := FindOutage(findings); lost {
		notRun = slices.DeleteFunc(Checks(), func(c Check) bool { return c == CheckRecords })
	}
	offsets, late := v.Report.offsetsProblem()
	if level == FailedOver {
		return Results(append(findings, Finding{Text: "the topics have failed over, so nothing is copied; to test them before mirroring them again, name them with --topics"}), nil)
	}
	if offsets != "" && v.Summary.FailedOver < v.Summary.Partitions {
		findings = append(findings, Finding{Kind: KindOffsetsAge, Risk: late, Text: offsets})
	}
	explained := reason == offsets || reason == v.Report.pendingReason() || v.leadFinding(reason) != nil
	if !explained {
		findings = append(findings, Finding{Risk: level == AtRisk, Text: reason})
	}
	return Results(findings, notRun)
}
