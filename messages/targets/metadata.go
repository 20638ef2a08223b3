// Package targets describes an Apache Kafka cluster that Kagami feeds: its metadata in a [Snapshot], the offsets of a
// [Group], and the errors that decide what the feed does next. Package fetch/kraft reads these values, and fsm/feed
// judges them. The package performs no I/O.
package targets

import (
	"net"
	"slices"
	"strconv"

	"kagami/messages"
	"kagami/messages/sources"
)

// Snapshot is the target's metadata at one offset. It must not be modified.
type Snapshot struct {
	Brokers      map[int32]Broker
	Topics       map[string]Topic
	Names        map[messages.TopicID]string
	Partitions   map[messages.TopicPartition]Partition
	GroupConfigs sources.Settings
	ShareGroups  bool // the feature share.version is enabled
}

// Registration identifies one incarnation of a broker. The controller rejects the requests of
// earlier incarnations.
type Registration struct {
	BrokerID int32
	Epoch    int64
}

// Endpoint is a listener as a broker advertises it.
type Endpoint struct {
	Listener, Protocol string
	Host               string
	Port               int
}

// Address returns host:port.
func (e Endpoint) Address() string { return net.JoinHostPort(e.Host, strconv.Itoa(e.Port)) }

// Broker is a broker's registration with the controller.
type Broker struct {
	Registration
	Rack         string
	Endpoints    []Endpoint
	Fenced       bool
	ShuttingDown bool
	Guest        bool // it is the guest of this or another Kagami cluster
	// Directories has the IDs of the online log directories, and CordonedDirectories those that take no new replicas.
	Directories, CordonedDirectories []messages.TopicID
}

// Cordoned reports whether all of the broker's log directories are cordoned (KIP-1066).
func (b Broker) Cordoned() bool {
	isOpen := func(id messages.TopicID) bool { return !slices.Contains(b.CordonedDirectories, id) }
	return len(b.Directories) > 0 && !slices.ContainsFunc(b.Directories, isOpen)
}

// Live reports whether the broker may join an ISR.
func (b Broker) Live() bool { return b.Endpoints != nil && !b.Fenced && !b.ShuttingDown }

// IsLiveAs is like Live, but also requires a registration.
func (b Broker) IsLiveAs(r Registration) bool { return b.Live() && b.Registration == r }

// Endpoint returns one of the broker's listeners.
func (b Broker) Endpoint(listener string) (_ Endpoint, ok bool) {
	for _, e := range b.Endpoints {
		if e.Listener == listener {
			return e, true
		}
	}
	return Endpoint{}, false
}

// Topic is a topic of the target. The caller must not modify Configs.
type Topic struct {
	ID         messages.TopicID
	Partitions int32
	Configs    map[string]string // the topic's overrides
}

// Partition is the controller's state of a partition. The caller must not modify its slices.
type Partition struct {
	messages.TopicPartition
	TopicID                     messages.TopicID
	Leader                      int32 // -1 if there is none
	LeaderEpoch, PartitionEpoch int32
	Replicas, ISR               []int32
	Adding, Removing            []int32 // replicas that a reassignment in progress changes
	// Eligible and LastKnown list the replicas outside the ISR that may be elected (KIP-966).
	Eligible, LastKnown []int32
}

// LeaderReplica returns the partition's leader replica.
func (p Partition) LeaderReplica() Replica { return p.ReplicaOn(p.Leader) }

// ReplicaOn returns the partition's replica on a broker.
func (p Partition) ReplicaOn(broker int32) Replica {
	return Replica{TopicPartition: p.TopicPartition, TopicID: p.TopicID, Broker: broker}
}

// Replica identifies a partition's replica on one broker.
type Replica struct {
	messages.TopicPartition
	TopicID messages.TopicID
	Broker  int32
}

// LogEnd is a leader replica and the offset at which its log is expected to end.
type LogEnd struct {
	Replica
	Offset int64
}

// Assignment is the requested list of replicas of a partition. Nil cancels a reassignment.
type Assignment struct {
	messages.TopicPartition
	Replicas []int32
}

// ISRChange replaces a partition's ISR, provided that the partition has not changed since Current.
type ISRChange struct {
	Current   Partition
	Followers []Registration // the new ISR, besides the leader
}
