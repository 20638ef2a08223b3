//go:build !linux

package broker

import "kagami/persistence"

const haveSendfile = false

// sendfile exists only so that the package compiles on systems other than Linux. It is never
// called, because haveSendfile is false there.
func (w *frameWriter) sendfile(c *persistence.Chunk) error { return w.writeFile(c) }
