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
	// the operator. The controller may then adjust them later.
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

// AdvanceReassignments moves reassignments to their next step. For each listed partition, all
// target replicas have confirmed that they are in sync under the partition's current leader epoch.
type AdvanceReassignments struct{ Confirmed []PartitionVersion }

// PartitionVersion identifies one state of a partition's metadata.
type PartitionVersion struct {
	Key            PartitionKey
	PartitionEpoch int32
}

// These tagged fields extend Kafka's APIs for the commands "kagami cluster rebalance" and "drain".
const (
	// TagAutomaticReassignment in an AlterPartitionReassignments request sets
	// [ReassignPartitions.Automatic]. It has no content.
	TagAutomaticReassignment = 2300
	// TagJournalUse in a DescribeLogDirs request has no content. The response then carries a
	// [JournalUse] as JSON under the same tag.
	TagJournalUse = 2301
)

// JournalUse describes how the replication journal's JetStream streams depend on a node, which
// shows whether the node can be removed. It is zero unless the cluster runs embedded NATS servers.
type JournalUse struct {
	Streams  int // streams that are not known to be fully replicated on other nodes
	NodesMin int // minimum number of nodes, which is the streams' replication factor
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
