package cost

// A former source's tail is reported when it has been saved. A reversal that is aborted then leaves it in place.

import (
	"maps"
	"slices"

	"kagami/messages"
)

// Spare notes that the incident has not truncated a partition of the former source, or with -1, none of the topic's.
func (a *Account) Spare(tp messages.TopicPartition) {
	if a.spared == nil {
		a.spared = map[messages.TopicPartition]bool{}
	}
	a.spared[tp] = true
}

// IsSpared reports whether the records were only saved, and have stayed on their cluster.
func (r *Removal) IsSpared() bool {
	topic := messages.TopicPartition{Topic: r.Topic, Partition: -1}
	isOfAdoption := r.Cluster != "" && !r.Namesake
	return isOfAdoption && (r.account.spared[topic] || r.account.spared[r.TopicPartition()])
}

// takeOverSpared gives an incident the tails that an earlier attempt has saved. Their entries are not reported again.
func (l *Ledger) takeOverSpared(a *Account, m *move, cluster string) {
	for _, n := range slices.Sorted(maps.Keys(m.partitions)) {
		for _, tail := range m.partitions[n].later {
			if tail.IsSpared() && tail.Cluster == cluster {
				l.Remove(a, tail.RemovedRecords)
			}
		}
	}
}
