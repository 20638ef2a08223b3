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
	Err     error
	State   string
	Epoch   int32
	Topics  []ShareTopic  // partitions with initialized share state
	Members []ShareMember // in the order in which they joined
}

// ShareMemberIDMax limits the length of a share consumer's member ID. Clients use about 22 characters.
const ShareMemberIDMax = 256

// ShareMemberInfo is the value of a ShareGroupMemberMetadata record.
type ShareMemberInfo struct {
	Rack, ClientID, ClientHost string
	Topics                     []string // the subscription, sorted
}

// ShareMember describes a member of a share group.
type ShareMember struct {
	ShareMemberInfo
	ID       string
	Epoch    int32
	Assigned []TopicPartitions
}

// ShareHeartbeat is a ShareGroupHeartbeat request. The response is *ShareHeartbeatResponse.
type ShareHeartbeat struct {
	Group, Member        string
	Epoch                int32    // the member's epoch, EpochJoin or EpochLeave
	Rack                 string   // empty if unchanged
	Topics               []string // nil if unchanged
	ClientID, ClientHost string
}

// GroupID implements [Request].
func (s ShareHeartbeat) GroupID() string { return s.Group }

// ShareHeartbeatResponse is the response to ShareHeartbeat.
type ShareHeartbeatResponse struct {
	Err            error
	Epoch          int32
	IntervalMillis int32
	Assigned       []TopicPartitions // nil if unchanged
	// Uninitialized lists subscribed partitions that cannot be assigned until they have share state and
	// AlterShare has added them to the group.
	Uninitialized []ShareTopic
	// Added lists those of them whose topic the group already reads. As in Kafka, they begin at offset 0
	// whatever share.auto.offset.reset says, because their first records are not older than the group.
	Added []ShareTopic
}

func (*ShareHeartbeatResponse) response() {}

// AlterShare updates the initialized partitions of a share group. It creates the group if necessary,
// unless Add is empty. A request that adds nothing fails if the group has members. The response is
// *Done.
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
	// Ranges holds the delivery state of consecutive offsets from Start on. Later offsets have not
	// been delivered.
	Ranges []ShareRange
}

// ShareRange is the delivery state of the offsets from First to Last, inclusive.
type ShareRange struct {
	First, Last int64
	Complete    bool  // the records are not delivered again
	Deliveries  int16 // the failed deliveries so far, unless Complete is set
}

// CountComplete returns the number of offsets in the complete ranges.
func CountComplete(ranges []ShareRange) (n int64) {
	for _, r := range ranges {
		if r.Complete {
			n += r.Last - r.First + 1
		}
	}
	return n
}

// ShareVersion identifies one write of a share-partition's state.
type ShareVersion struct {
	CreatedMillis int64
	SnapshotEpoch int32
}

// Version returns the value that an update based on s must name.
func (s ShareState) Version() ShareVersion {
	return ShareVersion{CreatedMillis: s.CreatedMillis, SnapshotEpoch: s.SnapshotEpoch}
}

// ShareUpdate stores the progress of a share-partition's consumers. It is rejected unless Previous is
// the stored version. That fences a former partition leader, and one that has missed an offset reset.
type ShareUpdate struct {
	Key      ShareKey
	Previous ShareVersion
	Start    int64
	Ranges   []ShareRange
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
	Create []ShareKey    // creates the states that are missing, with no start offset
	Update []ShareUpdate // if one is rejected, the request changes nothing
	Forget []ShareKey
	Get    []ShareKey
	// Clamp, if set, lowers the start offset of every share group on one partition to at most
	// Clamp.Start. Clamp.Key.Group is ignored.
	Clamp *ShareSet
	// Mirror is set if a mirror has copied the offsets in Set. The request is then rejected unless
	// CoordinatorEpoch is the epoch of that mirror's coordinator.
	Mirror           string
	CoordinatorEpoch int32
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
