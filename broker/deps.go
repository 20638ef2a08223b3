package broker

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/share"
	"kagami/fsm/protection"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// Deps holds the server's interfaces to the rest of the node. All fields are required except
// Authorizer, where nil allows everything. Implementations must be safe for concurrent use.
//
// Errors should wrap a sentinel from package messages or persistence. Any other error is logged
// and returned to the client as UNKNOWN_SERVER_ERROR.
type Deps struct {
	Partitions   Partitions
	Images       Images
	Controller   Controller
	Mirrors      Mirrors
	Planner      Planner
	Targets      Targets
	Rewinds      Rewinds
	History      History
	Quarantine   Quarantine
	Bus          Bus
	Groups       Groups
	Shares       Shares
	Transactions Transactions
	Authorizer   Authorizer
	Secrets      *secrets.Ring // decrypts SCRAM credentials; nil if the node has no keys
}

// Partition is a local replica of a partition. Only the leader accepts writes.
type Partition interface {
	// Log returns the log for reading. Writes must use the methods below.
	Log() persistence.Log
	State() persistence.ReplicaState
	// AppendClient appends producers' validated batches in order, and sets the result of each append.
	// It may modify them in place. A *persistence.DuplicateError means that a batch was already stored
	// at the offsets it carries. The caller reuses the batches as soon as the call returns.
	AppendClient(ctx context.Context, appends ...*persistence.ClientAppend)
	// GuardTxn returns a verification guard (KIP-890), or nil if the transaction is already open
	// in this partition. Take the guard before contacting the coordinator, pass it as
	// ClientAppend.Txn, and free it with ReleaseTxn.
	GuardTxn(p txns.Producer, v txns.Version, sequence int32) *persistence.TxnGuard
	ReleaseTxn(id int64, guard *persistence.TxnGuard)
	// HoldsTxn reports whether p's transaction is open in this partition, or guard (from GuardTxn)
	// has not been invalidated since, for example by a transaction marker.
	HoldsTxn(p txns.Producer, guard *persistence.TxnGuard) bool
	// DeleteRecords durably advances the log start offset. mirror is that of the topic, or empty.
	DeleteRecords(ctx context.Context, offset int64, mirror string, by messages.Requester) error
	// Watch calls f whenever the high watermark, log start offset, leader epoch, append mode (see
	// messages.Mode) or read-only flag changes, until cancel is called. f must not block.
	Watch(f func()) (cancel func())
}

// Partitions finds this node's replicas.
type Partitions interface {
	// Partition returns the leader replica. Its error wraps ErrNotLeader,
	// ErrUnknownTopicOrPartition or, if a non-zero id does not match, ErrUnknownTopicID.
	Partition(tp messages.TopicPartition, id messages.TopicID) (Partition, error)
	// Follower returns a replica that consumers may read although it is not the leader. It returns
	// false if the replica is missing, out of sync or cut off from the journal.
	Follower(key messages.PartitionKey) (Partition, bool)
}

// Images provides the latest metadata image that this node has applied.
type Images interface {
	Image() *metadata.Image
	// WaitFor blocks until this node has applied the metadata log up to offset, including opening
	// the logs of new partitions.
	WaitFor(ctx context.Context, offset int64) error
	// WaitForStops is like WaitFor, but of the changes to partitions it waits only for the stops of
	// mirror topics.
	WaitForStops(ctx context.Context, offset int64) error
}

// Controller submits metadata changes to the active controller, which may be on another node.
type Controller interface {
	Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
}

