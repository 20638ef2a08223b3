package failover

import (
	"cmp"
	"slices"
	"time"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
)

// Report describes the topics after they have become writable.
type Report struct {
	Mirror string `json:"mirror"`
	// DryRun means that nothing was changed, and the report is what [Preview] expects.
	DryRun bool          `json:"dryRun,omitempty"`
	Topics []TopicReport `json:"topics"`
	// Repeated means that an earlier command had stopped all topics already.
	Repeated bool `json:"repeated,omitempty"`
	// Unchanged lists the topics if all were writable at the destination already, and nothing was left to finish.
	// Target then names that cluster, and Topics is empty.
	Unchanged []string `json:"unchanged,omitempty"`
	// Return is set if the topics have moved from this cluster to Apache Kafka.
	Return *ReturnReport `json:"return,omitempty"`
	// Rewind is the plan of a rewind, and nil for any other operation.
	Rewind *messages.RewindPlan `json:"rewind,omitempty"`
	// Warnings names the groups and topics whose applications may skip work, or repeat it although they are
	// exactly-once.
	Warnings []protection.Finding `json:"warnings,omitempty"`
	// Notes has what may keep applications from working on the cluster where they start, besides Denials.
	Notes []protection.Finding `json:"notes,omitempty"`
	// NotCopied describes the selected source topics and partitions that this cluster lacks altogether,
	// the records that a start position has left out, and the topics with damaged logs.
	NotCopied []protection.Finding `json:"notCopied,omitempty"`
	// OtherMirrors describes the selected topics that were left alone, because they belong to another mirror
	// of the same source.
	OtherMirrors []protection.Finding `json:"otherMirrors,omitempty"`
	// Consistent lists the topics that were rolled back to their consistent point. Inconsistent lists those that
	// were part of transactions and were not, or not in all partitions, although Options.Latest was not set.
	Consistent   []string `json:"consistent,omitempty"`
	Inconsistent []string `json:"inconsistent,omitempty"`
	// Transactional means that the mirror has seen transactions in one of the topics, whatever point was chosen.
	Transactional bool `json:"transactional,omitempty"`
	// WithoutJump lists the topics in which a failover has left a partition without an offset jump, so that
	// new records can get offsets that the source has used. It is empty after a switchover.
	WithoutJump []string `json:"withoutOffsetJump,omitempty"`
	// GroupsUnmoved lists the topics in which a failover could not move all caught-up groups past its markers, because
	// a group coordinator did not respond. Those groups lose no record.
	GroupsUnmoved []string `json:"groupsUnmoved,omitempty"`
	// CheckpointsSafeBefore is a time before which a job's checkpoint, such as Flink's, refers only to output that the
	// topics have. It is zero if that is unknown, and after a switchover. It leaves out the deleted topics, unless
	// there are no others.
	CheckpointsSafeBefore time.Time `json:"checkpointsSafeBefore,omitzero"`
	// Denials lists the copied ACLs that keep producers from writing to the topics.
	Denials []Denial `json:"denials,omitempty"`
	// Target has the bootstrap servers of the cluster on which the topics are writable. It is empty for this cluster.
	Target string `json:"target,omitempty"`
	// Here lists the topics that are writable on this cluster although Target is set.
	Here []string `json:"writableHere,omitempty"`
	// Promoted lists the selected topics that were unlocked on the target without this cluster. The other fields leave
	// them out, because this cluster's copy says nothing about them.
	Promoted []string `json:"promoted,omitempty"`
	// ReverseMirror names the mirror that now copies the topics back to the old source, if any.
	ReverseMirror string `json:"reverseMirror,omitempty"`
	// SourceFenced means that the old source cluster now rejects writes to the topics.
	SourceFenced bool `json:"sourceFenced"`
}

// ReturnReport is the part of a [Report] that only the switchover of a return has.
type ReturnReport struct {
	// PausedMillis is an upper bound on how long both clusters rejected writes. It is nil unless the call has observed
	// the whole pause.
	PausedMillis *int64 `json:"writesPausedMs,omitempty"`
	// Notes says what the operator should check, such as groups that may skip work.
	Notes []string `json:"notes,omitempty"`
}

