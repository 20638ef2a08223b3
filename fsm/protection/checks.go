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
	// CheckOther collects the kinds that only a newer node knows. It is not among [Checks], and is shown only with
	// findings.
	CheckOther Check = "other"
)

// requirement is a row of the list of checks.
type requirement struct {
	check   Check
	holds   string // what "kagami check" says if the check has no finding
	purpose string // introduces the check in docs/reference/checks.md
}

// requirements is the one list behind "kagami check" and every status. kindTable assigns the kinds to the checks.
var requirements = []requirement{
	{
		check: CheckTopics, holds: "no selected topic is left out",
		purpose: "This check passes if every selected topic is being copied.",
	},
	{
		check: CheckRecords, holds: "the source lets the mirror copy the records and configs of the topics",
		purpose: "This check passes if the source can be read, and the copy has all records that are older " +
			"than the window.",
	},
	{
		check: CheckOffsets, holds: "the source lets the mirror copy the offsets of the selected groups",
		purpose: "This check passes if consumers would continue after a failover without skipping work.",
	},
	{
		check: CheckTransactions, holds: "no problem is known",
		purpose: "This check passes if nothing is known to put the results of exactly-once applications at risk " +
			"in a failover.",
	},
	{
		check: CheckUsers, holds: "no SCRAM user of the topics is known to be missing here",
		purpose: "This check passes if the applications could log in after a failover.",
	},
	{
		check: CheckACLs, holds: "no ACL that the applications need is known to be missing here",
		purpose: "This check passes if the applications would have the permissions that they need after a failover.",
	},
	{
		check: CheckSettings, holds: "no quota, group config or broker setting is known to stop an application here",
		purpose: "This check passes if no quota, group config or broker setting would stop an application " +
			"after a failover.",
	},
}

// Checks returns all checks in the order in which they are shown.
func Checks() (all []Check) {
	for _, r := range requirements {
		all = append(all, r.check)
	}
	return all
}

// checksExceptRecords returns the checks that cannot run while the source or the coordinator is out of reach, which
// [CheckRecords] reports.
func checksExceptRecords() []Check {
	return slices.DeleteFunc(Checks(), func(c Check) bool { return c == CheckRecords })
}

// Results returns what "kagami check" shows for the list of checks: a row for each finding, and one for each check that
// has none or is among those that have not run. A check with a risk has no row that says OK.
func Results(findings []Finding, notRun []Check) (rows []messages.Finding) {
	for _, r := range requirements {
		found, failed := resultsOf(r.check, findings)
		rows = append(rows, found...)
		switch {
		case failed:
		case slices.Contains(notRun, r.check):
			rows = append(rows, messages.Finding{
				Check:   string(r.check),
				Status:  messages.CheckNotRun,
				Message: "it runs once the source can be read and a topic is being mirrored",
			})
		case len(found) == 0:
			rows = append(rows, messages.Finding{Check: string(r.check), Status: messages.CheckOK, Message: r.holds})
		}
	}
	unknown, _ := resultsOf(CheckOther, findings)
	return append(rows, unknown...)
}

// resultsOf returns a row for each finding that belongs to the check, and whether one of them is a risk.
func resultsOf(check Check, findings []Finding) (rows []messages.Finding, failed bool) {
	own := slices.DeleteFunc(slices.Clone(findings), func(f Finding) bool { return f.Kind.Check() != check })
	failed = slices.ContainsFunc(own, func(f Finding) bool { return f.Risk })
	for _, f := range own {
		row := messages.Finding{
			Check:   string(check),
			Kind:    string(f.Kind),
			Status:  messages.CheckWarning,
			Message: f.String(),
			Fix:     f.Fix,
		}
		switch {
		case f.Risk:
			row.Status = messages.CheckFailed
			row.Waiver = strings.Join(f.Waivers(), " ")
		case !failed && f.onlyInforms():
			row.Status = messages.CheckOK
		}
		rows = append(rows, row)
	}
	return rows, failed
}

// onlyInforms reports whether f is a note that names no problem.
func (f Finding) onlyInforms() bool {
	return f.Kind.has(informs) || f.Passed
}

// Results returns the rows of [Results] for a mirror that exists. One of them has failed if and only if the mirror is
// AtRisk.
func (v View) Results() []messages.Finding {
	level, reason := v.Summary.Level()
	if v.Report == nil {
		return Results([]Finding{{Risk: true, Text: reason}}, checksExceptRecords())
	}
	findings := slices.Clone(v.Report.Findings)
	if v.Report.Source == SourceOneWay {
		findings = append(findings, Finding{Text: NoWayBack})
	}
	notRun := v.Report.Pending
	if _, lost := FindOutage(findings); lost {
		notRun = checksExceptRecords()
	}
	offsets, late := v.Report.offsetsProblem()
	if level == FailedOver {
		text := "the topics have failed over, so nothing is copied; to test them before mirroring them again, " +
			"name them with --topics"
		if _, moved := Find(findings, KindTargetMoved); moved {
			text = "nothing is being copied"
		}
		return Results(append(findings, Finding{Text: text}), nil)
	}
	if offsets != "" && v.Summary.FailedOver < v.Summary.Partitions {
		findings = append(findings, Finding{Kind: KindOffsetsAge, Risk: late, Text: offsets})
	}
	explained := reason == offsets || reason == v.Report.pendingReason() || v.Summary.lead != nil
	if !explained {
		findings = append(findings, Finding{Risk: level == AtRisk, Text: reason})
	}
	return Results(findings, notRun)
}
