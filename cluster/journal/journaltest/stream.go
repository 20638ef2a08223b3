// Package journaltest provides an in-memory journal stream for tests.
package journaltest

import (
	"context"
	"slices"
	"sync"

	"kagami/cluster/journal"
)

// Stream is an in-memory journal.OrderedStream that several nodes can share.
type Stream struct {
	mu       sync.Mutex
	first    uint64
	messages [][]byte
	ids      map[string]uint64
	moved    chan struct{}
	stalled  bool // while set, publishes queue up in held
	lose     int  // number of upcoming messages to discard
	held     []func()
}

// NewStream returns an empty stream.
func NewStream() *Stream {
	return &Stream{first: 1, ids: make(map[string]uint64), moved: make(chan struct{})}
}

// Publish implements journal.OrderedStream.
func (m *Stream) Publish(id string, payload []byte, done func(uint64, error)) {
	payload = slices.Clone(payload)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stalled {
		m.held = append(m.held, func() { m.Publish(id, payload, done) })
		return
	}
	if m.lose > 0 && id != "" {
		m.lose--
		return
	}
	sequence, twice := m.ids[id]
	if !twice || id == "" {
		m.messages = append(m.messages, payload)
		sequence = m.first + uint64(len(m.messages)) - 1
		m.ids[id] = sequence
		close(m.moved)
		m.moved = make(chan struct{})
	}
	go done(sequence, nil)
}

// Stall holds back published messages until it is called with false.
func (m *Stream) Stall(on bool) {
	m.mu.Lock()
	m.stalled = on
	held := m.held
	m.held = nil
	m.mu.Unlock()
	for _, f := range held {
		f()
	}
}

// Follow implements journal.OrderedStream.
func (m *Stream) Follow(ctx context.Context, from uint64, f func(uint64, []byte) error) error {
	for {
		m.mu.Lock()
		first, moved := m.first, m.moved
		var b []byte
		if i := from - first; from >= first && i < uint64(len(m.messages)) {
			b = m.messages[i]
		}
		m.mu.Unlock()
		switch {
		case from < first:
			return &journal.GapError{Next: from, First: first}
		case b != nil:
			if err := f(from, b); err != nil {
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

// Bounds implements journal.OrderedStream.
func (m *Stream) Bounds(context.Context) (first, last uint64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.first, m.first + uint64(len(m.messages)) - 1, nil
}

// Purge implements journal.OrderedStream.
func (m *Stream) Purge(_ context.Context, upTo uint64) error {
	m.Drop(upTo)
	return nil
}

// State implements journal.OrderedStream.
func (m *Stream) State(context.Context) (journal.StreamState, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return journal.StreamState{First: m.first, Last: m.first + uint64(len(m.messages)) - 1}, nil
}

// Drop removes the messages up to and including upTo.
func (m *Stream) Drop(upTo uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := upTo + 1 - m.first; upTo >= m.first && n <= uint64(len(m.messages)) {
		m.messages, m.first = m.messages[n:], upTo+1
	}
}

// Lose silently discards the next n messages that have an ID.
func (m *Stream) Lose(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lose = n
}