// TopicReport describes one topic that has become writable.
type TopicReport struct {
	Name       string `json:"topic"`
	Partitions int    `json:"partitions"`
	// DeletedAt is when the source deleted the topic, or zero. The loss of such a topic dates from then, so no total
	// includes it.
	DeletedAt time.Time `json:"deletedAt,omitzero"`
	// Missing is the number of offsets that the source is known to have and that were never copied. It is -1
	// if nothing bounds the loss, for example because the source never reported some partition, or can still commit a
	// transaction.
	Missing int64 `json:"missing"`
	// Final is true if Missing was measured on the source after mirroring stopped. Otherwise Missing is the last known
	// lag, and the copy may also lack what the source committed after MissingAfter, which is zero if unknown.
	Final        bool      `json:"final"`
	MissingAfter time.Time `json:"missingAfter,omitzero"`
	// RPOMillis is the time since which writes would be lost at most. Only a dry run sets it, if the mirror is healthy.
	RPOMillis *int64 `json:"rpoMs,omitempty"`
	// RolledBack counts the copied and committed records that the rollback to the consistent point has made unreadable.
	// The quarantine has them. It is -1 if unknown.
	RolledBack int64 `json:"rolledBack"`
	// OffsetsAgeMillis is how long before the stop the topic's group offsets were last copied. It
	// is -1 if that is unknown or an earlier command stopped the topic.
	OffsetsAgeMillis int64 `json:"groupOffsetsAgeMs"`
	// Jumps has the offset jump of each partition that has one. Those of a dry run are estimates.
	Jumps map[int32]messages.OffsetJump `json:"offsetJumps,omitempty"`
}

// SplitTopics returns the rows of the topics that the source had until the move, and of those that it had deleted.
func (r *Report) SplitTopics() (live, deleted []TopicReport) {
	for _, t := range r.Topics {
		if t.DeletedAt.IsZero() {
			live = append(live, t)
		} else {
			deleted = append(deleted, t)
		}
	}
	return live, deleted
}

// newReport summarizes the STOPPED partitions of m and the response to the stop request.
func newReport(m client.MirrorStatus, results client.TopicResults) *Report {
	offsetsAge := map[string]time.Duration{}
	for _, r := range results {
		if r.Offsets != nil && r.Offsets.Age >= 0 {
			offsetsAge[r.Topic] = r.Offsets.Age
		}
	}
	r := &Report{Mirror: m.Name}
	damage := protection.Finding{Kind: protection.KindDamaged, Risk: true, Text: protection.DamagedLog}
	replaced := protection.ReplacedLog.Finding()
	for _, p := range m.Details {
		if p.Protection.Replacement == protection.ReplacedLog && !replaced.Names(p.Topic) {
			replaced.Topics = append(replaced.Topics, p.Topic)
		}
		if p.Protection.Damaged && !damage.Names(p.Topic) {
			damage.Topics = append(damage.Topics, p.Topic)
		}
		if p.Stop != nil && p.Stop.GroupsUnmoved {
			r.GroupsUnmoved = append(r.GroupsUnmoved, p.Topic)
		}
		if len(r.Topics) == 0 || r.Topics[len(r.Topics)-1].Name != p.Topic {
			t := TopicReport{Name: p.Topic, DeletedAt: p.DeletedAt(), OffsetsAgeMillis: -1}
			if age, ok := offsetsAge[p.Topic]; ok {
				t.OffsetsAgeMillis = age.Milliseconds()
			}
			r.Topics = append(r.Topics, t)
		}
		t := &r.Topics[len(r.Topics)-1]
		t.addPartition(p)
	}
	r.GroupsUnmoved = slices.Compact(r.GroupsUnmoved)
	for _, f := range []protection.Finding{damage, replaced} {
		if len(f.Topics) > 0 {
			r.NotCopied = append(r.NotCopied, f)
		}
	}
	return r
}

func (t *TopicReport) addPartition(p client.DescribedPartition) {
	t.Partitions++
	if p.Stop == nil || p.Stop.RolledBack < 0 || t.RolledBack < 0 {
		t.RolledBack = -1
	} else {
		t.RolledBack += p.Stop.RolledBack
	}
	lossIsUnknown := p.Stop == nil || p.Stop.Lag < 0 || p.Protection.Damaged
	if lossIsUnknown || t.Missing < 0 {
		t.Missing = -1
		t.MissingAfter = time.Time{}
		return
	}
	t.Missing += p.Stop.Lag
	if at := time.UnixMilli(p.Stop.CompleteAt).UTC(); t.Partitions == 1 || at.Before(t.MissingAfter) {
		t.MissingAfter = at
	}
}

