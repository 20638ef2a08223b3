package messages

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
type ReassignPartitions struct{ Changes []Reassignment }

// Reassignment lists a partition's new replicas, preferred leader first. InSync lists its current
// in-sync replicas. Resize allows the replication factor to change.
type Reassignment struct {
	TopicID   TopicID
	Partition int32
	Replicas  []NodeID
	InSync    []NodeID
	Resize    bool
}

func (ElectLeaders) command()       {}
func (ReassignPartitions) command() {}
