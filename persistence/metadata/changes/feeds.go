package changes

import (
	"maps"
	"slices"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// These changes say what has become of the records that a target had before it was fed.
const (
	// SavingBegun means that a feed begins to adopt or replace a topic, and so may save and remove records of it.
	SavingBegun messages.AuditKind = "saving-begun"
	// SavingEnded means that it has reported all of those. An aborted replacement has none, because nothing stores
	// whether it had deleted the topic.
	SavingEnded messages.AuditKind = "saving-ended"
	// Spared means that a feed has given up a log without truncating it, even if it had saved its tail. Without a
	// partition, the change applies to the whole topic.
	Spared messages.AuditKind = "not-truncated"
	// Purged means that a former source had deleted records beyond the end of the copy before it was compared.
	Purged messages.AuditKind = "purged-before-comparison"
	// Shortened means that a former source had lost records that the copy has, and so perhaps later ones too.
	Shortened messages.AuditKind = "shortened-before-comparison"
)

// ofFeed returns what the feed of a standing target or a return has found out. Either state may be nil.
func ofFeed(before, now *metadata.Target) (out []change) {
	if now == nil || now == before {
		return nil
	}
	before = earlier(before, now)
	if now.DownSince != before.DownSince {
		kind := messages.AuditTargetLost
		since := now.DownSince
		if since == 0 {
			kind = messages.AuditTargetRegained
			since = before.DownSince
		}
		outage := messages.SourceOutage{Since: since}
		detail := clusterOf(now) + ", " + downSince(outage)
		out = append(out, change{Kind: kind, Detail: detail})
	}
	for _, t := range now.Adopted {
		out = append(out, ofAdoption(before, now, t)...)
	}
	for _, name := range slices.Sorted(maps.Keys(now.Replaced)) {
		switch {
		case now.Replaced[name] != before.Replaced[name]:
			out = append(out, change{Kind: SavingBegun, Topic: name})
		case !isReplaced(before, name) && isReplaced(now, name):
			out = append(out, change{Kind: SavingEnded, Topic: name})
		case !isReplaced(now, name) && before.Runs() && !now.Runs():
			out = append(out, change{Kind: Spared, Topic: name})
		}
	}
	return out
}

// isReplaced reports whether the feed has created a topic in the place of the target's own.
func isReplaced(target *metadata.Target, name string) bool {
	id := target.Named(name).TargetID
	return !id.IsZero() && id != target.Replaced[name]
}

func ofAdoption(before, now *metadata.Target, t messages.AdoptedTopic) (out []change) {
	isFormerSource := len(t.CopiedEnds) > 0
	if isFormerSource && !isCompared(before, t) && isCompared(now, t) {
		out = append(ofUncountable(now, t), change{Kind: messages.AuditCompared, Topic: t.Name, From: now.ClusterID})
	}
	wasSaving := maySave(before, t.Name)
	isSaving := maySave(now, t.Name)
	// An aborted return also finds out which of the compared logs are unchanged.
	abortsReturn := now.Return != nil && before.Phase != now.Phase && now.Phase == messages.TargetRemoved
	switch {
	case isSaving && !wasSaving:
		out = append(out, change{Kind: SavingBegun, Topic: t.Name})
	case wasSaving && !isSaving:
		out = append(out, ofSpared(now, t)...)
		out = append(out, change{Kind: SavingEnded, Topic: t.Name})
	case abortsReturn:
		out = append(out, ofSpared(now, t)...)
	}
	return out
}

// maySave is like [metadata.Target.IsAdopting], but lasts until the removal of the target has ended.
func maySave(target *metadata.Target, name string) bool {
	stored := target.Named(name)
	adopted := target.Adoption(name, stored.TargetID)
	isFed := target.Runs() && stored.Stage == messages.TargetFed && !stored.Taken
	return adopted != nil && isFed && !isCompared(target, *adopted)
}

func ofUncountable(target *metadata.Target, t messages.AdoptedTopic) (out []change) {
	for n, copied := range t.CopiedEnds {
		p := target.Partition(messages.TopicPartition{Topic: t.Name, Partition: int32(n)})
		if p.TargetStart > copied.Offset {
			out = append(out, change{Kind: Purged, Topic: t.Name, Partition: &p.Partition, LogStart: p.TargetStart})
		}
		// Compaction also removes the last batches that both logs had.
		if p.TargetEnd < copied.Offset || (p.DivergedAt < copied.Offset && !t.Compacted) {
			out = append(out, change{Kind: Shortened, Topic: t.Name, Partition: &p.Partition})
		}
	}
	return out
}

func ofSpared(target *metadata.Target, t messages.AdoptedTopic) (out []change) {
	if target.Named(t.Name).TargetID != t.TargetID { // its lineages have been discarded
		return nil
	}
	whole := change{Kind: Spared, Topic: t.Name}
	for n := range t.Partitions {
		if !target.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}].Touched() {
			one := whole
			one.Partition = new(n)
			out = append(out, one)
		}
	}
	if len(out) == int(t.Partitions) {
		return []change{whole}
	}
	return out
}

// isCompared reports whether all adopted partitions have a lineage, which is stored only after their tail is saved.
func isCompared(target *metadata.Target, t messages.AdoptedTopic) bool {
	for n := range t.Partitions {
		if len(target.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}].Lineage) == 0 {
			return false
		}
	}
	return true
}
