package history

import (
	"fmt"
	"slices"
	"strings"

	"kagami/admin/history/cost"
	"kagami/internal/plural"
	"kagami/messages"
)

// removalsNamedMax is how many similar removals get a line each, with their offsets and their entry.
const removalsNamedMax = 3

// describeCost adds the incident's cost, and the lines about what it has lost and removed.
func (f *folding) describeCost(in *Incident) {
	in.Cost = f.account.Total()
	if in.Cost == nil && (f.hasDone(messages.ActionUndo) || f.hasSwitchedBack()) {
		in.Cost = &cost.Cost{Exact: true}
	}
	doubt := f.doubtAboutCost()
	if in.Cost != nil && doubt != "" {
		in.Cost.Exact = false
	}
	isLossless := f.lossless > 0 && f.lossless == f.stopped
	if f.desired == messages.DesiredStopped && !isLossless {
		in.Loss = &f.loss
	}
	for i, line := range WithReclaimed(f.reclaimed, f.describeLoss()) {
		if i == 0 {
			line = "lost: " + line
		}
		in.Details = append(in.Details, Detail{Text: line})
	}
	var removed []messages.RemovedRecords
	var saved int64
	spared := subjects{}
	fate := "not removed"
	for _, r := range f.account.Removals() {
		if r.IsSpared() {
			if r.Namesake {
				fate = "not known to be removed"
			}
			saved += r.Lost()
			spared[r.TopicPartition()] = struct{}{}
			continue
		}
		shown := r.RemovedRecords
		shown.Records = r.Lost()
		removed = append(removed, shown)
	}
	in.Details = append(in.Details, describeRemovals(append(removed, f.fates...))...)
	if len(spared) > 0 {
		text := plural.Count(saved, "record") + " saved to the quarantine, but " + fate + ", because of an abort"
		in.Details = append(in.Details, Detail{spared.String(), text})
	}
	if in.Cost != nil && in.Cost.Repeated > 0 {
		text := fmt.Sprintf("the cost of an earlier incident includes %d of the removed records", in.Cost.Repeated)
		in.Details = append(in.Details, Detail{Text: text})
	}
	if in.Cost != nil && doubt != "" {
		in.Details = append(in.Details, Detail{Text: "the count is not exact, because " + doubt})
	}
}

// doubtAboutCost says why the incident's removals may be incomplete, or returns "".
func (f *folding) doubtAboutCost() string {
	switch {
	case f.lacksChanges:
		return "some changes were not recorded"
	case f.account.IsSaving():
		return "the adoption or replacement of topics on the target has not finished"
	case f.account.LacksCounts(), f.reclaimed > 0:
		return "records may have gone that no replica has counted"
	case f.desired == messages.DesiredActive && f.goalsLeft > 0:
		return "some partitions have not started"
	}
	return ""
}

func (f *folding) hasDone(action messages.AuditAction) bool {
	return f.Command != nil && f.goalsLeft == 0 && slices.Contains(f.Requests, action)
}

// hasSwitchedBack reports whether the incident has finished a return, which verifies the copy behind a write fence.
func (f *folding) hasSwitchedBack() bool {
	return f.stopped == 0 && f.hasDone(messages.ActionSwitchover) && f.Destination != nil
}

