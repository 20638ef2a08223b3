// Package parallel runs a function for many items with limited concurrency.
package parallel

import "sync"

// For calls f(0) to f(n-1) in at most limit goroutines, and waits for all calls.
func For(n, limit int, f func(i int)) {
	if n == 1 {
		f(0)
		return
	}
	next := make(chan int)
	var workers sync.WaitGroup
	for range min(n, limit) {
		workers.Go(func() {
			for i := range next {
				f(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	workers.Wait()
}
