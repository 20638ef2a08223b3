package stream

import "errors"

var (
	// ErrExists means that a stream with the same name and a different configuration exists.
	ErrExists = errors.New("stream already exists")
	// ErrTooFewServers means that not enough servers are connected to hold a stream's replicas.
	ErrTooFewServers = errors.New("too few servers")
	// ErrOutcomeUnknown: a message was published and may be stored or not.
	ErrOutcomeUnknown = errors.New("outcome is unknown")
	// ErrNoStream: the journal has no stream of that name.
	ErrNoStream = errors.New("no such journal")
)
