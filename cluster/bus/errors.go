package bus

import "errors"

var (
	// ErrNoResponders means that no handler is subscribed to a subject, because the target node is
	// down or the coordinator's partition has no leader.
	ErrNoResponders = errors.New("no responders for this subject")
	// ErrNoLeader means that JetStream has no leader that is in contact with a quorum.
	ErrNoLeader = errors.New("the journal has no leader with a quorum")
	// ErrJournalDiskFull means that the embedded JetStream has stopped until its disk has free space.
	ErrJournalDiskFull = errors.New("JetStream has stopped, because the disk is full")
	// ErrHandler means that the handler on the serving node panicked.
	ErrHandler = errors.New("handler failed")
	// ErrNotReady means that the actor is starting or loading. The request can be retried.
	ErrNotReady = errors.New("actor is not ready")
)
