package groups

import (
	"errors"

	"kagami/messages"
)

// ErrNoSuchGroup is wrapped by the error for an offset commit to a group that does not exist. The
// broker checks for it because the Kafka error code depends on the request version.
var ErrNoSuchGroup = errors.New("the group doesn't exist")

// TopicPartitions lists partitions of one topic in ascending order.
type TopicPartitions struct {
	Topic      messages.TopicID
	Partitions []int32
	// Epochs are the member epochs at which the partitions were assigned, in the same
	// order; nil if not known.
	Epochs []int32
}

// ConsumerHeartbeat is a ConsumerGroupHeartbeat request (KIP-848). The response is
// *ConsumerHeartbeatResponse.
type ConsumerHeartbeat struct {
	Group  string
	Member string // in version 0, "" makes the coordinator generate an ID
	// Epoch is the member epoch, or one of EpochJoin, EpochLeave and EpochStaticLeave.
	Epoch    int32
	Instance string // group.instance.id of a static member, else ""
	Rack     string // "" if there is none or it is unchanged
	// RebalanceMillis is how long the member may take to revoke partitions, or -1 if unchanged.
	RebalanceMillis int32
	Topics          []string // subscribed topic names; nil if unchanged
	Regex           *string  // subscribed RE2 pattern; "" for none, nil if unchanged
	Assignor        *string  // name of the requested server-side assignor; nil if unchanged
	// Owned lists the partitions that the member owns, or is nil if unchanged.
	Owned      []TopicPartitions
	ClientID   string
	ClientHost string
	// Visible reports whether the member is authorized to describe a topic. Nil allows all topics.
	Visible func(topic string) bool
}

// Special member epochs in a heartbeat.
const (
	EpochJoin        int32 = 0
	EpochLeave       int32 = -1
	EpochStaticLeave int32 = -2 // a static member leaves and intends to rejoin
)

// ConsumerHeartbeatResponse is the response to ConsumerHeartbeat.
type ConsumerHeartbeatResponse struct {
	Err            error
	Member         string
	Epoch          int32
	IntervalMillis int32
	// Assigned is the member's assignment, or nil if unchanged.
	Assigned []TopicPartitions
}

// DescribeConsumer is a ConsumerGroupDescribe request for one group. The response is
// *ConsumerDescribed.
type DescribeConsumer struct{ Group string }

// ConsumerDescribed is the response to DescribeConsumer.
type ConsumerDescribed struct {
	Err         error
	State       string
	Epoch       int32
	TargetEpoch int32
	Assignor    string
	Members     []ConsumerDescribedMember
}

// ConsumerDescribedMember describes one member in a ConsumerGroupDescribe response.
type ConsumerDescribedMember struct {
	ConsumerMember
	Member   string
	Epoch    int32
	Assigned []TopicPartitions
	Target   []TopicPartitions
}

// ConsumerGroup is the value of a ConsumerGroupMetadata record.
type ConsumerGroup struct {
	Epoch int32
	Hash  int64 // hash of the subscribed topics' metadata
}

// ConsumerMember is the value of a ConsumerGroupMemberMetadata record.
type ConsumerMember struct {
	Instance        string
	Rack            string
	ClientID        string
	ClientHost      string
	Topics          []string
	Regex           string
	RebalanceMillis int32
	Assignor        string
	Classic         *ClassicMember // set if the member uses the classic protocol
}

// ClassicMember holds the extra state of a classic-protocol member in a consumer-protocol group.
type ClassicMember struct {
	SessionMillis int32
	Protocols     []Protocol
}

// TargetEpoch is the value of a ConsumerGroupTargetAssignmentMetadata record.
type TargetEpoch struct {
	Epoch  int32
	Millis int64 // when the assignment was computed
}

// Target is the value of a ConsumerGroupTargetAssignmentMember record.
type Target struct{ Partitions []TopicPartitions }

// Current is the value of a ConsumerGroupCurrentMemberAssignment record.
type Current struct {
	Epoch    int32
	Previous int32 // the member's previous epoch, still accepted in case the member missed the last response
	State    MemberStage
	Assigned []TopicPartitions
	Revoking []TopicPartitions // partitions that the member must revoke
}

// MemberStage is a member's progress towards its target assignment. The values are those of
// Kafka's MemberState.
type MemberStage int8

// Reconciliation stages of a member.
const (
	StageStable     MemberStage = 0
	StageUnrevoked  MemberStage = 1 // the member must revoke partitions first
	StageUnreleased MemberStage = 2 // the member waits for other members to revoke partitions
)

// String returns a readable name for the stage.
func (s MemberStage) String() string {
	switch s {
	case StageStable:
		return "stable"
	case StageUnrevoked:
		return "unrevoked partitions"
	case StageUnreleased:
		return "unreleased partitions"
	default:
		return "unknown"
	}
}

// Regex is the value of a ConsumerGroupRegularExpression record.
type Regex struct {
	Topics  []string // topics that match the pattern
	Version int64    // version of the cluster metadata from which Topics was computed
	Millis  int64    // when Topics was computed, in Unix milliseconds
}

// TypeConsumer is the type of groups that use the consumer protocol (KIP-848).
const TypeConsumer = "consumer"

// GroupID implements [Request].
func (h ConsumerHeartbeat) GroupID() string { return h.Group }

// GroupID implements [Request].
func (c DescribeConsumer) GroupID() string { return c.Group }

func (*ConsumerHeartbeatResponse) response() {}
func (*ConsumerDescribed) response()         {}
