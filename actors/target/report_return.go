package target

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// addCopies adds what only the feed of the return t knows to a report.
func addCopies(report *messages.TargetReport, status feed.ReturnStatus, seen observations, t *metadata.Target) {
	report.Ready = status.Ready
	report.Verified = status.Verified
	if seen.doubt != "" && t.Feeds() && t.Step() == messages.ReturnCopying {
		report.Ready = false
		report.Problem = cmp.Or(report.Problem, seen.doubt)
	}

	for i := range report.Partitions {
		row := &report.Partitions[i]
		c, known := status.Copies[messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}]
		if !known {
			row.Copied = messages.NoOffset
			continue
		}
		row.Copied = c.Copied
		row.Failed = status.Failed && c.Failure != nil
		if problem := cmp.Or(c.Failure, c.Problem); problem != nil {
			row.Problem = kraft.Explain(problem)
		}
	}
}

// addStoredPartitions completes the report of the return t, even if no feed has contributed to it.
func addStoredPartitions(report *messages.TargetReport, image *metadata.Image, t *metadata.Target) {
	state := feed.PartitionWaiting
	if t.Return.Left {
		state = feed.PartitionLeft
	}
	if len(report.Partitions) == 0 {
		partitions := slices.AppendSeq(partitionsOf(image.TopicsOf(t)), maps.Keys(t.Partitions))
		slices.SortFunc(partitions, messages.TopicPartition.Compare)
		for _, tp := range slices.Compact(partitions) {
			report.Partitions = append(report.Partitions, messages.TargetProgress{
				Topic:     tp.Topic,
				Partition: tp.Partition,
				State:     string(state),
				LocalEnd:  messages.NoOffset,
				Copied:    messages.NoOffset,
				Limit:     messages.NoOffset,
			})
		}
	}

	for i, row := range report.Partitions {
		report.Partitions[i].Stored = t.Partition(messages.TopicPartition{Topic: row.Topic, Partition: row.Partition})
	}
}

// addReturn adds a mirror's return to a report, with what would stall its switchover or harm the applications.
func (ts *Targets) addReturn(r *protection.Report, image *metadata.Image, mirror string, now time.Time) {
	r.Return = ts.describeReturn(image, mirror, now)
	r.Findings = append(r.Findings, findLeftByAbort(image, mirror)...)
	r.Findings = append(r.Findings, findReclaimedFromReturn(image, mirror)...)
	if r.Return == nil {
		return
	}

	t := image.Return(mirror)
	r.Findings = append(r.Findings, findLateTopics(image, t)...)
	if h := ts.heardOf(t, now); t.Feeds() && h.err == nil {
		for _, f := range h.Findings {
			f.Topics = slices.Clone(f.Topics)
			f.Groups = slices.Sorted(slices.Values(f.Groups))
			f.For = slices.Clone(r.Return.Topics)
			r.Findings = append(r.Findings, f)
		}
	}
}

// describeReturn returns [protection.Report].Return.
func (ts *Targets) describeReturn(image *metadata.Image, mirror string, now time.Time) *protection.Return {
	t := image.Return(mirror)
	if t == nil {
		return nil
	}

	r := &protection.Return{
		Address:   t.Address,
		ClusterID: t.ClusterID,
		Phase:     t.Phase,
		Step:      t.Step(),
		ToSource:  t.IsSource(image.Mirror(mirror)),
	}
	for _, local := range image.TopicsOf(t) {
		if t.Runs() || t.HasReturned(local) {
			r.Topics = append(r.Topics, local.Name)
		}
	}

	switch h := ts.heardOf(t, now); {
	case len(r.Topics) == 0:
		return nil
	case !t.Runs():
	case h.err == nil:
		r.Problem = h.Problem
		r.Ready = h.Return.Ready && t.Feeds()
		r.Failed = h.Return.Failed
	case now.Sub(h.at) >= feed.StalledAfter:
		r.Problem = h.err.Error()
	}
	return r
}

// findLateTopics reports the topics that clients have created here since the plan of the return t.
// Their applications would move to a cluster that lacks them.
func findLateTopics(image *metadata.Image, t *metadata.Target) []protection.Finding {
	if !t.Feeds() && !t.IsFenced() {
		return nil
	}

	late := lateTopics(image, t)
	if len(late) == 0 {
		return nil
	}

	return []protection.Finding{{
		Kind:   protection.KindLateTopics,
		Risk:   true,
		Topics: late,
		For:    guest.Names(image.TopicsOf(t)),
		Text: "created here after the return began, and so not copied to " + t.Address +
			"; see docs/how-to/return.md#topics-that-were-created-meanwhile",
	}}
}

// findLeftByAbort notes the topics of no mirror that the next return must name, because a removed one had them or
// has missed them.
func findLeftByAbort(image *metadata.Image, mirror string) []protection.Finding {
	m := image.Mirror(mirror)
	t := image.Return(mirror)
	if t == nil || t.Runs() || t.IsFenced() {
		return nil
	}

	waiting := slices.DeleteFunc(image.TopicsOf(t), func(local *metadata.Topic) bool {
		p := locate.Topic(image, mirror, local, 0)
		hadReturn := local.Stop.OldSource != nil && local.Stop.OldSource.Rewritten // since its last failover
		return !hadReturn || p.State != cycle.OnKagami || p.Has(cycle.Retired)
	})
	waivers := protection.Waivers(config.MirrorValues(m.Configs).List(config.MirrorChecksWaived))
	left := slices.DeleteFunc(lateTopics(image, t), func(name string) bool {
		isWaived := slices.Contains(waivers, string(protection.KindLateTopics)) ||
			waivers.Covers(protection.KindLateTopics, name)
		return isWaived && t.Named(name).Name == ""
	})

	if len(waiting) == 0 || len(left) == 0 {
		return nil
	}

	return []protection.Finding{{
		Kind:   protection.KindLateTopics,
		Topics: left,
		For:    guest.Names(waiting),
		Text:   needsNamingText,
	}}
}

const needsNamingText = "created on this cluster, so the next kagami reverse needs --topics"

// findReclaimedFromReturn is like findLeftByAbort for the topics that a failover has taken back after their return.
func findReclaimedFromReturn(image *metadata.Image, mirror string) []protection.Finding {
	t := image.Return(mirror)
	if t == nil || t.Runs() || !t.IsFenced() {
		return nil
	}

	isExcluded := excludedBy(image.Mirror(mirror))
	reclaimed := slices.DeleteFunc(image.TopicsOf(t), func(local *metadata.Topic) bool {
		isWritableHere := local.Mirror == "" && local.Returning == "" && !local.IsWriteFenced()
		return !isWritableHere || isExcluded(local)
	})
	if len(reclaimed) == 0 {
		return nil
	}
	return []protection.Finding{
		{Kind: protection.KindLateTopics, Topics: guest.Names(reclaimed), Text: needsNamingText},
	}
}

// lateTopics returns the writable topics of no mirror that are newer than the plan of t, or that its removal has left.
func lateTopics(image *metadata.Image, t *metadata.Target) (names []string) {
	isExcluded := excludedBy(image.Mirror(t.Mirror))
	for _, local := range image.Topics() {
		staysHere := local.Mirror == "" && local.Returning == "" && !local.IsWriteFenced()
		isNew := !messages.IsInternalTopic(local.Name) && local.CreatedAt > t.Return.PlannedAt && !isExcluded(local)
		wasAborted := !t.Runs() && !t.IsFenced() && t.Topic(local).Name != ""
		if staysHere && (isNew || wasAborted) {
			names = append(names, local.Name)
		}
	}
	return names
}
