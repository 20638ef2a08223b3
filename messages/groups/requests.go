// Package groups defines the version-independent requests and responses of the group coordinator,
// and the records of __consumer_offsets. Start with [Request] and [Record].
//
// Values are immutable by convention. The coordinator's logic is in fsm/group, and the record
// encoding in messages/wire.
package groups

import (
	"kagami/messages"
	"kagami/messages/txns"
)

// Request is a request to a group coordinator.
type Request interface {
	// GroupID returns the group, which determines the coordinator.
	GroupID() string
}

// Response is a coordinator's response. Each request documents its response type.
type Response interface{ response() }

// Protocol is an assignment protocol that a member supports.
type Protocol struct {
	Name     string
	Metadata []byte
}

// Join is a JoinGroup request. The response is *Joined.
type Join struct {
	Group           string
	Member          string // "" for a new member
	Instance        string // group.instance.id of a static member, else ""
	SessionMillis   int32
	RebalanceMillis int32
	ProtocolType    string
	Protocols       []Protocol
	ClientID        string
	ClientHost      string
	// NeedsID makes a new dynamic member rejoin with an assigned member ID (KIP-394).
	NeedsID bool
	// SupportsSkipAssignment means that the client understands Joined.SkipAssignment (KIP-814).
	SupportsSkipAssignment bool
}

// Joined is the response to Join. Only the group leader receives Members.
type Joined struct {
	Err            error
	Generation     int32
	ProtocolType   string
	Protocol       string
	Leader         string
	Member         string
	SkipAssignment bool
	Members        []JoinedMember
}

// JoinedMember describes a member in the JoinGroup response to the group leader.
type JoinedMember struct {
	Member   string
	Instance string
	Metadata []byte
}

// Sender identifies the member that sent a request, and its generation.
type Sender struct {
	Group      string
	Generation int32
	Member     string
	Instance   string // "" for a dynamic member
}

// GroupID implements [Request].
func (s Sender) GroupID() string { return s.Group }

// Sync is a SyncGroup request. The response is *Synced.
type Sync struct {
	Sender
	// ProtocolType and Protocol must match those of the group, unless they are nil.
	ProtocolType *string
	Protocol     *string
	Assignments  map[string][]byte // by member ID; sent only by the leader
}

// Synced is the response to Sync.
type Synced struct {
	Err          error
	ProtocolType string
	Protocol     string
	Assignment   []byte
}

// Heartbeat is a Heartbeat request of the classic protocol. The response is *Done.
type Heartbeat struct{ Sender }

// Leave is a LeaveGroup request. The response is *Left.
type Leave struct {
	Group   string
	Members []LeavingMember
}

// LeavingMember identifies a member in Leave. An administrator can remove a static member by
// Instance alone.
type LeavingMember struct {
	Member   string
	Instance string
}

// Left is the response to Leave. If Err is set, the entire request failed. Otherwise Members has
// one result per member.
type Left struct {
	Err     error
	Members []error
}

// Position is a committed offset. Err and Mirrored are used only in responses.
type Position struct {
	Err          error
	Topic        string
	Partition    int32
	Offset       int64
	LeaderEpoch  int32 // -1 if not known
	Metadata     string
	Mirrored     bool  // see [Offset.Mirrored]
	CommitMillis int64 // set only in a [LookupOffsetsResponse]
}

// Commit is an OffsetCommit request. A client that is not a member sends generation -1 and no
// member ID. The response is *Committed.
type Commit struct {
	Sender
	// RetentionMillis is the offset retention requested by old clients, or -1 for the broker's
	// default.
	RetentionMillis int64
	PreMemberEpoch  bool // set for OffsetCommit before v9, which cannot carry a KIP-848 member epoch
	Positions       []Position
	// Txn is the producer of a TxnOffsetCommit request, and nil otherwise.
	Txn *txns.Producer
	// TxnValid is set together with Txn. The coordinator calls it to check that the transaction
	// has not ended since it was verified.
	TxnValid func() bool
}

// EndTxn writes a transaction marker to the coordinator's partition of __consumer_offsets. The
// response is *Done.
type EndTxn struct{ Marker txns.Marker }

