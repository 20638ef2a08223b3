package cost

// A target's tail is reported when it has been saved. A feed that is aborted then leaves it in place.

import "kagami/messages"

// BeginSaving notes that the incident adopts or replaces a topic. Its cost is inexact until [Account.EndSaving].
func (a *Account) BeginSaving(topic string) {
	if a.saving == nil {
		a.saving = map[string]bool{}
	}
	a.saving[topic] = true
}

// EndSaving notes that all removals from a topic on the target have been reported.
func (a *Account) EndSaving(topic string) { delete(a.saving, topic) }

// IsSaving reports whether the adoption or replacement of a topic has not ended.
func (a *Account) IsSaving() bool { return len(a.saving) > 0 }

// Spare notes that the incident has not truncated a partition of the target, or with -1, none of the topic's.
func (a *Account) Spare(tp messages.TopicPartition) {
	if a.spared == nil {
		a.spared = map[messages.TopicPartition]bool{}
	}
	a.spared[tp] = true
}

// IsSpared reports whether the records were only saved, and are not known to have left their cluster.
func (r *Removal) IsSpared() bool {
	topic := messages.TopicPartition{Topic: r.Topic, Partition: -1}
	if r.Namesake {
		return r.account.spared[topic] && r.account.saving[r.Topic]
	}
	return r.Cluster != "" && (r.account.spared[topic] || r.account.spared[r.TopicPartition()])
}

// IsSpared reports whether the latest removal with an ID is [Removal.IsSpared].
func (l *Ledger) IsSpared(id string) bool { return l.removals[id] != nil && l.removals[id].IsSpared() }
