package failover

import (
	"errors"
	"fmt"
	"strings"

	"kagami/internal/escape"
)

// The kinds of [Error]. Any other error before the stop leaves the mirror running. An error that comes
// with a [Report] means that the topics are writable, but a later step must be repeated, unless that is the
// report of a dry run.
var (
	// ErrNoTopics means that a pattern selects no topic. Nothing was changed.
	ErrNoTopics = errors.New("no topic is selected")
	// ErrWrongDestination means that the selected topics cannot move to the cluster that the options name, or that the
	// options leave the direction open. Nothing was changed.
	ErrWrongDestination = errors.New("the topics cannot move there")
	// ErrNotPermitted means that a check has found an ACL that the caller lacks. Nothing was changed.
	ErrNotPermitted = errors.New("the user lacks a permission")
	// ErrCannotRewind means that the time of a rewind is not available for some topics. Nothing was changed.
	ErrCannotRewind = errors.New("the topics cannot be rewound")
	// ErrSplitsTransactions means that the selection has only some of the topics of a consistent point. Its
	// reasons are the missing topics. Nothing was changed.
	ErrSplitsTransactions = errors.New("the topics share transactions with others")
	// ErrWouldLose means that a switchover cannot be lossless until someone acts, for example because a partition
	// is paused or a group needs records that the copy lacks. Nothing was changed.
	ErrWouldLose = errors.New("the switchover would lose records")
	// ErrNotReady means that a dry run has found something other than clients for which a switchover would wait, such
	// as a target that cannot take over.
	ErrNotReady = errors.New("the clusters are not ready for a switchover")
	// ErrNotDrained means that the context ended before the source was idle and the copy complete. The
	// mirror keeps running.
	ErrNotDrained = errors.New("the source is not drained")
	// ErrStopPending means that the stop may have taken effect, or still may. Repeat the call.
	ErrStopPending = errors.New("the topics are not writable yet")
	// ErrMovedAway means that mirroring has stopped, but some topics stay read-only because a
	// switchover has moved them to another cluster.
	ErrMovedAway = errors.New("topics have moved to another cluster")
	// ErrSourceInUse means that the topics are writable, but the source accepted writes too late for
	// them to be copied. It comes with a [Report].
	ErrSourceInUse = errors.New("a client is still using the source")
)

// Error is a failure that a program can act on. With errors.Is, it matches its Kind and its cause, such
// as context.DeadlineExceeded. Its text is meant for operators and names the commands that help.
type Error struct {
	Kind    error    // one of this package's Err values
	Reasons []string // the topics, partitions or groups that are in the way; several can share a reason
	err     error
}

func newError(kind error, reasons []string, format string, args ...any) error {
	return &Error{Kind: kind, Reasons: reasons, err: fmt.Errorf(format, args...)}
}

// Error returns the message, with up to 20 reasons on lines of their own.
func (e *Error) Error() string { return e.err.Error() }

// Unwrap returns the kind and the cause.
func (e *Error) Unwrap() []error { return []error{e.Kind, e.err} }

// bulletList formats up to 20 items as indented lines, each preceded by a line break.
func bulletList(items []string) string {
	const shownMax = 20
	var b strings.Builder
	for _, item := range items[:min(len(items), shownMax)] {
		b.WriteString("\n  " + escape.OneLine(item))
	}
	if len(items) > shownMax {
		fmt.Fprintf(&b, "\n  and %d more", len(items)-shownMax)
	}
	return b.String()
}
