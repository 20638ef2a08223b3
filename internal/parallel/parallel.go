// Package parallel runs a function for many items with limited concurrency, or once for many concurrent callers.
package parallel

import (
	"runtime"
	"sync"
	"sync/atomic"
)

// For calls f(0) to f(n-1) in at most limit goroutines, and waits for all calls.
func For(n, limit int, f func(i int)) {
	if min(n, limit) == 1 {
		for i := range n {
			f(i)
		}
		return
	}
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min(n, limit) {
		workers.Go(func() {
			GrowStack()
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				f(i)
			}
		})
	}
	workers.Wait()
}

// GrowStack gives a new goroutine the stack that a message, a job or an append usually needs. The runtime would
// otherwise double it several times, and adjust all frames each time, which took an eighth of a failover's CPU time.
//
//go:noinline
func GrowStack() {
	var frame [12 << 10]byte
	runtime.KeepAlive(&frame)
}
