package wire

import "errors"

var (
	// ErrVersion means that the version is outside what this build knows.
	ErrVersion = errors.New("unknown version")
	// ErrMalformed means that the input does not match the schema.
	ErrMalformed = errors.New("malformed message")
	// ErrUnknownType means a record type that this build doesn't know.
	ErrUnknownType = errors.New("unknown record type")
)
