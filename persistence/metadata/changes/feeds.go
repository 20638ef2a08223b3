package changes

import (
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Spared means that a removed feed has left the log of a former source as it was, even if it had saved its tail.
// Without a partition, the change applies to the whole topic.
const Spared messages.AuditKind = "not-truncated"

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
		isFormerSource := len(t.CopiedEnds) > 0
		if isFormerSource && !isCompared(before, t) && isCompared(now, t) {
			out = append(out, change{Kind: messages.AuditCompared, Topic: t.Name, From: now.ClusterID})
		}
		if isFormerSource && before.Phase != now.Phase && now.Phase == messages.TargetRemoved {
			out = append(out, ofSpared(now, t)...)
		}
	}
	return out
}

func ofSpared(removed *metadata.Target, t messages.AdoptedTopic) (out []change) {
	if removed.Named(t.Name).TargetID != t.TargetID { // its lineages have been discarded
		return nil
	}
	whole := change{Kind: Spared, Topic: t.Name, OfReturn: removed.Return != nil}
	for n := range t.Partitions {
		if !removed.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}].Touched() {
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
