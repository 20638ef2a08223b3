package proxy

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Fault is a kind of network failure.
type Fault int

// The faults that a [Faulty] proxy can inject.
const (
	Open         Fault = iota + 1 // Forward normally.
	BlackHole                     // Keep connections open but forward nothing.
	Reset                         // Reset existing and new connections.
	Slow                          // Forward about 40 KB per second.
	HalfResponse                  // Stall both directions halfway through the next response.
	Drip                          // Forward ten bytes per second.
)

func (f Fault) String() string {
	return [...]string{"?", "open", "black hole", "reset", "slow", "half response", "drip"}[f]
}

const (
	chunk     = 16 << 10
	slowChunk = 600
	slowPause = 15 * time.Millisecond
	dripPause = 100 * time.Millisecond
)

// Faulty is a TCP proxy whose fault and target can be changed at any time.
type Faulty struct {
	*Server

	mu      sync.Mutex
	target  string
	fault   Fault
	changed chan struct{} // closed and replaced when the fault changes, to wake stalled connections
}

// NewFaulty starts a proxy from addr to target. The caller must close it.
func NewFaulty(addr, target string) (*Faulty, error) {
	s, err := Listen(addr)
	if err != nil {
		return nil, err
	}
	p := &Faulty{Server: s, target: target, fault: Open, changed: make(chan struct{})}
	s.Serve(p.serve)
	return p, nil
}

// Set applies a fault to existing and new connections.
func (p *Faulty) Set(f Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fault = f
	close(p.changed)
	p.changed = make(chan struct{})
	if f == Reset {
		p.ResetAll()
	}
}

// SetTarget resets existing connections and forwards new ones to target.
func (p *Faulty) SetTarget(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = target
	p.ResetAll()
}

// Close releases stalled connections and stops the proxy. It is idempotent.
func (p *Faulty) Close() {
	p.Set(Reset)
	p.Server.Close()
}

func (p *Faulty) serve(client net.Conn) {
	if p.waitWhileBlackHole() == Reset {
		reset(client)
		return
	}
	p.mu.Lock()
	target := p.target
	p.mu.Unlock()
	var stalled atomic.Bool
	p.Forward(client, target,
		func(dst, src net.Conn) { p.copyWithFaults(dst, src, &stalled, false) },
		func(dst, src net.Conn) { p.copyWithFaults(dst, src, &stalled, true) })
}

// waitWhileBlackHole blocks while the fault is BlackHole and then returns the current fault.
func (p *Faulty) waitWhileBlackHole() Fault { return p.waitWhile(BlackHole) }

// waitWhile blocks as long as the given fault is active, and returns the fault that is active
// afterwards.
func (p *Faulty) waitWhile(blocking Fault) Fault {
	for {
		p.mu.Lock()
		f := p.fault
		changed := p.changed
		p.mu.Unlock()
		if f != blocking {
			return f
		}
		<-changed
	}
}

// copyWithFaults copies one direction of a connection. Under the HalfResponse fault, it forwards
// half a response and then sets stalled, which also blocks the other direction.
func (p *Faulty) copyWithFaults(dst, src net.Conn, stalled *atomic.Bool, responses bool) {
	defer func() { _ = dst.Close(); _ = src.Close() }()
	buf := make([]byte, chunk)
	for {
		n, err := src.Read(buf)
		for b := buf[:n]; len(b) > 0; {
			part := b
			if stalled.Load() {
				p.waitWhile(HalfResponse)
				stalled.Store(false)
			}
			switch p.waitWhileBlackHole() {
			case Reset:
				return
			case Slow:
				part = b[:min(len(b), slowChunk)]
				time.Sleep(slowPause)
			case Drip:
				part = b[:1]
				time.Sleep(dripPause)
			case HalfResponse:
				if responses {
					part = b[:len(b)/2]
					stalled.Store(true)
				}
			case Open, BlackHole:
			}
			if _, werr := dst.Write(part); werr != nil {
				return
			}
			b = b[len(part):]
		}
		if err != nil {
			return
		}
	}
}
