package messages

import "slices"

// ElectLeaders moves partition leaderships at an operator's request. The caller must have checked
// that each new leader is alive and in sync. The outcome has one item per election.
type ElectLeaders struct{ Elections []Election }

// Election names the new leader of one partition.
type Election struct {
	TopicID   TopicID
	Partition int32
	Node      NodeID
}

// ReassignPartitions changes replica assignments at an operator's request. The outcome has one
// item per change.
type ReassignPartitions struct {
	Changes []Reassignment
	// Automatic means that "kagami cluster rebalance" or "drain" chose the replicas, rather than
	// the operator. The controller is free to change such an assignment later.
	Automatic bool
}

// Reassignment lists a partition's new replicas, preferred leader first. InSync lists its current
// in-sync replicas. Resize allows the replication factor to change.
type Reassignment struct {
	TopicID   TopicID
	Partition int32
	Replicas  []NodeID
	InSync    []NodeID
	Resize    bool
	Cancel    bool // cancel the reassignment in progress and ignore Replicas
}

// AdvanceReassignments moves the reassignments of the listed partitions to their next step. The
// caller lists a partition only after all of its target replicas have confirmed that they are in
// sync under the current leader epoch.
type AdvanceReassignments struct{ Confirmed []PartitionVersion }

// PartitionVersion identifies a partition at one partition epoch, which changes whenever the
// partition's metadata changes.
type PartitionVersion struct {
	Key            PartitionKey
	PartitionEpoch int32
}

// These tagged fields extend Kafka's APIs for the commands "kagami cluster rebalance" and "drain".
const (
	// TagAutomaticReassignment is an empty tagged field of an AlterPartitionReassignments request.
	// Its presence sets [ReassignPartitions.Automatic].
	TagAutomaticReassignment = 2300
	// TagJournalUse is an empty tagged field of a DescribeLogDirs request. It asks the node to
	// return a [JournalUse] as JSON, in a tagged field with the same number.
	TagJournalUse = 2301
)

// JournalUse tells whether a node can be removed without harming the JetStream streams through
// which partitions are replicated. It is zero unless the cluster runs embedded NATS servers.
type JournalUse struct {
	Streams  int // number of journal streams that may still need this node's replica
	NodesMin int // fewest nodes that the cluster can have: the streams' replication factor
}

// NodesExcept returns a new list of the nodes that are not in excluded, in their original order.
func NodesExcept(nodes, excluded []NodeID) []NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(n NodeID) bool { return slices.Contains(excluded, n) })
}

func (ElectLeaders) command()         {}
func (ReassignPartitions) command()   {}
func (AdvanceReassignments) command() {}

// ElectionTypeUncleanDryRun is an extra election type for Kafka's ElectLeaders request. It elects
// nothing, and the response's error messages describe what an unclean election would lose. Apache
// Kafka rejects the type as invalid.
const ElectionTypeUncleanDryRun = 65
