package journal

import "sync/atomic"

// WindowBytesMax is the default size of a Window.
const WindowBytesMax = 4 << 20

// Window limits the bytes that all proposers of a node have in flight. Their messages share one
// queue in the NATS server, so without a limit they would delay the node's heartbeats. It is safe
// for concurrent use.
type Window struct {
	max  int64
	used atomic.Int64
}

// NewWindow returns a window of the given size. Zero selects WindowBytesMax.
func NewWindow(bytes int64) *Window {
	if bytes <= 0 {
		bytes = WindowBytesMax
	}
	return &Window{max: bytes}
}

// Fits reports whether the window has space for a message of the given size.
func (w *Window) Fits(bytes int) bool { return w.used.Load()+int64(bytes) <= w.max }

// Used returns the bytes in flight. The result can exceed the limit, because a proposer with
// nothing in flight may always send one message. Otherwise messages stuck on a stream without a
// leader could use up the limit and block all other streams.
func (w *Window) Used() int64 { return w.used.Load() }

func (w *Window) add(bytes int) { w.used.Add(int64(bytes)) }
