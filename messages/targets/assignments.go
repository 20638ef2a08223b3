package targets

// Kafka refuses an assignment that names an unregistered or a cordoned broker, even if that broker has the replica
// already. See validateManualPartitionAssignment in its ReplicationControlManager.

import (
	"slices"

	"kagami/messages"
)

func except(brokers []int32, omit func(id int32) bool) []int32 {
	return slices.DeleteFunc(slices.Clone(brokers), omit)
}

// Intended returns the replicas that the partition has once its reassignment is complete.
func (p Partition) Intended() []int32 {
	return except(p.Replicas, func(id int32) bool { return slices.Contains(p.Removing, id) })
}

// IsRegistered reports whether the controller knows a broker, which need not be running.
func (s *Snapshot) IsRegistered(broker int32) bool {
	_, registered := s.Brokers[broker]
	return registered
}

// CountHosts returns the number of registered brokers that are not guests. They need not be running.
func (s *Snapshot) CountHosts() (n int) {
	for _, b := range s.Brokers {
		if !b.Guest {
			n++
		}
	}
	return n
}

// CountReplicas returns the lowest number of replicas that a partition of a topic has besides the guests', or 0 if the
// topic does not exist. A partition that is being reassigned counts with the lower of its old and its new number.
func (s *Snapshot) CountReplicas(topic string, guest int32) (lowest int16) {
	count := func(p Partition, omitted []int32) (n int16) {
		for _, id := range p.Replicas {
			if id != guest && !s.Brokers[id].Guest && !slices.Contains(omitted, id) {
				n++
			}
		}
		return n
	}
	for i := range s.Topics[topic].Partitions {
		p := s.Partitions[messages.TopicPartition{Topic: topic, Partition: i}]
		if n := min(count(p, p.Adding), count(p, p.Removing)); i == 0 || n < lowest {
			lowest = n
		}
	}
	return lowest
}

// HostsOf returns the registered brokers among a partition's intended replicas, in order and without the guest.
func (s *Snapshot) HostsOf(p Partition, guest int32) []int32 {
	return except(p.Intended(), func(id int32) bool { return id == guest || !s.IsRegistered(id) })
}

// MissingHosts returns the intended replicas of a partition whose brokers have been unregistered, without the guest.
func (s *Snapshot) MissingHosts(p Partition, guest int32) []int32 {
	return selectHosts(p, guest, func(id int32) bool { return !s.IsRegistered(id) })
}

// CordonedHosts returns the intended replicas of a partition whose brokers are cordoned, without the guest.
func (s *Snapshot) CordonedHosts(p Partition, guest int32) []int32 {
	return selectHosts(p, guest, func(id int32) bool { return s.Brokers[id].Cordoned() })
}

func selectHosts(p Partition, guest int32, match func(id int32) bool) (hosts []int32) {
	for _, id := range p.Replicas {
		if id != guest && match(id) && !slices.Contains(p.Removing, id) {
			hosts = append(hosts, id)
		}
	}
	return hosts
}

// Removal returns the request that removes the guest from a partition, together with the unregistered brokers. A
// reassignment among the hosts continues. ok is false if no request is needed, and also if Kafka would accept none that
// keeps the other replicas. The guest then remains a replica, which does not keep the hosts from accepting writes.
func (s *Snapshot) Removal(p Partition, guest int32) (_ Assignment, ok bool) {
	a := Assignment{TopicPartition: p.TopicPartition}
	if slices.Contains(p.Adding, guest) { // cancel the addition, or the controller would wait for the guest to catch up
		return a, true
	}
	if !slices.Contains(p.Replicas, guest) || slices.Contains(p.Removing, guest) {
		return a, false
	}
	a.Replicas = s.HostsOf(p, guest)
	return a, len(a.Replicas) > 0 && len(s.CordonedHosts(p, guest)) == 0
}
