package journal

import (
	"context"
	"errors"
	"fmt"

	"kagami/messages"
)

var (
	// ErrJournalFull: the stream has its maximum of bytes or too much to take in at
	// the moment. Trim it or wait; nothing was stored.
	ErrJournalFull = errors.New("journal is full")
	// ErrJournalRewound: the journal ends below what was read of it before: its
	// folders were put back to an older copy. Who has read it must copy.
	ErrJournalRewound = errors.New("journal went back")
)

// GapError says that messages which a follower hasn't seen are gone: they were
// purged. It has to copy from somebody who has applied them.
type GapError struct {
	Journal string
	Next    uint64 // the first that is missing
	First   uint64 // the first that the journal still has, or will have
}

// Error names both sequences.
func (e *GapError) Error() string {
	return fmt.Sprintf("journal %s: messages from %d to %d are gone", e.Journal, e.Next, e.First-1)
}

// StreamState describes a stream for metrics and queries.
type StreamState struct {
	First, Last  uint64
	Bytes        uint64
	Leader       messages.NodeID
	Replicas     int               // as many as there shall be
	Current      []messages.NodeID // those that have everything, the leader too
	Moving       bool              // replicas are being added or removed
	MessageCount uint64
}

// stream is the ordered stream of one shard; *Stream is one.
type OrderedStream interface {
	// Publish sends in order and calls done, from another goroutine, with the
	// sequence or an error after which the message may be there or not.
	Publish(id string, payload []byte, done func(sequence uint64, err error))
	// Follow calls f with every message from a sequence on, in order, until ctx or f
	// ends it. *HoleError: messages are gone.
	Follow(ctx context.Context, from uint64, f func(sequence uint64, payload []byte) error) error
	// Bounds are the first and the last sequence; last is first-1 if there is none.
	Bounds(ctx context.Context) (first, last uint64, err error)
	// Purge removes everything up to a sequence, which included.
	Purge(ctx context.Context, upTo uint64) error
	// State is the stream's numbers.
	State(ctx context.Context) (StreamState, error)
}
