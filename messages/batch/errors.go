package batch

import "errors"

var (
	// ErrCorrupt means that a batch is incomplete or invalid.
	ErrCorrupt = errors.New("corrupt data")

	// ErrCompressed is returned by [Records] for a compressed batch.
	ErrCompressed = errors.New("batch is compressed")
)
