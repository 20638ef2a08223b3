// Package wakeup tells a goroutine that it has work to do, without blocking the sender.
package wakeup

import "context"

// Send signals ch, which must have a buffer of one. Signals that the goroutine has not received yet
// count as one.
func Send(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Receive waits for a signal on ch, and returns false if ctx is cancelled.
func Receive(ctx context.Context, ch <-chan struct{}) bool {
	select {
	case <-ctx.Done():
	case <-ch:
	}
	return ctx.Err() == nil
}
