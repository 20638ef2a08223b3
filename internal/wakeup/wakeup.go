// Package wakeup tells a goroutine that it has work to do, without blocking the sender.
package wakeup

// Send signals ch, which must have a buffer of one. Signals that the goroutine has not received yet
// count as one.
func Send(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
