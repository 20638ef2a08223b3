package actors

import (
	"cmp"
	"errors"

	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/messages/wire"
)

// errorCodes lists the Kafka error codes in the responses to ReadMirrorStates, WriteMirrorStates and
// BumpLeaderEpochs. The first match counts.
var errorCodes = []struct {
	err  error
	code int16
}{
	{messages.ErrFencedLeaderEpoch, 74},
	{messages.ErrInvalidMirrorStates, wire.CodeInvalidClusterMirrorStates},
	{messages.ErrNotCoordinator, 16},
	{messages.ErrCoordinatorLoading, 14},
	{messages.ErrTimedOut, 7},
	{messages.ErrUnsupportedVersion, 35},
	{messages.ErrNotController, 41},
	{messages.ErrStorage, 56},
	{messages.ErrInvalidRequest, 42},
	{messages.ErrCoordinatorNotAvailable, 15},
	{messages.ErrUnknownTopicOrPartition, 3},
	{messages.ErrUnknownTopicID, 100},
}

// ErrorCode returns the code for err in a KIP-1279 response to another node: 0 for nil, and -1
// (UNKNOWN_SERVER_ERROR) for an error that has none.
func ErrorCode(err error) int16 {
	if err == nil {
		return 0
	}
	for _, e := range errorCodes {
		if errors.Is(err, e.err) {
			return e.code
		}
	}
	return -1
}

// ErrorForCode is the inverse of [ErrorCode]. text is the response's message, and may be empty.
func ErrorForCode(code int16, text string) error {
	for _, e := range errorCodes {
		if e.code == code {
			s := pb.NewStatus(e.err)
			s.Message = cmp.Or(text, s.GetMessage())
			s.KafkaCode = int32(code)
			return s.Err()
		}
	}
	return wire.ErrorForCode(code, text)
}
