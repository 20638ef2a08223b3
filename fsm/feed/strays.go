package feed

// The target can choose the guest as a replica of any new partition while the guest is uncordoned, and at any time
// before metadata.version 4.3. Such a partition is a stray. The guest does not serve strays, so writes to one hang
// until the guest has been replaced with a host.

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/targets"
)

func assignedTo(broker int32, view *targets.Snapshot) (partitions []targets.Partition) {
	for _, there := range view.Partitions {
		if slices.Contains(there.Replicas, broker) {
			partitions = append(partitions, there)
		}
	}
	slices.SortFunc(partitions, func(a, b targets.Partition) int { return a.Compare(b.TopicPartition) })
	return partitions
}

// strays returns the partitions of other topics that have the guest among their replicas, in order.
func (p *pass) strays() (strays []targets.Partition) {
	isStray := false
	for i, there := range p.assigned {
		if i == 0 || there.TopicID != p.assigned[i-1].TopicID {
			stored := p.Stored.Named(there.Topic)
			isNew := stored.Name != "" && stored.TargetID.IsZero() && hasWriteLock(p.View.Topics[there.Topic])
			isStray = stored.TargetID != there.TopicID && !isNew
		}
		if isStray {
			strays = append(strays, there)
		}
	}
	return strays
}

// giveBackStrays replaces the guest with a host in each stray.
func (p *pass) giveBackStrays(r *requests) {
	for _, there := range p.strays() {
		switch wanted := there.Intended(); {
		case slices.Contains(wanted, p.guestID):
			count := len(wanted)
			if hasWriteLock(p.View.Topics[there.Topic]) { // the guest was an extra replica, or another feed adds hosts
				count = 1
			}
			hosts := addHosts(p.View, p.guestID, there, count)
			if len(hosts) > 0 {
				r.steer.Reassign = append(r.steer.Reassign, targets.Assignment{
					TopicPartition: there.TopicPartition,
					Replicas:       hosts,
				})
			}
		case there.Leader != p.guestID || !p.live: // the stray's leader completes the reassignment
		case there.LeaderEpoch == 0: // only the guest has led the stray, so it is empty and every host is in sync
			change := targets.ISRChange{Current: there}
			for _, id := range wanted {
				if b := p.View.Brokers[id]; b.Live() {
					change.Followers = append(change.Followers, b.Registration)
				}
			}
			if len(change.Followers) > len(without(there.ISR, p.guestID)) {
				r.steer.ISR = append(r.steer.ISR, change)
			} else {
				r.fenceGuest = r.fenceGuest || len(change.Followers) > 0
			}
		case len(without(there.ISR, p.guestID)) > 0: // the new host must copy from a broker that has the records
			r.fenceGuest = true
		}
	}
}

func describeStrays(strays []targets.Partition, guest int32) string {
	var names []string
	for _, there := range strays {
		names = append(names, there.TopicPartition.String())
	}
	return fmt.Sprintf("partitions of other topics on the target still have the guest, broker %d, among their "+
		"replicas, and writes to them can hang; start their other brokers, or recreate the topics: "+
		"%s", guest, messages.ShortList(names))
}