// Mirrors gives access to mirror partitions. Describe and State report only on partitions that this
// node leads. CheckStart, CheckDelete and Recover contact other nodes.
type Mirrors interface {
	// Describe lists the partitions of a mirror that this node leads, in any order.
	// It doesn't block on the network.
	Describe(ctx context.Context, mirror string) ([]protection.MirrorPartition, error)
	// IsStopping reports whether this node leads a partition of a stopped topic of the mirror that is not writable yet.
	IsStopping(mirror string) bool
	// State returns the state of a partition that this node leads, or StateUnknown if it has not
	// been loaded.
	State(tp messages.TopicPartition) messages.State
	// FinalOffsetSync makes a last, time-limited attempt to copy consumer group offsets from the
	// source before a failover. It returns how recently each topic's offsets were synced, omitting
	// topics for which that is unknown.
	FinalOffsetSync(ctx context.Context, mirror string, newer messages.NewerOffsets) map[string]messages.OffsetSync
	// Report returns the mirror's risks and notes, or nil unless this node coordinates the
	// mirror. The caller may modify the result.
	Report(mirror string) *protection.Report
	// Upstream answers a cluster that mirrors the mirror's topics from this one. It can wait briefly for the source.
	Upstream(ctx context.Context, q messages.UpstreamQuery) messages.Upstream
	// CheckStart reports, for each topic of cmd in order, whether it may start.
	CheckStart(ctx context.Context, cmd messages.StartMirrorTopics) []messages.StartCheck
	// CheckDelete checks that all of the mirror's partitions are STOPPED, and returns the leader
	// epoch of each partition's last mirrored batch, by topic. On failure, its error wraps
	// ErrInvalidMirrorStates or the coordinator's error.
	CheckDelete(ctx context.Context, mirror string) (map[string]messages.Epochs, error)
	// Recover retries the FAILED partitions of the topics and returns one item per topic, in
	// order. The caller checks that the topics belong to the mirror.
	Recover(ctx context.Context, request messages.RecoverMirrorTopics) []messages.Item
}

// Planner predicts the effects of mirroring without changing anything.
type Planner interface {
	// PlanStart reports what starting to mirror would truncate from each partition that matches
	// the patterns. It omits partitions that another node leads.
	PlanStart(ctx context.Context, cmd messages.StartMirrorTopics) ([]messages.PlannedStart, error)
	// SourceTopics lists the topics of a mirror's source that match the patterns, except internal ones.
	SourceTopics(ctx context.Context, mirror string, patterns []string) ([]messages.MirrorTopic, error)
	// CheckSource tests whether this node, whose data directory is dir, can mirror from a source.
	CheckSource(ctx context.Context, check messages.SourceCheck, dir LogDir) ([]messages.Finding, error)
	// OpenSource returns a client of m's source with m's credentials. It does not connect yet.
	OpenSource(ctx context.Context, m *metadata.Mirror) (Source, error)
}

// Source is a client of a mirror's source cluster.
type Source interface {
	// Relay sends req to the broker that advertises address, or to any broker if address is empty. It
	// must not connect to any other address. The caller checks the ACLs.
	Relay(ctx context.Context, address string, req kmsg.Request) (kmsg.Response, error)
	Close() error
}

// Targets feeds the mirrors' targets.
type Targets interface {
	// Handle carries out an operator's request, which has been authorized.
	Handle(ctx context.Context, who messages.Requester, req messages.TargetRequest) (messages.TargetReport, error)
	// BeforeStop looks for a promotion that a stop must respect. It gives up after two seconds.
	BeforeStop(ctx context.Context, mirror string)
}

// Rewinds has the mirrors' restore points.
type Rewinds interface {
	// Plan responds to an operator's request, on any node, and changes nothing. The caller checks the ACLs.
	Plan(ctx context.Context, req messages.RewindRequest) (messages.RewindPlan, error)
}

// Quarantine is this node's store of the records that mirroring removed from partitions.
type Quarantine interface {
	List() []messages.QuarantineEntry
	Read(topic, id string, at quarantine.Cursor, committedOnly bool) (quarantine.Page, error)
	Drop(ctx context.Context, topic, id string, by messages.Requester) error
	// NoteRestore tells the audit that a restore has read an entry up to the offset next.
	NoteRestore(ctx context.Context, id string, next int64, by messages.Requester)
}

// History reads the metadata log. *metadata.Store implements it.
type History interface {
	ReadPage(req metadata.PageRequest) (metadata.Page, error)
}

// Bus forwards KIP-1279's inter-broker requests to a mirror's coordinator. Requests and responses
// are encoded v0 bodies without headers.
type Bus interface {
	// ReadMirrorStates and WriteMirrorStates return ErrCoordinatorNotAvailable until the
	// __mirror_state topic exists.
	ReadMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error)
	WriteMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error)
}

