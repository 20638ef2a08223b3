package stream

import "errors"

var (
	// ErrExists means that a stream with the same name and a different configuration exists.
	ErrExists = errors.New("stream already exists")
	// ErrTooFewServers means that not enough servers are connected to hold a stream's replicas.
	ErrTooFewServers = errors.New("too few servers")
	// ErrOutcomeUnknown means that a published message may or may not have been stored.
	ErrOutcomeUnknown = errors.New("outcome is unknown")
	// ErrNoStream means that the named stream does not exist.
	ErrNoStream = errors.New("no such journal")
)
