package actors

import (
	"runtime"
	"sync"

	"kagami/internal/parallel"
)

const (
	// mailboxThroughput is how many messages an actor handles before it yields.
	mailboxThroughput = 300
	// crowdWorkersMax is the number of mailboxes that a [CrowdDispatcher] runs at once.
	crowdWorkersMax = 256
)

// dispatcher runs a mailbox in a new goroutine, like protoactor's default.
type dispatcher struct{}

func (dispatcher) Throughput() int { return mailboxThroughput }

func (dispatcher) Schedule(run func()) {
	go func() {
		parallel.GrowStack()
		run()
	}()
}

// CrowdDispatcher runs the mailboxes of actors that exist once for each partition, a limited number at a time. One
// event can wake all of them. With a goroutine for each, the journal's heartbeats would wait behind them in Go's run
// queue, until the node counts as isolated. The actors must not wait for each other in Receive. The zero value is
// ready for use.
type CrowdDispatcher struct {
	dispatcher

	mu      sync.Mutex
	workers int
	waiting []func()
}

// Schedule implements protoactor's Dispatcher. It does not block.
func (d *CrowdDispatcher) Schedule(run func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.workers == crowdWorkersMax {
		d.waiting = append(d.waiting, run)
		return
	}
	d.workers++
	d.dispatcher.Schedule(func() {
		run()
		for next := d.take(); next != nil; next = d.take() {
			runtime.Gosched() // each worker would otherwise use a whole time slice
			next()
		}
	})
}

// take returns the mailbox that has waited longest. If it returns nil, the worker must end.
func (d *CrowdDispatcher) take() func() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.waiting) == 0 {
		d.waiting = nil
		d.workers--
		return nil
	}
	run := d.waiting[0]
	d.waiting = d.waiting[1:]
	return run
}
