package bus

import "errors"

var (
	// ErrNoResponders: nobody serves the subject. A node that isn't there, or no
	// leader of that shard at the moment.
	ErrNoResponders = errors.New("nobody serves this subject")
	// ErrNoLeader means that JetStream has no leader that is in contact with a quorum.
	ErrNoLeader = errors.New("the journal has no leader with a quorum")
	// ErrHandler: the serving side failed; the text says how.
	ErrHandler = errors.New("handler failed")
	// ErrUnknownActor: the node has no actor of that name.
	ErrUnknownActor = errors.New("unknown actor")
	// ErrNotReady: the actor is loading or restarting; ask again.
	ErrNotReady = errors.New("actor is not ready")
)
