package messages

import "errors"

// Errors that are reported to clients. Components wrap them with details, and package broker maps
// them to Kafka error codes. Nodes identify these errors to each other by their text (see
// NewStatus in messages/proto), so the texts must not change.
var (
	ErrUnknownTopicOrPartition = errors.New("unknown topic or partition")
	ErrUnknownTopicID          = errors.New("unknown topic id")
	ErrInconsistentTopicID     = errors.New("inconsistent topic id")
	ErrInvalidTopic            = errors.New("invalid topic")
	ErrTopicExists             = errors.New("topic already exists")
	ErrInvalidPartitions       = errors.New("invalid number of partitions")
	ErrInvalidReplication      = errors.New("invalid replication factor")
	ErrInvalidAssignment       = errors.New("invalid replica assignment")
	ErrNoReassignment          = errors.New("no reassignment in progress")
	ErrInvalidConfig           = errors.New("invalid config")
	ErrInvalidRequest          = errors.New("invalid request")
	ErrInvalidRegex            = errors.New("invalid regular expression")
	ErrPolicyViolation         = errors.New("policy violation")
	ErrUnsupportedVersion      = errors.New("unsupported version")
	ErrBrokerNotRegistered     = errors.New("broker is not registered")
	ErrNotController           = errors.New("not the controller")
	ErrNotCoordinator          = errors.New("not the coordinator")
	ErrCoordinatorLoading      = errors.New("coordinator is loading")
	ErrCoordinatorNotAvailable = errors.New("coordinator not available")
	ErrNotLeader               = errors.New("not the leader")
	ErrFencedLeaderEpoch       = errors.New("fenced leader epoch")
	ErrUnknownLeaderEpoch      = errors.New("unknown leader epoch")
	ErrTimedOut                = errors.New("request timed out")
	ErrStorage                 = errors.New("storage error")
	ErrThrottled               = errors.New("throttled")
	ErrFeatureUpdate           = errors.New("feature update failed")
	ErrInvalidUpdateVersion    = errors.New("invalid update version")
	ErrSettingsChanged         = errors.New("decided on what has changed meanwhile")

	// ErrLowDiskSpace rejects records that would use a disk's reserve. Nothing was stored. Producers
	// receive it as KAFKA_STORAGE_ERROR, which they retry.
	ErrLowDiskSpace = errors.New("low disk space")

	// ErrReadOnlyTopic rejects a write to a mirror topic that is not STOPPED. Producers receive it
	// as POLICY_VIOLATION, because they do not know KIP-1279's error code.
	ErrReadOnlyTopic        = errors.New("READ_ONLY_TOPIC")
	ErrInvalidMirrorName    = errors.New("invalid cluster mirror name")
	ErrMirrorExists         = errors.New("cluster mirror already exists")
	ErrUnknownMirror        = errors.New("unknown cluster mirror")
	ErrTopicInMirror        = errors.New("topic is already in a cluster mirror")
	ErrTopicNotInMirror     = errors.New("topic is in another cluster mirror")
	ErrAlreadyPaused        = errors.New("mirror topic is already paused")
	ErrNotPaused            = errors.New("mirror topic is not paused")
	ErrBeingStopped         = errors.New("mirror topic is being stopped")
	ErrMirrorNotEmpty       = errors.New("cluster mirror is not empty")
	ErrInvalidMirrorStates  = errors.New("invalid cluster mirror states")
	ErrMirrorNotAuthorized  = errors.New("cluster mirror authorization failed")
	ErrTopicNotAuthorized   = errors.New("topic authorization failed")
	ErrClusterNotAuthorized = errors.New("cluster authorization failed")
	//nolint:staticcheck // Kafka's own text, which tools show
	ErrSecurityDisabled = errors.New("No Authorizer is configured.")
)

// Errors of the group coordinator.
var (
	ErrGroupNotAuthorized     = errors.New("group authorization failed")
	ErrInvalidGroupID         = errors.New("invalid group id")
	ErrUnknownGroup           = errors.New("group id not found")
	ErrNonEmptyGroup          = errors.New("group is not empty")
	ErrGroupSubscribed        = errors.New("group is subscribed to the topic")
	ErrGroupFull              = errors.New("group has reached its maximum size")
	ErrUnknownMember          = errors.New("unknown member")
	ErrMemberIDRequired       = errors.New("member id required")
	ErrFencedInstance         = errors.New("fenced instance id")
	ErrIllegalGeneration      = errors.New("illegal generation")
	ErrInconsistentProtocol   = errors.New("inconsistent group protocol")
	ErrInvalidSessionTimeout  = errors.New("invalid session timeout")
	ErrRebalanceInProgress    = errors.New("rebalance in progress")
	ErrOffsetMetadataTooLarge = errors.New("offset metadata too large")
	ErrUnstableOffset         = errors.New("an open transaction has pending offset commits")
	ErrFencedMemberEpoch      = errors.New("fenced member epoch")
	ErrStaleMemberEpoch       = errors.New("stale member epoch")
	ErrUnreleasedInstance     = errors.New("unreleased instance id")
	ErrUnsupportedAssignor    = errors.New("unsupported assignor")
)

// Errors of the transaction coordinator and of transactional writes.
var (
	ErrProducerFenced           = errors.New("producer is fenced")
	ErrInvalidProducerIDMapping = errors.New("invalid producer id mapping")
	ErrConcurrentTransactions   = errors.New("concurrent transactions")
	ErrInvalidTxnState          = errors.New("invalid transaction state")
	ErrInvalidTxnTimeout        = errors.New("invalid transaction timeout")
	ErrTransactionAbortable     = errors.New("transaction has to be aborted")
	ErrTransactionalIDNotFound  = errors.New("transactional id not found")
	ErrTxnNotAuthorized         = errors.New("transactional id authorization failed")
	ErrTxnCoordinatorFenced     = errors.New("transaction coordinator is fenced")
)

// ErrTooLarge means that a message exceeds what nodes can send to each other. Retrying
// does not help.
var ErrTooLarge = errors.New("message is too large to send between nodes")

// ErrNotEnoughReplicas means that fewer than min.insync.replicas replicas could store an append.
// Nothing was appended.
var ErrNotEnoughReplicas = errors.New("not enough in-sync replicas")
