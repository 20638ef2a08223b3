package targets

import (
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages/sources"
)

// The errors that a request wraps if the user lacks a permission on a topic, a group or a transactional ID.
var (
	ErrTopicDenied           error = kerr.TopicAuthorizationFailed
	ErrGroupDenied           error = kerr.GroupAuthorizationFailed
	ErrTransactionalIDDenied error = kerr.TransactionalIDAuthorizationFailed
)

// ErrDenied means that the user lacks an ACL on the cluster.
var ErrDenied error = kerr.ClusterAuthorizationFailed

// ErrOutOfRange means that a log does not contain the requested offset.
var ErrOutOfRange error = kerr.OffsetOutOfRange

// ErrLogEndMoved means that a leader's log does not end at the expected offset.
var ErrLogEndMoved = errors.New("the log end offset has changed")

// IsRefusal reports whether Kafka has responded with an error that does not pass by itself.
func IsRefusal(err error) bool {
	code, responded := errors.AsType[*kerr.Error](err)
	return (responded && !code.Retriable) || sources.IsDenied(err)
}

// UnknownConfig returns the topic config that err, which may be nil, rejects as unknown, or "". Only this error reveals
// that the target does not support a config.
func UnknownConfig(err error) string {
	_, key, _ := strings.Cut(fmt.Sprint(err), "Unknown topic config name: ")
	return key
}
