package fetch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fetch/auth"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

var (
	// ErrCorrupt means that a fetched batch is invalid. A [CorruptError] has the details.
	ErrCorrupt = batch.ErrCorrupt
	// ErrTopicRecreated means that the source topic now has a different topic id. It is not
	// retried, because an operator must decide which data to keep.
	ErrTopicRecreated = errors.New("topic was recreated on the source")
	// ErrSourceRange means that the source rejects an offset that lies within its log.
	ErrSourceRange = errors.New("source rejects an offset that is within its log")
	// ErrUnsupported means that the source does not support the request.
	ErrUnsupported = errors.New("not supported by the remote cluster")
	// ErrMirrorLoop means that the topic is itself a mirror topic on the source, or that the
	// source is this cluster. It is not retried.
	ErrMirrorLoop = errors.New("mirror loop")
	// ErrLoopUnknown means that a mirror loop cannot be ruled out: missing ACLs or a disabled feature
	// hide which topics the source cluster itself mirrors.
	ErrLoopUnknown = errors.New("the source does not disclose whether it mirrors the topic")
	// ErrMirrorMoving means that the source cluster mirrors the partition itself, but no source
	// broker reports the partition's state, typically during a leader change. Without that state, it
	// is unknown up to which epoch the two logs agree, so the local log must not be truncated yet.
	ErrMirrorMoving = errors.New("no source broker currently reports the state of the mirrored partition")
	// ErrOtherCluster means that a source broker's address now leads to a different cluster.
	ErrOtherCluster = errors.New("the broker belongs to another cluster, not to the mirror's source")
	// ErrWrongCluster means that the cluster at the source's address does not have the stored cluster id.
	ErrWrongCluster = errors.New("not the source of this mirror")
	// ErrClosed means that the Worker or Source has been closed.
	ErrClosed = errors.New("the fetcher or its connection is closed")
)

// CorruptError describes an invalid batch in a source partition.
type CorruptError struct {
	TopicPartition messages.TopicPartition
	Offset         int64 // base offset of the batch, or the fetch offset if that is unknown
	Reason         string
	cause          error // if not nil, the error that Reason describes
}

// Error returns the partition, the offset and the reason.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("corrupt batch of %s at offset %d: %s", e.TopicPartition, e.Offset, e.Reason)
}

// Is makes errors.Is(err, ErrCorrupt) true.
func (e *CorruptError) Is(target error) bool { return errors.Is(ErrCorrupt, target) }

// Unwrap returns the reason as an error, if there is one.
func (e *CorruptError) Unwrap() error { return e.cause }

// CodeError is a Kafka error code in a response from the source.
type CodeError struct {
	Request string // for example "Fetch"
	Code    int16
	Text    string // error message from the source; may be empty
}

// Error returns the request, the name of the error code and the source's message.
func (e *CodeError) Error() string {
	out := fmt.Sprintf("%s failed on the remote cluster with %s (%d)", e.Request, wire.ErrorName(e.Code), e.Code)
	if e.Text != "" {
		out += ": " + e.Text
	}
	return out
}

// Is matches the kerr error that has the same code.
func (e *CodeError) Is(target error) bool {
	k, ok := errors.AsType[*kerr.Error](target)
	return ok && k.Code == e.Code
}

func codeError(request string, code int16, text *string) error {
	if code == 0 {
		return nil
	}
	e := &CodeError{Request: request, Code: code}
	if text != nil {
		e.Text = *text
	}
	return e
}

// Retriable reports whether a retry can succeed without action by this cluster's operator.
func Retriable(err error) bool {
	switch {
	case err == nil, isHold(err):
		return false
	case errors.Is(err, ErrTopicRecreated), errors.Is(err, ErrMirrorLoop):
		return false // An operator must decide which topic to keep.
	case errors.Is(err, messages.ErrInvalidConfig):
		return false // The mirror's config must be corrected first.
	case errors.Is(err, ErrUnsupported), errors.Is(err, kerr.UnsupportedVersion):
		return false // The source must be upgraded first.
	case errors.Is(err, context.Canceled), errors.Is(err, ErrClosed):
		return false // The caller is shutting down.
	}
	// All other errors can be transient. Credentials and ACLs can change on the source, and
	// another replica may have an intact copy of a corrupt batch.
	return true
}

func isHold(err error) bool {
	_, held := errors.AsType[*messages.HoldError](err)
	return held
}

// IsConnection reports whether err is a network, DNS, TLS or authentication failure, as opposed to
// an error response from the source.
func IsConnection(err error) bool {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, ErrClosed) {
		return false
	}
	_, isConn := errors.AsType[*ConnectionError](err)
	return isConn
}

// IsLoginFailure reports whether err is a failure of TLS, of authentication or of the service that issues the
// credentials. It does not mean that the source is down.
func IsLoginFailure(err error) bool {
	return auth.IsFailure(err) || auth.IsIssuerFailure(err) || auth.Advice(err) != "" ||
		isAny(err, messages.ErrInvalidConfig, errWrongProtocol)
}

// IsLeaderChange reports whether a fetch can get err while a broker restarts or a leader moves, on either cluster. A
// source that is down causes the same errors, so only the mirror's rounds can tell the two apart.
func IsLeaderChange(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok && IsConnection(err) {
		return op.Op == "dial" || op.Op == "read" || op.Op == "write" // the others are TLS alerts
	}
	return isAny(err, io.EOF, io.ErrUnexpectedEOF, kerr.NotLeaderForPartition, kerr.LeaderNotAvailable,
		kerr.ReplicaNotAvailable,
		kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch, messages.ErrNotLeader, messages.ErrFencedLeaderEpoch)
}

// IsUnknownToLeader reports whether a fetch failed because the broker does not know the topic, by name or by ID.
func IsUnknownToLeader(err error) bool {
	return isAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID)
}

// IsTransient reports whether a request failed for a reason that says nothing about what the source permits or
// supports, such as the restart of a broker.
func IsTransient(err error) bool {
	if code, ok := errors.AsType[*CodeError](err); ok {
		return kerr.IsRetriable(kerr.ErrorForCode(code.Code))
	}
	return IsConnection(err) || isAny(err, context.Canceled, context.DeadlineExceeded, ErrClosed)
}

// ConnectionError means that a request to the source received no response.
type ConnectionError struct {
	Address string // host:port of the broker, or the bootstrap list
	Request string
	Err     error
}

// Error includes the broker's advertised address, which helps to diagnose a listener that is
// unreachable from this node.
func (e *ConnectionError) Error() string {
	out := fmt.Sprintf("%s to %s: %v", e.Request, e.Address, ExplainClosed(e.Err))
	if advice := auth.Advice(e.Err); advice != "" {
		out += " (" + advice + ")"
	}
	return out
}

// Unwrap returns the underlying error.
func (e *ConnectionError) Unwrap() error { return e.Err }

// ExplainClosed replaces kgo's error about a connection that was closed at once, whose text blames only the
// settings. It returns other errors unchanged.
func ExplainClosed(err error) error {
	if _, closed := errors.AsType[*kgo.ErrFirstReadEOF](err); closed {
		return errClosedAtOnce
	}
	return err
}

var errNotInResponse = errors.New("the response lacks the requested item")

// IsUnknownTopic reports whether the source returned UNKNOWN_TOPIC_OR_PARTITION. A broker with
// stale metadata returns that too, so list all topics before concluding that the topic was
// deleted.
func IsUnknownTopic(err error) bool {
	code, ok := errors.AsType[*CodeError](err)
	return ok && code.Code == codeUnknownTopic
}
