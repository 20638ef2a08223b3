package journal

import (
	"context"
	"errors"
	"fmt"

	"kagami/messages"
)

var (
	// ErrJournalFull means that the stream rejected a message because it is at its size limit or
	// overloaded.
	ErrJournalFull = errors.New("journal is full")
	// ErrMessagePending means that the stream rejected a resent message because it is still
	// processing an earlier copy. The earlier copy may or may not end up stored.
	ErrMessagePending = errors.New("an earlier copy of the message is pending")
	// ErrJournalRewound means that a stream has lost messages that this node already applied,
	// typically because it was restored from a backup.
	ErrJournalRewound = errors.New("journal was rewound")
)

// RewoundMessage is logged by a node that has applied messages that the journal has lost.
const RewoundMessage = "journal shard was rewound or lost: the journal lacks writes that this node has applied, and " +
	"this node may have their only copy; keep all data directories. If the directory kagami-journal was restored " +
	"from a backup, undo that; otherwise run `kagami cluster rebuild` (docs/how-to/recover-a-cluster.md)"

// GapError means that messages were purged before a reader received them. The reader must copy
// their effects from another node.
type GapError struct {
	Journal string
	Next    uint64 // first missing sequence
	First   uint64 // first sequence after the gap
}

// Error implements the error interface.
func (e *GapError) Error() string {
	return fmt.Sprintf("journal %s: messages from %d to %d are gone", e.Journal, e.Next, e.First-1)
}

// StreamState describes a stream for metrics and queries.
type StreamState struct {
	First, Last uint64
	Bytes       uint64
	Leader      messages.NodeID
	Replicas    int               // configured replication factor
	Current     []messages.NodeID // nodes whose stream replica is caught up, including the leader
	// Like Current, but also has replicas that trail by a few messages, as is normal under load.
	Following    []messages.NodeID
	Moving       bool // replicas are being added or removed
	MessageCount uint64
}

// Healthy reports whether every replica of the stream is at most a few messages behind the leader
// and no replica is being added or removed.
func (s StreamState) Healthy() bool {
	return !s.Moving && s.Replicas > 0 && len(s.Following) == s.Replicas
}

// OrderedStream is the durable, totally ordered message log behind one shard. Package stream
// implements it on JetStream. Implementations must be safe for concurrent use.
type OrderedStream interface {
	// Publish sends messages in call order and deduplicates them by id, unless id is empty. It
	// calls done once, from another goroutine. After an error, the message may still have been stored.
	Publish(id string, payload []byte, done func(sequence uint64, err error))
	// Follow calls f for every message starting at the given sequence, in order, until ctx is
	// cancelled or f fails. It returns a *GapError if messages were purged.
	Follow(ctx context.Context, from uint64, f func(sequence uint64, payload []byte) error) error
	// Bounds returns the first and last sequence. For an empty stream, last is first-1.
	Bounds(ctx context.Context) (first, last uint64, err error)
	// Purge removes all messages up to and including upTo.
	Purge(ctx context.Context, upTo uint64) error
	// State returns the stream's size and replication status.
	State(ctx context.Context) (StreamState, error)
}