// GroupID returns "", because the request addresses a partition of __consumer_offsets rather than
// one group.
func (t EndTxn) GroupID() string { return "" }

// Committed is the response to Commit. If Err is set, the entire request failed. Otherwise
// Positions has one result per offset in the request.
type Committed struct {
	Err       error
	Positions []error
}

// Partitions names partitions of one topic.
type Partitions struct {
	Topic      string
	Partitions []int32
}

// Fetch is an OffsetFetch request. The response is *Fetched.
type Fetch struct {
	Group string
	// Member and Epoch are validated for consumer-protocol groups. A client that is not a member
	// sends "" and -1.
	Member string
	Epoch  int32
	// RequireStable requests an error for each partition whose offset an open transaction is
	// committing.
	RequireStable bool
	All           bool // return all committed offsets instead of Topics
	Topics        []Partitions
}

// Fetched is the response to Fetch. Positions are in request order, or sorted for Fetch.All. A
// partition without a committed offset has offset -1.
type Fetched struct {
	Err       error
	Positions []Position
}

// DeleteOffsets is an OffsetDelete request. The response is *Committed, with results in request
// order.
type DeleteOffsets struct {
	Group  string
	Topics []Partitions
}

// Describe is a DescribeGroups request for one group. The response is *Described.
type Describe struct{ Group string }

// Described is the response to Describe.
type Described struct {
	Err          error
	State        string
	ProtocolType string
	Protocol     string
	Members      []DescribedMember
}

// DescribedMember describes one member in a DescribeGroups response.
type DescribedMember struct {
	Member     string
	Instance   string
	ClientID   string
	ClientHost string
	Metadata   []byte
	Assignment []byte
}

// Delete is a DeleteGroups request for one group. The response is *Done.
type Delete struct{ Group string }

// Done is a response that reports only success or failure.
type Done struct{ Err error }

// Listed describes one group in a ListGroups response.
type Listed struct {
	Group        string
	ProtocolType string
	State        string
	Type         string
	Members      int
	Offsets      int   // partitions with a committed offset
	Epoch        int32 // generation of a classic group, or group epoch of any other
}

// Offsets has all committed offsets of a consumer group, by topic and in the order of the partitions.
type Offsets struct {
	Group   string
	Live    bool // it has members
	Offsets map[string][]messages.PartitionOffset
}

// TypeClassic is the type of groups that use JoinGroup and SyncGroup.
const TypeClassic = "classic"

// GroupID implements [Request].
func (j Join) GroupID() string { return j.Group }

// GroupID implements [Request].
func (l Leave) GroupID() string { return l.Group }

// GroupID implements [Request].
func (f Fetch) GroupID() string { return f.Group }

// GroupID implements [Request].
func (o DeleteOffsets) GroupID() string { return o.Group }

// GroupID implements [Request].
func (d Describe) GroupID() string { return d.Group }

// GroupID implements [Request].
func (d Delete) GroupID() string { return d.Group }

func (*Joined) response()    {}
func (*Synced) response()    {}
func (*Left) response()      {}
func (*Committed) response() {}
func (*Fetched) response()   {}
func (*Described) response() {}
func (*Done) response()      {}

// ErrorResponse returns a response of the right type that fails r with err.
func ErrorResponse(r Request, err error) Response {
	switch r := r.(type) {
	case Join:
		return &Joined{Err: err, Generation: -1, Member: r.Member}
	case Sync:
		return &Synced{Err: err}
	case Leave:
		return &Left{Err: err}
	case Commit, DeleteOffsets, Follow, Clamp, SkipMarkers:
		return &Committed{Err: err}
	case Fetch:
		return &Fetched{Err: err}
	case Describe:
		return &Described{Err: err}
	case LookupShare:
		return &LookupShareResponse{Err: err}
	case ShareHeartbeat:
		return &ShareHeartbeatResponse{Err: err}
	case LookupOffsets:
		return &LookupOffsetsResponse{Err: err}
	case ConsumerHeartbeat:
		return &ConsumerHeartbeatResponse{Err: err, Member: r.Member, Epoch: r.Epoch}
	case DescribeConsumer:
		return &ConsumerDescribed{Err: err}
	default:
		return &Done{Err: err}
	}
}