// newPreview returns the report that a failover would give if nothing changed in the meantime. stopped has the
// rows of the topics that it would move although they are not being mirrored.
func newPreview(m client.MirrorStatus, stopped []TopicReport, latest bool) *Report {
	r := &Report{Mirror: m.Name, DryRun: true}
	rollsBack := m.RollsBack()
	copiedAt := map[string]int64{}
	unbounded := map[string]bool{}
	for _, p := range m.Details {
		copiedAt[p.Topic] = protection.Earliest(copiedAt[p.Topic], p.Protection.CompleteAt)
	}
	for _, t := range m.Topics {
		if t.Status == protection.FailedOver {
			continue
		}
		expected := TopicReport{
			Name:             t.Name,
			Partitions:       t.Partitions,
			Missing:          t.LastKnownLag,
			MissingAfter:     t.MissingAfter,
			OffsetsAgeMillis: m.OffsetsAgeMillis,
			DeletedAt:        t.DeletedAt,
		}
		if !t.DeletedAt.IsZero() {
			expected.OffsetsAgeMillis = -1
		}
		if !latest {
			expected.RolledBack = rollsBack[t.Name]
		} else if !t.MissingAfter.IsZero() {
			expected.MissingAfter = time.UnixMilli(copiedAt[t.Name]).UTC()
		}
		if m.IsHealthy() && t.IsHealthy() {
			expected.RPOMillis = &t.RPOMillis
		}
		r.Topics = append(r.Topics, expected)
		unbounded[t.Name] = t.RPOMillis < 0
	}
	r.addTopics(stopped)
	r.addJumps(m)
	r.addUnknowns(m, unbounded)
	r.addWarnings(m)
	if latest {
		return r
	}
	inexact := map[string]bool{}
	for _, f := range m.Findings {
		if f.Kind == protection.KindNoPoint {
			r.Inconsistent = append(r.Inconsistent, f.Topics...)
		}
		for _, name := range f.For {
			inexact[name] = inexact[name] || f.Kind == protection.KindInexact
		}
	}
	for _, p := range m.Points {
		if inexact[p.Topics[0]] {
			r.Inconsistent = append(r.Inconsistent, p.Topics...)
		} else {
			r.Consistent = append(r.Consistent, p.Topics...)
		}
	}
	slices.Sort(r.Consistent)
	slices.Sort(r.Inconsistent)
	return r
}

// addTopics adds rows, and keeps them sorted by name.
func (r *Report) addTopics(rows []TopicReport) {
	r.Topics = append(r.Topics, rows...)
	slices.SortFunc(r.Topics, func(a, b TopicReport) int { return cmp.Compare(a.Name, b.Name) })
}

// addJumps adds the offset jumps of the report's topics.
func (r *Report) addJumps(m client.MirrorStatus) {
	jumps := map[string]map[int32]messages.OffsetJump{}
	for _, p := range m.Details {
		if p.Jump.Size() <= 0 {
			continue
		}
		if jumps[p.Topic] == nil {
			jumps[p.Topic] = map[int32]messages.OffsetJump{}
		}
		jumps[p.Topic][p.Partition] = p.Jump
	}
	for i := range r.Topics {
		t := &r.Topics[i]
		t.Jumps = jumps[t.Name]
		if len(t.Jumps) == 0 {
			r.WithoutJump = append(r.WithoutJump, t.Name)
		}
	}
}

// addWarnings adds the findings of a status that affect the work of applications or need a step after the stop, unless
// the report has them.
func (r *Report) addWarnings(m client.MirrorStatus) {
	for _, f := range m.Findings {
		if f.Kind == protection.KindTargetMembers && (!r.DryRun || r.Target == "") {
			continue // it matters only for a handover, which then reports what it has found itself
		}
		if f.Kind == protection.KindTargetSkipped { // it includes the groups of earlier handovers
			r.Warnings = slices.DeleteFunc(r.Warnings, func(known protection.Finding) bool {
				return known.Kind == f.Kind
			})
		}
		if f.Kind == protection.KindRecopying && !r.DryRun {
			f.Text = "the earlier records were restored from the quarantine, and applications may repeat the work " +
				"that they have done since"
		}
		warns := f.Kind.AffectsWork() || f.Kind == protection.KindConfigsPending
		if f.Kind == protection.KindRecordsMissing { // its repair needs a running mirror
			warns = true
			f.Text = cmp.Or(f.Problem, f.Text)
			f.Problem = ""
			f.Fix = ""
		}
		isSame := func(known protection.Finding) bool {
			return known.String() == f.String()
		}
		if warns && !slices.ContainsFunc(r.Warnings, isSame) {
			r.Warnings = append(r.Warnings, f)
		}
	}
}

