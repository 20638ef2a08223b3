package feed

import (
	"hash/crc32"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/targets"
)

// ReplicationFactor returns the number of replicas that a target's topics should have on its hosts. theirDefault is the
// target's default.replication.factor, or 0. A stopped host counts, because a topic keeps its replicas after the host
// has returned.
func ReplicationFactor(t messages.Target, view *targets.Snapshot, theirDefault int) int16 {
	const usualReplicas = 3
	if t.FixedReplication {
		return t.ReplicationFactor
	}
	return max(t.ReplicationFactor, int16(theirDefault), int16(min(usualReplicas, view.CountHosts())))
}

// placer chooses hosts for the partitions of one topic. The feed cannot leave that to Kafka, which would count the
// guest toward the replication factor. Like Kafka's StripedReplicaPlacer, it puts the replicas of a partition into
// different racks, spreads the preferred leaders and the replicas over the brokers, and uses stopped brokers last.
type placer struct {
	brokers           map[int32]targets.Broker
	hosts             []int32 // those that accept new replicas, in order
	start             int     // varies the choice among equal hosts between topics
	leaders, replicas map[int32]int
}

func newPlacer(view *targets.Snapshot, guest int32, topic string) *placer {
	hosts := slices.DeleteFunc(slices.Sorted(maps.Keys(view.Brokers)), func(id int32) bool {
		return id == guest || view.Brokers[id].Guest || view.Brokers[id].Cordoned()
	})
	return &placer{
		brokers:  view.Brokers,
		hosts:    hosts,
		start:    int(crc32.ChecksumIEEE([]byte(topic)) >> 8),
		leaders:  map[int32]int{},
		replicas: map[int32]int{},
	}
}

// count adds the hosts of one partition to the load.
func (pl *placer) count(hosts []int32) {
	for i, id := range hosts {
		pl.replicas[id]++
		if i == 0 {
			pl.leaders[id]++
		}
	}
}

// fill adds hosts to chosen until it has count of them, or none is left.
func (pl *placer) fill(chosen []int32, count int, partition int32) []int32 {
	for len(chosen) < count {
		left := slices.DeleteFunc(slices.Clone(pl.hosts), func(id int32) bool { return slices.Contains(chosen, id) })
		if len(left) == 0 {
			break
		}
		first := (pl.start + int(partition)) % len(left)
		chosen = append(chosen, slices.MinFunc(slices.Concat(left[first:], left[:first]), func(a, b int32) int {
			return slices.Compare(pl.cost(a, chosen), pl.cost(b, chosen))
		}))
	}
	return chosen
}

// cost returns what speaks against a host as the next replica after chosen, the most important reason first.
func (pl *placer) cost(host int32, chosen []int32) []int {
	var stopped, sameRack, leaderships int
	if !pl.brokers[host].Live() {
		stopped = 1
	}
	for _, other := range chosen {
		if pl.brokers[other].Rack == pl.brokers[host].Rack {
			sameRack++
		}
	}
	if len(chosen) == 0 {
		leaderships = pl.leaders[host]
	}
	return []int{stopped, sameRack, leaderships, pl.replicas[host]}
}

// PlaceTopic returns the hosts of each partition of a new topic. Each gets t.ReplicationFactor of them, or all that
// accept replicas if those are fewer. The result is nil if there is none. guest is the broker ID of the feed's guest.
func PlaceTopic(view *targets.Snapshot, guest int32, t messages.PlannedTopic) (replicas [][]int32) {
	pl := newPlacer(view, guest, t.Name)
	if len(pl.hosts) == 0 {
		return nil
	}
	for n := range t.Partitions {
		hosts := pl.fill(nil, int(t.ReplicationFactor), n)
		pl.count(hosts)
		replicas = append(replicas, hosts)
	}
	return replicas
}

// addHosts adds running hosts to those of an existing partition until it has count of them, or none is left. A
// reassignment to a stopped broker would not complete.
func addHosts(view *targets.Snapshot, guest int32, there targets.Partition, count int) []int32 {
	hosts := view.HostsOf(there, guest)
	if len(hosts) >= count {
		return hosts
	}
	pl := newPlacer(view, guest, there.Topic)
	pl.hosts = slices.DeleteFunc(pl.hosts, func(id int32) bool { return !view.Brokers[id].Live() })
	return pl.fill(hosts, count, there.Partition)
}

// planGrowth places the partitions that a topic lacks on the target. Kafka requires that each has as many replicas as
// partition 0 has now, so ok is false if there are too few hosts. During a reassignment that is more than the topic
// needs, and the guest removes the surplus when it joins.
func planGrowth(view *targets.Snapshot, guest int32, t topic) (_ Growth, ok bool) {
	pl := newPlacer(view, guest, t.Name)
	for n := range t.there.Partitions {
		pl.count(view.HostsOf(view.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}], guest))
	}

	first := view.Partitions[messages.TopicPartition{Topic: t.Name}]
	required := len(without(first.Replicas, guest))
	if required > len(pl.hosts) {
		return Growth{}, false
	}

	g := Growth{Topic: t.Name, Count: t.Partitions}
	for n := t.there.Partitions; n < t.Partitions; n++ {
		replicas := pl.fill(nil, required, n)
		pl.count(replicas[:intendedHostCount(first, guest)])
		if required < len(first.Replicas) {
			replicas = append(replicas, guest)
		}
		g.Replicas = append(g.Replicas, replicas)
	}
	return g, true
}

func intendedHostCount(there targets.Partition, guest int32) int {
	return len(without(there.Intended(), guest))
}
