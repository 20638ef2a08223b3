//go:build !linux

package broker

import (
	"errors"

	"kagami/persistence"
)

const haveSendfile = false

// sendfile exists only so that the package compiles on systems other than Linux. It is never
// called, because haveSendfile is false there.
func (w *frameWriter) sendfile(*persistence.Chunk) error { return errors.ErrUnsupported }
