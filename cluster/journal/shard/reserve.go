package shard

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"kagami/cluster/journal"
	"kagami/internal/clock"
	"kagami/messages"
)

// A stream at its size limit rejects everything, including heartbeats and the operations of a
// failover. Nodes therefore stop proposing the records of producers and mirrors while the last
// quarter of the stream is still free.

const (
	// messageOverhead approximates the bytes that JetStream stores with each message.
	messageOverhead = 128
	// proposersMax is the number of nodes that are assumed to fill the free space at the same time.
	proposersMax = 3
	// reservePoll is how often an append that waits for earlier ones checks for space again.
	reservePoll = 5 * time.Millisecond
)

// usage is this node's estimate of a stream's size. All values are in bytes.
type usage struct {
	delivered atomic.Int64 // size of all messages that this process has received
	offset    atomic.Int64 // the stream's last measured size, minus delivered at that time
	measured  atomic.Bool
	// Size of the operations that the last trim carried over; the stream's limit is that much higher.
	carried atomic.Int64
	pending atomic.Int64 // size of this node's admitted appends that were not delivered yet
}

func (u *usage) stored() int64 { return u.offset.Load() + u.delivered.Load() - u.carried.Load() }

// admit waits until the stream has room for op outside its reserve. The caller must call release
// once op was delivered or has failed. If the stream needs a trim first, admit fails at once,
// because a failover waits for the append in flight. The error wraps messages.ErrNotLeader, on which
// producers and fetchers retry.
func (s *Shard) admit(ctx context.Context, op journal.Operation) (release func(), err error) {
	limit := s.set.opts.BytesMax
	size := int64(len(op.Batches))
	u := &s.usage
	if limit == 0 || size == 0 || op.Class == messages.ClassInternal {
		return func() {}, nil
	}
	for {
		stored := u.stored()
		earlier := u.pending.Add(size) - size
		free := limit*3/4 - stored - size
		// A stream that is at most half full may not be trimmed for a long time, so it must accept
		// even the largest append, which is half of the limit.
		if free >= proposersMax*earlier || (earlier == 0 && stored <= limit/2) {
			return func() { u.pending.Add(-size) }, nil
		}
		u.pending.Add(-size)
		if (free < 0 && stored > limit/2) || s.set.clock.Sleep(ctx, reservePoll) != nil {
			return nil, fmt.Errorf("%w: shard %d accepts no records until it is trimmed; "+
				"consider raising kagami.journal.max.bytes: %w", journal.ErrJournalFull, s.id, messages.ErrNotLeader)
		}
	}
}

// measureLoop corrects the estimate of the stream's size, which trims make too high, whenever the
// estimate is high enough to matter.
func (s *Shard) measureLoop(ctx context.Context) {
	for u := &s.usage; clock.Tick(ctx, s.set.clock, s.set.opts.HeartbeatInterval) == nil; {
		if u.measured.Load() && u.stored() < s.set.opts.BytesMax/4 {
			continue
		}
		delivered := u.delivered.Load()
		if state, err := s.stream.State(ctx); err == nil { // heartbeats report a stream that does not respond
			u.offset.Store(int64(state.Bytes) - delivered)
			u.measured.Store(true)
		}
	}
}
