package source

// Deleting a topic is ordinary, and must not hide real risks. This file decides which deletions are harmless. The
// decision is stored with the topic, because it rests on what was known at the time, and a failover needs it when the
// source is gone.

import (
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

const (
	// usualLagMax is how long a round may have shown records that were not copied, if a deletion is to be ordinary.
	usualLagMax = 5 * time.Second
	// massDeletionSpan is the time in which the loss of more than half of the topics counts as one event.
	massDeletionSpan = 10 * time.Minute
)

// PlanDeletions returns the changes to the stored deletions of the mirror's active topics. rounds may be nil. Only the
// mirror's coordinator may carry them out.
func (l Local) PlanDeletions(in Described, rounds *Rounds, now time.Time) (updates []messages.StartUpdate) {
	var kept []*metadata.Topic // the topics whose copies outlast a deletion
	deletions := map[string]messages.SourceDeletion{}
	var found []string
	remaining := 0
	for _, t := range l.topics() {
		if t.Desired != messages.DesiredActive || l.isEphemeral(t) {
			continue
		}
		kept = append(kept, t)
		src, requested := in.Topics[t.Name]
		mayExist := requested && (src.Err == nil || sources.IsDenied(src.Err))
		switch {
		case t.Start.Deletion.At != 0 && !mayExist:
			deletions[t.Name] = t.Start.Deletion
		case !in.isGone(t):
			remaining++
		case in.isDeleted(t.Name) && in.isCertain() && l.isFromPresentSource(t):
			found = append(found, t.Name)
		}
	}

	for _, name := range found {
		if behind, known := rounds.wasBehind(l.Image.Topic(name)); known {
			deletions[name] = messages.SourceDeletion{
				At: now.UnixMilli(), Among: remaining + len(found), Behind: behind,
			}
		}
	}
	if len(found) > 0 {
		markMassDeletion(deletions, remaining, now)
	}

	for _, t := range kept {
		if next := deletions[t.Name]; next != t.Start.Deletion {
			updates = append(updates, messages.StartUpdate{Topic: t.Name, CreatedAt: t.CreatedAt, Deletion: &next})
		}
	}
	return updates
}

// markMassDeletion marks the recent deletions if fewer than half as many topics remain as the source had before one of
// them. It compares numbers of topics and not of deletions, so that topics may come and go at any rate.
func markMassDeletion(deletions map[string]messages.SourceDeletion, remaining int, now time.Time) {
	var recent []string
	peak := 0
	for name, d := range deletions {
		if now.Sub(time.UnixMilli(d.At)) <= massDeletionSpan {
			recent = append(recent, name)
			peak = max(peak, d.Among)
		}
	}
	if 2*remaining >= peak {
		return
	}
	for _, name := range recent {
		d := deletions[name]
		d.Mass = true
		deletions[name] = d
	}
}

// wasBehind reports whether the copy of a deleted topic was further behind than usual. known is false until a round has
// missed the topic, and the leaders of all its partitions have responded. r may be nil.
func (r *Rounds) wasBehind(t *metadata.Topic) (behind, known bool) {
	if r == nil {
		return false, false
	}
	for i := range t.Partitions {
		c := r.Partitions[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}]
		if c.GoneSince.IsZero() || c.WithinLimitsUntil.IsZero() {
			return false, false
		}
		wasStuck := c.Seen.Sub(c.Round) > usualLagMax
		behind = behind || wasStuck || c.FirstCopy || c.GoneSince.After(c.WithinLimitsUntil)
	}
	return behind, true
}

// describeDeleted returns the findings about the deleted topics. Those with a stored deletion are reported even if this
// coordinator has never reached the source. recreated has the topics whose names are in use again.
func (l Local) describeDeleted(c *Checks, recreated []string) []protection.Finding {
	var ordinary, behind, mass, others []string
	for _, t := range l.topics() {
		switch d := t.Start.Deletion; {
		case !l.follows(t) || slices.Contains(recreated, t.Name):
		case d.IsOrdinary():
			ordinary = append(ordinary, t.Name)
		case d.Mass:
			mass = append(mass, t.Name)
		case d.Behind:
			behind = append(behind, t.Name)
		case !slices.Contains(c.deleted, t.Name):
		case c.deletedForCertain && l.isFromPresentSource(t):
			// The verdict follows within two rounds. If it does not, the partitions raise a risk.
			ordinary = append(ordinary, t.Name)
		default:
			others = append(others, t.Name)
		}
	}
	const advice = "; each copy is kept read-only until you retire it, or fail it over to restore it"
	return slices.Concat(
		topicFinding(protection.KindDeleted, mass,
			"deleted on the source, which has lost most of the mirror's topics at once"+advice),
		topicFinding(protection.KindDeleted, behind,
			"deleted on the source while the copy was behind, so it may lack records"+advice),
		topicFinding(protection.KindDeleted, others, "deleted on the source"+advice),
		topicNote(protection.KindDeleted, ordinary, "deleted on the source; a copy never expires, so remove it with "+
			"kagami retire --quarantine --topics TOPICS, and name topics that come and go in mirror.topics.ephemeral"),
	)
}
