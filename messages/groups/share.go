package groups

import (
	"fmt"

	"kagami/messages"
)

// TypeShare is the type of groups whose members share partitions (KIP-932).
const TypeShare = "share"

// ShareGroup is the value of a ShareGroupMetadata record.
type ShareGroup struct {
	Epoch int32
	Hash  int64
}

// SharePartitions is the value of a ShareGroupStatePartitionMetadata record. It lists the
// partitions whose share state is initialized.
type SharePartitions struct{ Topics []ShareTopic }

// ShareTopic lists partitions of one topic in ascending order.
type ShareTopic struct {
	ID         messages.TopicID
	Name       string
	Partitions []int32
}

// LookupShare reads a share group. The response is *LookupShareResponse.
type LookupShare struct{ Group string }

// LookupShareResponse is the response to LookupShare. Err wraps ErrUnknownGroup if the share group
// does not exist.
type LookupShareResponse struct {
	Err    error
	State  string
	Epoch  int32
	Topics []ShareTopic // partitions with initialized share state
}

// AlterShare updates the initialized partitions of a share group that has no members. It creates
// the group if necessary, unless Add is empty. The response is *Done.
type AlterShare struct {
	Group  string
	Add    []ShareTopic
	Remove []messages.TopicID
}

// GroupID implements [Request].
func (s LookupShare) GroupID() string { return s.Group }

// GroupID implements [Request].
func (s AlterShare) GroupID() string { return s.Group }

func (*LookupShareResponse) response() {}

// ShareKey identifies a share-partition: the state of one share group in one partition.
type ShareKey struct {
	Group     string
	Topic     messages.TopicID
	Partition int32
}

// String returns the coordinator key that Kafka hashes to choose a partition of
// __share_group_state.
func (k ShareKey) String() string { return fmt.Sprintf("%s:%s:%d", k.Group, k.Topic, k.Partition) }

// ShareState is the value of a ShareSnapshot record.
type ShareState struct {
	SnapshotEpoch, StateEpoch, LeaderEpoch int32
	Start                                  int64 // share-partition start offset, or NoOffset if uninitialized
	Complete                               int32 // records after Start whose delivery is complete; -1 if unknown
	CreatedMillis, WrittenMillis           int64
}

// ShareRecord is one record of __share_group_state; State is nil in a tombstone.
type ShareRecord struct {
	Key   ShareKey
	State *ShareState
}

// ShareStates is a batch of operations for a share coordinator. The response is
// *ShareStatesResponse.
type ShareStates struct {
	Set    []ShareSet
	Forget []ShareKey
	Get    []ShareKey
	// Clamp, if set, lowers the start offset of every share group on one partition to at most
	// Clamp.Start. Clamp.Key.Group is ignored.
	Clamp *ShareSet
}

// ShareSet resets a share-partition to a start offset.
type ShareSet struct {
	Key   ShareKey
	Start int64
}

// ShareStatesResponse holds one state for each key in ShareStates.Get.
type ShareStatesResponse struct {
	Err    error
	States []ShareState
}