// Groups gives access to the group coordinators on this node.
type Groups interface {
	// Handle sends req to the group's coordinator and waits for the response, which can take a
	// full rebalance. It gives up when ctx ends or the disconnected channel is closed. Errors such
	// as ErrNotCoordinator are returned inside the response.
	Handle(ctx context.Context, disconnected <-chan struct{}, req groups.Request) groups.Response
	// List returns the groups that this node coordinates, in any order.
	List(ctx context.Context) ([]groups.Listed, error)
}

// Shares gives access to the share groups that this node coordinates. Their partition states may
// be stored on other nodes. Errors wrap ErrNotCoordinator or ErrUnknownGroup.
type Shares interface {
	share.Store
	Heartbeat(ctx context.Context, r groups.ShareHeartbeat) *groups.ShareHeartbeatResponse
	// LogEnds returns the log end offsets of partitions on any node, and omits those that are unknown.
	LogEnds(ctx context.Context, tps []messages.TopicPartition) map[messages.TopicPartition]int64
	DescribeOffsets(
		ctx context.Context, group string,
	) (*groups.LookupShareResponse, map[groups.ShareKey]groups.ShareState, error)
	// Alter resets the start offsets of partitions, creating the group if necessary.
	Alter(ctx context.Context, group string, set []groups.ShareSet) error
	// DeleteOffsets deletes the group's state for the topics and reports which of them had any.
	DeleteOffsets(ctx context.Context, group string, topics []messages.TopicID) (map[messages.TopicID]bool, error)
	Delete(ctx context.Context, group string) error
}

// Operation is an ACL operation.
type Operation = messages.ACLOperation

// ACL operations that handlers check.
const (
	OpRead            = messages.ACLRead
	OpWrite           = messages.ACLWrite
	OpCreate          = messages.ACLCreate
	OpDelete          = messages.ACLDelete
	OpAlter           = messages.ACLAlter
	OpDescribe        = messages.ACLDescribe
	OpClusterAction   = messages.ACLClusterAction
	OpDescribeConfigs = messages.ACLDescribeConfigs
	OpAlterConfigs    = messages.ACLAlterConfigs
	OpIdempotentWrite = messages.ACLIdempotentWrite
)

// ResourceKind is an ACL resource type.
type ResourceKind = messages.ACLResourceType

// ACL resource types that handlers check.
const (
	KindTopic         = messages.ACLTopic
	KindGroup         = messages.ACLGroup
	KindCluster       = messages.ACLCluster
	KindTxn           = messages.ACLTransactionalID
	KindClusterMirror = messages.ACLClusterMirror
)

// ClusterResourceName is the name of the only resource of KindCluster.
const ClusterResourceName = messages.ACLClusterName

// Authorizer decides whether a client may perform an operation.
type Authorizer interface {
	// Allowed must be fast, because it is called for every topic of every request.
	Allowed(who messages.Requester, op Operation, on ResourceKind, name string) bool
	// AllowedAny reports whether op is allowed on at least one resource of the type.
	AllowedAny(who messages.Requester, op Operation, on ResourceKind) bool
	// AllowedLocally is like Allowed, but ignores the ACLs that mirrors have copied.
	AllowedLocally(who messages.Requester, op Operation, on ResourceKind, name string) bool
	// AllowedThroughCluster reports whether op on the cluster permits op on the topic.
	AllowedThroughCluster(who messages.Requester, op Operation, topic string) bool
}

// AllowAll is an Authorizer that allows everything.
type AllowAll struct{}

// Allowed is always true.
func (AllowAll) Allowed(messages.Requester, Operation, ResourceKind, string) bool { return true }

// AllowedAny is always true.
func (AllowAll) AllowedAny(messages.Requester, Operation, ResourceKind) bool { return true }

// AllowedLocally is always true.
func (AllowAll) AllowedLocally(messages.Requester, Operation, ResourceKind, string) bool { return true }

// AllowedThroughCluster is always true.
func (AllowAll) AllowedThroughCluster(messages.Requester, Operation, string) bool { return true }
