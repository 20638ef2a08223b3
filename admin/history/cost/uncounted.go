package cost

// This file finds the costs that are inexact because records have gone without being counted.

import (
	"slices"

	"kagami/messages"
)

// deletion is the removal of a whole topic from this cluster. Each partition reports it, even an empty one.
type deletion struct {
	partitions int32
	counted    map[int32]bool
}

// AwaitCounts notes that a topic has been deleted. The accounts are inexact until all partitions have reported that.
func (l *Ledger) AwaitCounts(topic string, partitions int32, accounts ...*Account) {
	l.deletions[topic] = &deletion{partitions: partitions, counted: map[int32]bool{}}
	for _, a := range accounts {
		a.deletions = append(a.deletions, l.deletions[topic])
	}
}

func (l *Ledger) noteCounted(r messages.RemovedRecords) {
	if d := l.deletions[r.Topic]; d != nil && r.Reason.EndsTopic() {
		d.counted[r.Partition] = true
	}
}

// GiveUpRecords notes an unclean election. Only a replica that returns counts records, and it may not have had them
// all.
func (a *Account) GiveUpRecords() { a.isUncounted = true }

// LacksCounts reports whether the incident may have removed records from this cluster that no replica has counted.
func (a *Account) LacksCounts() bool {
	isIncomplete := func(d *deletion) bool { return len(d.counted) < int(d.partitions) }
	return a.isUncounted || slices.ContainsFunc(a.deletions, isIncomplete)
}

// Purged notes the log start offset of a partition on the former source. It must precede [Ledger.Compare].
func (l *Ledger) Purged(a *Account, tp messages.TopicPartition, logStart int64) {
	if m := l.moveFor(a, tp.Topic); m != nil && m.verdict == Open {
		m.partition(tp.Partition).sourceStart = logStart
	}
}

// Shortened notes that the former source has lost the end of a partition's log. It must precede [Ledger.Compare].
func (l *Ledger) Shortened(a *Account, tp messages.TopicPartition) {
	if m := l.moveFor(a, tp.Topic); m != nil && m.verdict == Open {
		m.partition(tp.Partition).isShortened = true
	}
}

// isCountable is false if a rollback was not counted, or the former source may lack records that were never copied.
func (p *partition) isCountable() bool {
	if p.isShortened {
		return false
	}
	if p.stop == nil {
		return p.sourceStart == 0 && (p.rollback == nil || !p.rollback.AtLeast)
	}
	return p.stop.RolledBack >= 0 && p.sourceStart <= max(p.stop.End, p.stop.CopiedEnd)
}
