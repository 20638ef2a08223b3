// Package journaltest provides an in-memory journal stream for tests.
package journaltest

import (
	"bytes"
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
	stalled  bool // while set, Publish queues messages instead of storing them
	lose     int  // number of upcoming messages to discard
	held     []heldMessage
}

type heldMessage struct {
	id      string
	payload []byte
	done    func(uint64, error)
}

// NewStream returns an empty stream.
func NewStream() *Stream {
	return &Stream{first: 1, ids: make(map[string]uint64), moved: make(chan struct{})}
}

// Publish implements journal.OrderedStream.
func (s *Stream) Publish(id string, payload []byte, done func(uint64, error)) {
	payload = slices.Clone(payload)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stalled {
		s.held = append(s.held, heldMessage{id, payload, done})
		return
	}
	if s.lose > 0 && id != "" {
		s.lose--
		return
	}
	sequence, twice := s.ids[id]
	if !twice || id == "" {
		s.messages = append(s.messages, payload)
		sequence = s.first + uint64(len(s.messages)) - 1
		s.ids[id] = sequence
		close(s.moved)
		s.moved = make(chan struct{})
	}
	go done(sequence, nil)
}

// Stall with true makes Publish queue messages instead of storing them. With false it stores the queued
// messages and resumes normal operation.
func (s *Stream) Stall(on bool) {
	s.mu.Lock()
	s.stalled = on
	held := s.held
	s.held = nil
	s.mu.Unlock()
	for _, m := range held {
		s.Publish(m.id, m.payload, m.done)
	}
}

// Holds reports whether a stalled stream has queued a message that contains part.
func (s *Stream) Holds(part []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.held, func(m heldMessage) bool { return bytes.Contains(m.payload, part) })
}

// Follow implements journal.OrderedStream.
func (s *Stream) Follow(ctx context.Context, from uint64, f func(uint64, []byte) error) error {
	for {
		s.mu.Lock()
		first := s.first
		moved := s.moved
		var b []byte
		if i := from - first; from >= first && i < uint64(len(s.messages)) {
			b = s.messages[i]
		}
		s.mu.Unlock()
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
func (s *Stream) Bounds(context.Context) (first, last uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.first, s.first + uint64(len(s.messages)) - 1, nil
}

// Purge implements journal.OrderedStream.
func (s *Stream) Purge(_ context.Context, upTo uint64) error {
	s.Drop(upTo)
	return nil
}

// State implements journal.OrderedStream.
func (s *Stream) State(context.Context) (journal.StreamState, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return journal.StreamState{First: s.first, Last: s.first + uint64(len(s.messages)) - 1}, nil
}

// Drop removes the messages up to and including upTo.
func (s *Stream) Drop(upTo uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := upTo + 1 - s.first; upTo >= s.first && n <= uint64(len(s.messages)) {
		s.messages = s.messages[n:]
		s.first = upTo + 1
	}
}

// Lose silently discards the next n published messages that have an ID. Heartbeats have none, so
// they are unaffected.
func (s *Stream) Lose(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lose = n
}
