package metadata

import "errors"

var (
	// ErrClosed is returned after [Store.Close].
	ErrClosed = errors.New("metadata store is closed")
	// ErrUnknownRecord means that another build wrote a record type or version that this one
	// does not know. Replay stops, because skipping the record would lose a change.
	ErrUnknownRecord = errors.New("unknown metadata record")
	// ErrBadRecord means that a record contradicts the current metadata, such as a partition of a
	// topic that does not exist.
	ErrBadRecord = errors.New("inconsistent metadata record")
	// ErrMissed means that the metadata log no longer has records that this node has yet to apply.
	// This happens when a lagging node has copied the log from a peer. The node then needs the
	// peer's snapshot too.
	ErrMissed = errors.New("the metadata log starts after the last applied offset")
	// ErrStale means that a change was ignored because a newer controller had taken over.
	ErrStale = errors.New("metadata change from a stale controller epoch")
)
