package batch

import "errors"

var (
	// ErrCorrupt means that a batch is incomplete or invalid.
	ErrCorrupt = errors.New("corrupt data")

	// ErrTooLarge means that a batch decompresses to more bytes than the caller allows.
	ErrTooLarge = errors.New("too large")

	// ErrCompressed is returned by [Records] for a compressed batch.
	ErrCompressed = errors.New("batch is compressed")
)
