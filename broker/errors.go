package broker

import (
	"context"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/broker/share"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// codeError carries a Kafka error code directly. It is used for protocol errors that have no
// sentinel error in package messages or persistence.
type codeError struct {
	code int16
	text string
}

// Error returns the message, or Kafka's description of the code if there is none.
func (e *codeError) Error() string {
	if e.text != "" {
		return e.text
	}
	if k := kerr.TypedErrorForCode(e.code); k != nil {
		return k.Description
	}
	return "no error"
}

func kafkaError(k *kerr.Error, text string) error { return &codeError{code: k.Code, text: text} }

// readOnlyPrefix starts the message for ErrReadOnlyTopic. Existing clients do not know KIP-1279's
// READ_ONLY_TOPIC code, so the error is sent as POLICY_VIOLATION.
const readOnlyPrefix = "READ_ONLY_TOPIC: "

var codes = []struct {
	is   error
	code int16
}{
	{messages.ErrUnknownTopicOrPartition, kerr.UnknownTopicOrPartition.Code},
	{messages.ErrUnknownTopicID, kerr.UnknownTopicID.Code},
	{messages.ErrInconsistentTopicID, kerr.InconsistentTopicID.Code},
	{messages.ErrInvalidTopic, kerr.InvalidTopicException.Code},
	{messages.ErrTopicExists, kerr.TopicAlreadyExists.Code},
	{messages.ErrInvalidPartitions, kerr.InvalidPartitions.Code},
	{messages.ErrInvalidReplication, kerr.InvalidReplicationFactor.Code},
	{messages.ErrInvalidAssignment, kerr.InvalidReplicaAssignment.Code},
	{messages.ErrNoReassignment, kerr.NoReassignmentInProgress.Code},
	{messages.ErrInvalidConfig, kerr.InvalidConfig.Code},
	{messages.ErrInvalidRequest, kerr.InvalidRequest.Code},
	{messages.ErrInvalidRegex, kerr.InvalidRegularExpression.Code},
	{messages.ErrPolicyViolation, kerr.PolicyViolation.Code},
	{messages.ErrUnsupportedVersion, kerr.UnsupportedVersion.Code},
	{messages.ErrInvalidUpdateVersion, kerr.InvalidUpdateVersion.Code},
	{messages.ErrFeatureUpdate, kerr.FeatureUpdateFailed.Code},
	{messages.ErrBrokerNotRegistered, kerr.BrokerIDNotRegistered.Code},
	{messages.ErrNotController, kerr.NotController.Code},
	{messages.ErrNotCoordinator, kerr.NotCoordinator.Code},
	{messages.ErrCoordinatorLoading, kerr.CoordinatorLoadInProgress.Code},
	{messages.ErrCoordinatorNotAvailable, kerr.CoordinatorNotAvailable.Code},
	{messages.ErrNotLeader, kerr.NotLeaderForPartition.Code},
	{messages.ErrFencedLeaderEpoch, kerr.FencedLeaderEpoch.Code},
	{messages.ErrUnknownLeaderEpoch, kerr.UnknownLeaderEpoch.Code},
	{messages.ErrTimedOut, kerr.RequestTimedOut.Code},
	{messages.ErrNotEnoughReplicas, kerr.NotEnoughReplicas.Code},
	{messages.ErrTooLarge, kerr.MessageTooLarge.Code},
	{messages.ErrStorage, kerr.KafkaStorageError.Code},
	{messages.ErrLowDiskSpace, kerr.KafkaStorageError.Code},
	{messages.ErrThrottled, kerr.ThrottlingQuotaExceeded.Code},
	// Existing clients do not know KIP-1279's READ_ONLY_TOPIC code.
	{messages.ErrReadOnlyTopic, kerr.PolicyViolation.Code},
	{messages.ErrInvalidMirrorName, wire.CodeInvalidClusterMirrorName},
	{messages.ErrMirrorExists, wire.CodeClusterMirrorAlreadyExists},
	{messages.ErrUnknownMirror, wire.CodeUnknownClusterMirror},
	{messages.ErrTopicInMirror, wire.CodeTopicAlreadyInClusterMirror},
	{messages.ErrTopicNotInMirror, wire.CodeTopicNotInClusterMirror},
	{messages.ErrAlreadyPaused, wire.CodeMirrorTopicAlreadyPaused},
	{messages.ErrNotPaused, wire.CodeMirrorTopicNotPaused},
	{messages.ErrBeingStopped, wire.CodeMirrorTopicBeingStopped},
	{messages.ErrMirrorNotEmpty, wire.CodeClusterMirrorNotEmpty},
	{messages.ErrInvalidMirrorStates, wire.CodeInvalidClusterMirrorStates},
	{messages.ErrMirrorNotAuthorized, wire.CodeClusterMirrorAuthorizationFailed},
	{messages.ErrTopicNotAuthorized, kerr.TopicAuthorizationFailed.Code},
	{messages.ErrClusterNotAuthorized, kerr.ClusterAuthorizationFailed.Code},
	{messages.ErrSecurityDisabled, kerr.SecurityDisabled.Code},
	{messages.ErrResourceNotFound, kerr.ResourceNotFound.Code},
	{messages.ErrDuplicateResource, kerr.DuplicateResource.Code},
	{messages.ErrUnacceptableCredential, kerr.UnacceptableCredential.Code},
	{messages.ErrUnsupportedSASL, kerr.UnsupportedSaslMechanism.Code},
	{messages.ErrGroupNotAuthorized, kerr.GroupAuthorizationFailed.Code},
	{messages.ErrInvalidGroupID, kerr.InvalidGroupID.Code},
	{messages.ErrUnknownGroup, kerr.GroupIDNotFound.Code},
	{messages.ErrNonEmptyGroup, kerr.NonEmptyGroup.Code},
	{messages.ErrGroupSubscribed, kerr.GroupSubscribedToTopic.Code},
	{messages.ErrGroupFull, kerr.GroupMaxSizeReached.Code},
	{messages.ErrUnknownMember, kerr.UnknownMemberID.Code},
	{messages.ErrMemberIDRequired, kerr.MemberIDRequired.Code},
	{messages.ErrFencedInstance, kerr.FencedInstanceID.Code},
	{messages.ErrIllegalGeneration, kerr.IllegalGeneration.Code},
	{messages.ErrInconsistentProtocol, kerr.InconsistentGroupProtocol.Code},
	{messages.ErrInvalidSessionTimeout, kerr.InvalidSessionTimeout.Code},
	{messages.ErrRebalanceInProgress, kerr.RebalanceInProgress.Code},
	{messages.ErrOffsetMetadataTooLarge, kerr.OffsetMetadataTooLarge.Code},
	{messages.ErrUnstableOffset, kerr.UnstableOffsetCommit.Code},
	{messages.ErrFencedMemberEpoch, kerr.FencedMemberEpoch.Code},
	{messages.ErrStaleMemberEpoch, kerr.StaleMemberEpoch.Code},
	{messages.ErrUnreleasedInstance, kerr.UnreleasedInstanceID.Code},
	{messages.ErrUnsupportedAssignor, kerr.UnsupportedAssignor.Code},
	{share.ErrNoSession, kerr.ShareSessionNotFound.Code},
	{share.ErrSessionEpoch, kerr.InvalidShareSessionEpoch.Code},
	{share.ErrSessionLimit, kerr.ShareSessionLimitReached.Code},
	{share.ErrNotAcquired, kerr.InvalidRecordState.Code},
	{messages.ErrProducerFenced, kerr.ProducerFenced.Code},
	{messages.ErrInvalidProducerIDMapping, kerr.InvalidProducerIDMapping.Code},
	{messages.ErrConcurrentTransactions, kerr.ConcurrentTransactions.Code},
	{messages.ErrInvalidTxnState, kerr.InvalidTxnState.Code},
	{messages.ErrInvalidTxnTimeout, kerr.InvalidTransactionTimeout.Code},
	{messages.ErrTransactionAbortable, kerr.TransactionAbortable.Code},
	{messages.ErrTransactionalIDNotFound, kerr.TransactionalIDNotFound.Code},
	{messages.ErrTxnNotAuthorized, kerr.TransactionalIDAuthorizationFailed.Code},
	{messages.ErrTxnCoordinatorFenced, kerr.TransactionCoordinatorFenced.Code},
	{persistence.ErrOffsetOutOfRange, kerr.OffsetOutOfRange.Code},
	{metadata.ErrSnapshotGone, kerr.SnapshotNotFound.Code},
	{persistence.ErrOutOfOrderSequence, kerr.OutOfOrderSequenceNumber.Code},
	{persistence.ErrInvalidProducerEpoch, kerr.InvalidProducerEpoch.Code},
	{persistence.ErrInvalidTxnState, kerr.InvalidTxnState.Code},
	{persistence.ErrStorage, kerr.KafkaStorageError.Code},
	// Corruption on the local disk is a storage error. CORRUPT_MESSAGE would wrongly blame the
	// client's request.
	{persistence.ErrCorrupt, kerr.KafkaStorageError.Code},
	// A log is closed when its partition moves or is deleted. NOT_LEADER_OR_FOLLOWER makes the
	// client refresh its metadata.
	{persistence.ErrClosed, kerr.NotLeaderForPartition.Code},
	{persistence.ErrNotFound, kerr.NotLeaderForPartition.Code},
	{context.DeadlineExceeded, kerr.RequestTimedOut.Code},
	{context.Canceled, kerr.RequestTimedOut.Code},
}

// errorCode maps err to a Kafka error code. Unrecognized errors become UNKNOWN_SERVER_ERROR.
// Handlers use request.errorCode instead, which also logs unrecognized errors.
func errorCode(err error) int16 {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*codeError](err); ok {
		return e.code
	}
	for _, c := range codes {
		if errors.Is(err, c.is) {
			return c.code
		}
	}
	return kerr.UnknownServerError.Code
}

// errorText returns the client-facing message for err, or nil. An unrecognized error gets a
// generic message, because its own text may contain local file paths.
func errorText(err error) *string {
	if err == nil {
		return nil
	}
	text := err.Error()
	switch {
	case errorCode(err) == kerr.UnknownServerError.Code:
		text = kerr.UnknownServerError.Description
	case errors.Is(err, messages.ErrReadOnlyTopic) && !strings.HasPrefix(text, readOnlyPrefix):
		text = readOnlyPrefix + text
	}
	return &text
}
