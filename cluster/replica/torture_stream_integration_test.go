//go:build integration

package replica

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"kagami/cluster/journal"
)

// tortureStream is an in-memory journal stream for the random fault test. It guarantees only that
// stored messages are retained and delivered in order.
type tortureStream struct {
	x       *torture
	mu      sync.Mutex
	id      int32
	first   uint64
	stored  [][]byte
	bytes   int
	ids     map[string]uint64
	moved   chan struct{}
	stalled bool
	held    []func()
}

// tortureBase returns the number that nodes add to the sequences of a shard's stream.
func tortureBase(shard int32) uint64 {
	if shard < testShards {
		return 0
	}
	return journal.SplitBase(shard)
}

var errTorture = errors.New("injected stream failure")

// store appends a message and returns its sequence. Deduplication sometimes fails on purpose.
func (s *tortureStream) store(id string, payload []byte) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sequence, ok := s.ids[id]; ok && id != "" && !s.x.faultChance(20) {
		return sequence
	}
	s.stored = append(s.stored, payload)
	s.bytes += len(payload)
	sequence := s.first + uint64(len(s.stored)) - 1
	s.ids[id] = sequence
	s.x.oracle.apply(s.x, s.id, tortureBase(s.id)+sequence, payload)
	close(s.moved)
	s.moved = make(chan struct{})
	return sequence
}

func (s *tortureStream) Stall(on bool) {
	s.mu.Lock()
	s.stalled = on
	var held []func()
	if !on {
		held = s.held
		s.held = nil
	}
	s.mu.Unlock()
	for _, f := range held {
		f()
	}
}

// deferIfStalled queues f until the test lets the stream accept messages again. If the stream is
// not stalled, it returns false and does not call f.
func (s *tortureStream) deferIfStalled(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stalled {
		s.held = append(s.held, f)
	}
	return s.stalled
}

func (n *tortureNode) deferIfPaused(f func()) bool {
	n.holdMu.Lock()
	defer n.holdMu.Unlock()
	if n.paused.Load() {
		n.held = append(n.held, f)
	}
	return n.paused.Load()
}

// nodeStream is one node's unreliable connection to a stream.
type nodeStream struct {
	s *tortureStream
	n *tortureNode
}

func (n *nodeStream) Publish(id string, payload []byte, done func(uint64, error)) {
	x := n.s.x
	payload = slices.Clone(payload)
	n.n.frozen.wait()
	// Like the real client, report one result, even if a message is stored after its publish has failed.
	report := done
	once := new(sync.Once)
	done = func(sequence uint64, err error) {
		n.n.frozen.wait()
		once.Do(func() { report(sequence, err) })
	}
	response := func() { done(0, errTorture) }
	later := func(d time.Duration, f func()) {
		x.late.Go(func() {
			x.sleep(d)
			f()
		})
	}
	var arrive func()
	arrive = func() {
		if n.n.deferIfPaused(arrive) || n.s.deferIfStalled(arrive) {
			return
		}
		sequence := n.s.store(id, payload)
		if x.faultChance(2) {
			n.s.store("", payload)
		}
		if x.faultChance(4) {
			later(0, response) // the message is stored, but its acknowledgement is lost
			return
		}
		late := time.Duration(x.intn(3)) * time.Millisecond
		if x.faultChance(2) {
			late = 5 * time.Second
		}
		later(late, func() { done(sequence, nil) })
	}
	switch {
	case x.faultChance(3):
		later(0, response)
	case x.faultChance(3): // the publish fails, but the message arrives later
		later(time.Duration(x.intn(3000))*time.Millisecond, arrive)
		later(0, response)
	default:
		arrive()
	}
}

func (n *nodeStream) Follow(ctx context.Context, from uint64, f func(uint64, []byte) error) error {
	s := n.s
	x := n.s.x
	for {
		n.n.holdMu.Lock()
		paused := n.n.paused.Load()
		resumed := n.n.resumed
		n.n.holdMu.Unlock()
		if paused {
			select {
			case <-resumed:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		s.mu.Lock()
		first := s.first
		moved := s.moved
		var b []byte
		if i := from - first; from >= first && i < uint64(len(s.stored)) {
			b = slices.Clone(s.stored[i])
		}
		s.mu.Unlock()
		switch {
		case x.faultChance(1):
			return errTorture
		case from < first:
			return &journal.GapError{Next: from, First: first}
		case b != nil:
			if x.faultChance(10) {
				x.sleep(time.Duration(x.intn(100)) * time.Millisecond)
			}
			n.n.frozen.wait()
			err := f(from, b)
			for i := range b {
				b[i] = 0xdd // overwrite the payload to catch code that keeps a reference to it
			}
			if err != nil {
				return err
			}
			from++
			continue
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (n *nodeStream) Bounds(ctx context.Context) (first, last uint64, err error) {
	state, err := n.State(ctx)
	return state.First, state.Last, err
}

func (n *nodeStream) Purge(_ context.Context, upTo uint64) error {
	s := n.s
	n.n.frozen.wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.stored) > 0 && s.first <= upTo {
		s.bytes -= len(s.stored[0])
		s.stored = s.stored[1:]
		s.first = s.first + 1
	}
	return nil
}

func (n *nodeStream) State(ctx context.Context) (journal.StreamState, error) {
	n.n.frozen.wait()
	if n.n.paused.Load() || n.s.x.faultChance(2) {
		return journal.StreamState{}, errTorture
	}
	n.s.mu.Lock()
	defer n.s.mu.Unlock()
	return journal.StreamState{
		First: n.s.first, Last: n.s.first + uint64(len(n.s.stored)) - 1, Bytes: uint64(n.s.bytes),
	}, ctx.Err()
}
