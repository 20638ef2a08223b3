package feed

// Kafka's brokers count only the partitions that they lead as under-replicated. The guest leads the fed ones, so only
// the feed can tell an operator when the next host may restart.

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/targets"
)

// addUnderReplicated sets s.UnderReplicated, and adds a note unless that is 0. As in Kafka, a replica that a
// reassignment adds does not count.
func (p reporter) addUnderReplicated(s *Status) {
	var topics []string // with one entry for each partition
	behind := map[int32]bool{}
	for t := range p.topicsThat(topic.isFollowed) {
		for tp := range t.partitions {
			there := p.View.Partitions[tp]
			var isShort bool
			for _, id := range there.Replicas {
				if id != p.guestID && !slices.Contains(there.ISR, id) && !slices.Contains(there.Adding, id) {
					behind[id] = true
					isShort = true
				}
			}
			if isShort {
				topics = append(topics, t.Name)
			}
		}
	}

	s.UnderReplicated = new(len(topics))
	if len(topics) == 0 {
		return
	}

	text := fmt.Sprintf("%s under-replicated on the target, which its own metrics do not show (out of sync: %s); "+
		"before you restart another broker there, run kagami target wait",
		plural.Phrase(len(topics), "partition is", "partitions are"),
		messages.NameBrokers(slices.Collect(maps.Keys(behind))))
	s.Findings = append(s.Findings, protection.Finding{
		Kind: protection.KindTargetOutOfSync,
		For:  slices.Compact(topics),
		Text: text,
	})
}

// addHosts sets the fields Hosts and InSyncAt of a partition's row.
func (f *Feed) addHosts(row *messages.TargetProgress, there targets.Partition, guest int32) {
	row.Hosts = slices.Sorted(slices.Values(without(there.Intended(), guest)))
	part := f.partitions[partitionKey{there.TopicID, there.Partition}]
	if f.blind || part == nil || !part.leads(there) {
		return
	}
	if at := part.leader.inSyncAt(row.Hosts, part.isrOf(there, f.view)); !at.IsZero() {
		row.InSyncAt = at.UnixMilli()
	}
}

// inSyncAt returns the earliest time at which one of the brokers last caught up, or zero unless all are in sync. The
// ISR alone proves little, because a broker that has crashed stays in it until its session expires.
func (l *Leader) inSyncAt(brokers []int32, isr ISR) (earliest time.Time) {
	for i, broker := range brokers {
		f := l.followers[broker]
		epoch, live := isr.Live[broker]
		if !live || epoch != f.brokerEpoch || !slices.Contains(isr.Members, broker) {
			return time.Time{}
		}
		if i == 0 || f.caughtUpAt.Before(earliest) {
			earliest = f.caughtUpAt
		}
	}
	return earliest
}
