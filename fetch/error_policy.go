package fetch

import (
	"fmt"

	"go.uber.org/zap/zapcore"
)

// errorAction is a worker's reaction to an error code from the source.
type errorAction int8

const (
	// actionBackoff leaves the partition out of requests for mirror.fetch.backoff.ms.
	actionBackoff errorAction = iota + 1
	// actionRefresh backs off and requests a refresh of the source's metadata.
	actionRefresh
	// actionOutOfRange checks whether the source deleted records that were not mirrored yet, or lost
	// records that were.
	actionOutOfRange
	// actionLeader switches to the source leader that the response names.
	actionLeader
	// actionNewSession starts a new fetch session.
	actionNewSession
)

// String returns the action's name for logs.
func (a errorAction) String() string {
	switch a {
	case actionBackoff:
		return "backoff"
	case actionRefresh:
		return "refresh"
	case actionOutOfRange:
		return "out of range"
	case actionLeader:
		return "leader"
	case actionNewSession:
		return "new session"
	default:
		return fmt.Sprintf("Action(%d)", int8(a))
	}
}

// These are error codes of the Kafka protocol.
const (
	codeUnknownTopic        int16 = 3
	codeNotLeader           int16 = 6
	codeFencedLeaderEpoch   int16 = 74
	codeUnknownTopicID      int16 = 100
	codeInconsistentTopicID int16 = 103
)

// errorPolicy specifies how to handle and log one error code.
type errorPolicy struct {
	Code   int16
	Name   string
	Action errorAction
	Level  zapcore.Level
	// CheckID is set if the error can mean that the topic was recreated on the source, so the worker
	// should check whether the topic id has changed.
	CheckID bool
	Why     string
}

// errorPolicies lists the expected Fetch error codes. Any other code causes a backoff.
var errorPolicies = []errorPolicy{
	{
		1, "OFFSET_OUT_OF_RANGE", actionOutOfRange, zapcore.WarnLevel, false,
		"retention overtook the mirror, or the source lost data",
	},
	{
		2, "CORRUPT_MESSAGE", actionBackoff, zapcore.ErrorLevel, false,
		"the source failed to read its log; a retry may succeed",
	},
	{87, "INVALID_RECORD", actionBackoff, zapcore.ErrorLevel, false, "as CORRUPT_MESSAGE"},
	{
		codeUnknownTopic, "UNKNOWN_TOPIC_OR_PARTITION", actionRefresh, zapcore.WarnLevel, true,
		"the metadata refresh detects a deleted topic",
	},
	{codeUnknownTopicID, "UNKNOWN_TOPIC_ID", actionRefresh, zapcore.WarnLevel, true, "as UNKNOWN_TOPIC_OR_PARTITION"},
	{
		codeInconsistentTopicID, "INCONSISTENT_TOPIC_ID", actionRefresh, zapcore.WarnLevel, true,
		"as UNKNOWN_TOPIC_OR_PARTITION",
	},
	{5, "LEADER_NOT_AVAILABLE", actionRefresh, zapcore.WarnLevel, false, "a leader election is in progress"},
	{9, "REPLICA_NOT_AVAILABLE", actionRefresh, zapcore.WarnLevel, false, "a leader election is in progress"},
	{codeNotLeader, "NOT_LEADER_OR_FOLLOWER", actionLeader, zapcore.InfoLevel, false, "the leader moved"},
	{
		codeFencedLeaderEpoch, "FENCED_LEADER_EPOCH", actionLeader, zapcore.InfoLevel, false,
		"the leader epoch in the request is stale",
	},
	{75, "UNKNOWN_LEADER_EPOCH", actionBackoff, zapcore.InfoLevel, false, "the source broker's metadata is stale"},
	{29, "TOPIC_AUTHORIZATION_FAILED", actionBackoff, zapcore.ErrorLevel, false, "access may be granted later"},
	{
		56, "KAFKA_STORAGE_ERROR", actionBackoff, zapcore.WarnLevel, false,
		"a source disk failed; the source will elect another leader",
	},
	{70, "FETCH_SESSION_ID_NOT_FOUND", actionNewSession, zapcore.DebugLevel, false, "the source evicted our session"},
	{71, "INVALID_FETCH_SESSION_EPOCH", actionNewSession, zapcore.DebugLevel, false, "a response was lost"},
	{
		106, "FETCH_SESSION_TOPIC_ID_ERROR", actionNewSession, zapcore.DebugLevel, false,
		"names and ids may not be mixed in a session",
	},
	{109, "OFFSET_MOVED_TO_TIERED_STORAGE", actionBackoff, zapcore.WarnLevel, false, "not expected for consumers"},
	{
		35, "UNSUPPORTED_VERSION", actionBackoff, zapcore.WarnLevel, false,
		"the source was downgraded; a new connection negotiates again",
	},
}

func policyFor(code int16) errorPolicy {
	for _, r := range errorPolicies {
		if r.Code == code {
			return r
		}
	}
	return errorPolicy{
		Code:   code,
		Name:   "other",
		Action: actionBackoff,
		Level:  zapcore.WarnLevel,
		Why:    "not in the table",
	}
}