// describeLoss returns nothing unless the incident has moved topics.
func (f *folding) describeLoss() []string {
	verdicts := f.account.Verdicts()
	loss := f.account.Loss()
	loss.Exact = loss.Exact && !f.lacksChanges
	unknown := verdicts[cost.Open] + verdicts[cost.Restarted]
	known := verdicts[cost.Compared] + verdicts[cost.Lossless] + verdicts[cost.Undone]
	amount := countRecords(loss.Records, !loss.Exact)
	if loss.Exact && loss.Records == 0 {
		amount = "nothing"
	}
	switch {
	case known > 0 && unknown > 0:
		return []string{fmt.Sprintf("%s known so far; the former source has not been compared for %d of %d topics",
			plural.Count(loss.Records, "record"), unknown, known+unknown)}
	case verdicts[cost.Compared] > 0:
		return []string{amount + ", according to the comparison with the former source"}
	case verdicts[cost.Undone] > 0:
		return []string{amount + ", because the failover was undone"}
	case known > 0, f.hasSwitchedBack():
		return []string{amount}
	case unknown > 0 && f.stopped == 0: // a promotion
		return []string{"unknown until the former source has been compared"}
	case f.desired != messages.DesiredStopped:
		return nil
	case unknown == 0 && f.Command != nil:
		return []string{"see the promotion, which had moved the topics already"}
	}
	bound := f.loss
	bound.RolledBack = 0 // it leads the first line instead
	lines := bound.Describe(max(f.requested, len(f.states)))
	if f.loss.RolledBack > 0 {
		lines[0] = plural.Count(f.loss.RolledBack, "record") + " rolled back; otherwise " + lines[0]
	}
	if n := verdicts[cost.Restarted]; n > 0 {
		lines = append(lines, "a later start has mirrored "+plural.Count(n, "topic")+
			" again, so whatever the source still had of those records is not lost")
	}
	return lines
}

// costSummary returns the part of the heading that has the cost, or "".
func (f *folding) costSummary() string {
	removed := f.account.Removed()
	loss := f.account.Loss()
	switch {
	case !loss.Exact && f.loss.RolledBack > 0:
		return plural.Count(f.loss.RolledBack, "record") + " rolled back"
	case removed.Records > 0:
		return countRecords(removed.Records, !removed.Exact || f.doubtAboutCost() != "") + " removed"
	case loss.Exact && loss.Records > 0:
		return countRecords(loss.Records, f.lacksChanges) + " lost"
	}
	return ""
}

func countRecords(n int64, atLeast bool) string {
	if atLeast {
		return "at least " + plural.Count(n, "record")
	}
	return plural.Count(n, "record")
}

// describeRemovals returns a line for each removal, or one for many that are alike.
func describeRemovals(all []messages.RemovedRecords) (lines []Detail) {
	var kinds []messages.RemovedRecords
	groups := map[messages.RemovedRecords][]messages.RemovedRecords{}
	for _, r := range all {
		kind := messages.RemovedRecords{Reason: r.Reason, Cluster: r.Cluster, Quarantined: r.Quarantined, Fate: r.Fate}
		if groups[kind] == nil {
			kinds = append(kinds, kind)
		}
		groups[kind] = append(groups[kind], r)
	}
	for _, kind := range kinds {
		if len(groups[kind]) > removalsNamedMax {
			lines = append(lines, describeGroup(groups[kind]))
			continue
		}
		for _, r := range groups[kind] {
			lines = append(lines, describeGroup([]messages.RemovedRecords{r}))
		}
	}
	return lines
}

// describeGroup describes removals that differ only in their partitions and offsets.
func describeGroup(group []messages.RemovedRecords) Detail {
	first := group[0]
	about := subjects{}
	var records int64
	var atLeast bool
	for _, r := range group {
		about[r.TopicPartition()] = struct{}{}
		records += r.Records
		atLeast = atLeast || r.AtLeast
	}
	facts := []string{string(first.Reason)}
	entries := plural.Count(len(group), "quarantine entry")
	if len(group) == 1 {
		facts = append(facts, fmt.Sprintf("offsets %d-%d", first.StartOffset, first.EndOffset-1))
		entries = "quarantine entry " + first.ID
	}
	what := countRecords(records, atLeast)
	if first.Fate != "" {
		if records > 0 {
			facts = append(facts, what)
		}
		return Detail{about.String(), fmt.Sprintf("%s %s (%s)", entries, first.Fate, strings.Join(facts, ", "))}
	}
	if records == 0 && !atLeast {
		what = "only copies, markers or uncommitted records"
	}
	if records == 0 && first.Reason.BecomesRedundant() {
		what = "a copy that is mirrored again"
	}
	cluster := "this cluster"
	if first.Cluster != "" {
		cluster = "cluster " + first.Cluster
	}
	if !first.Quarantined {
		entries = "NOT quarantined"
	}
	text := fmt.Sprintf("removed from %s: %s (%s, %s)", cluster, what, strings.Join(facts, ", "), entries)
	return Detail{about.String(), text}
}