// addNotes sets r.Notes from the statuses before and after the stop. It needs r.Denials.
func (r *Report) addNotes(before, after client.MirrorStatus) {
	r.Transactional = len(r.Consistent)+len(r.Inconsistent) > 0 ||
		slices.ContainsFunc(
			before.Details,
			func(p client.DescribedPartition) bool { return p.Protection.Transactional },
		)
	if f, found := protection.Find(slices.Concat(after.Findings, before.Findings), protection.KindAutoCreate); found {
		r.Notes = append(r.Notes, f)
	}
	for _, f := range after.Findings {
		if f.Kind == protection.KindTargetUnlocked || f.Kind == protection.KindUsersLockedOut {
			r.Notes = append(r.Notes, f)
		}
	}
	for _, f := range before.Findings {
		if f.Kind == protection.KindTargetReplicas && r.Target != "" {
			r.Notes = append(r.Notes, f)
		}
		isLockout := f.Kind == protection.KindACLDenied && (len(f.Topics) == 0 || len(r.Denials) == 0)
		if isLockout || (f.Kind == protection.KindACLStandbyDenies && f.Risk) {
			r.Notes = append(r.Notes, f)
		}
	}
}

// findUnbounded returns the topics whose loss a failover has not bounded. It relies on what the stop has stored, and
// not on the window before the stop, which is also unknown while a leader or a coordinator is being replaced. rewind
// may be nil.
func findUnbounded(before, stopped client.MirrorStatus, rewind *messages.RewindPlan) map[string]bool {
	unbounded := map[string]bool{}
	rewound := rewoundTopics(rewind)
	for _, p := range stopped.Details {
		if p.Stop != nil && p.Stop.NeverComplete {
			unbounded[p.Topic] = true
		}
	}
	for _, t := range before.Topics {
		isNotCopied := func(f protection.Finding) bool {
			return f.Kind.NotCopied() && (f.Names(t.Name) || slices.Contains(f.For, t.Name))
		}
		// What is not being copied now says nothing about an earlier restore point.
		if _, ok := rewound[t.Name]; !ok && t.Status != protection.FailedOver &&
			slices.ContainsFunc(before.Findings, isNotCopied) {
			unbounded[t.Name] = true
		}
	}
	return unbounded
}

// addUnknowns marks the losses of the unbounded topics. It adds what the status before the stop found not to be copied,
// and what follows for checkpoints.
func (r *Report) addUnknowns(before client.MirrorStatus, unbounded map[string]bool) {
	for i := range r.Topics {
		if t := &r.Topics[i]; unbounded[t.Name] {
			t.Missing = cmp.Or(t.Missing, -1)
			t.MissingAfter = time.Time{}
		}
	}
	for _, f := range before.Findings {
		if f.Kind == protection.KindReplaced && !r.DryRun { // the stopped partitions have reported the outcome
			continue
		}
		if (f.Kind.NotCopied() && f.Kind != protection.KindStopped) || f.Kind == protection.KindLeftOut {
			r.NotCopied = append(r.NotCopied, f)
		}
	}
	r.OtherMirrors = ofOtherMirrors(before)
	r.CheckpointsSafeBefore = r.safeCheckpointTime()
}

// safeCheckpointTime has the margin that the cluster needs to confirm a checkpoint's commits without a consistent
// point.
func (r *Report) safeCheckpointTime() time.Time {
	topics, _ := r.SplitTopics()
	if len(topics) == 0 {
		topics = r.Topics
	}
	if len(topics) == 0 {
		return time.Time{}
	}
	earliest := slices.MinFunc(topics, func(a, b TopicReport) int {
		return a.MissingAfter.Compare(b.MissingAfter)
	}).MissingAfter
	if earliest.UnixMilli() <= 0 {
		return time.Time{}
	}
	return earliest.Add(-messages.ClockSkewMillisMax * time.Millisecond)
}

// ofOtherMirrors returns the findings about the selected topics that belong to another mirror of the same source.
func ofOtherMirrors(m client.MirrorStatus) []protection.Finding {
	return slices.DeleteFunc(slices.Clone(m.Findings), func(f protection.Finding) bool {
		return f.Kind != protection.KindOtherMirror
	})
}

// addPoints notes which topics have reached the consistent point.
func (r *Report) addPoints(after client.MirrorStatus) {
	reached := map[string]bool{}
	missed := map[string]bool{}
	for _, p := range after.Details {
		if p.Stop != nil {
			reached[p.Topic] = reached[p.Topic] || p.Stop.Consistent
			missed[p.Topic] = missed[p.Topic] || p.Stop.Inconsistent
		}
	}
	for _, t := range r.Topics {
		switch {
		case missed[t.Name]:
			r.Inconsistent = append(r.Inconsistent, t.Name)
		case reached[t.Name]:
			r.Consistent = append(r.Consistent, t.Name)
		}
	}
}

// excuseDeleted removes the deleted topics from r.Inconsistent. They have no point, because no transaction uses them.
func (r *Report) excuseDeleted() {
	_, deleted := r.SplitTopics()
	r.Inconsistent = slices.DeleteFunc(r.Inconsistent, func(name string) bool {
		return slices.ContainsFunc(deleted, func(t TopicReport) bool { return t.Name == name })
	})
}
