package simjournal

const (
	followerMessagesMax = 4096
	followerBytesMax    = 16 << 20
)

// FollowerOptions limits the out-of-order messages that a Follower buffers while it waits for a
// missing one.
type FollowerOptions struct {
	MessagesMax int // The maximum number of buffered messages; 0 means 4096.
	BytesMax    int // The maximum total size of buffered messages; 0 means 16 MiB.
}

// Follower models the stream consumer of a node. It takes messages in any order through Deliver
// and returns them in order, exactly once, through Next. Messages that do not fit its buffer are
// dropped, and MissingRange reports which to fetch again. It is not safe for concurrent use.
type Follower struct {
	opts FollowerOptions
	next uint64 // The sequence number of the next message to consume.
	// first and last are the stream's lowest and highest sequence numbers, as far as they are
	// known.
	first, last uint64
	rewound     bool

	// ring buffers messages. The message with sequence number s is at index s % len(ring), for next
	// <= s < top.
	ring     [][]byte
	top      uint64 // One past the highest buffered sequence. It equals next if the buffer is empty.
	buffered int
	bytes    int
}

// NewFollower returns a Follower that starts at the given sequence number.
func NewFollower(next uint64, o FollowerOptions) *Follower {
	if o.MessagesMax <= 0 {
		o.MessagesMax = followerMessagesMax
	}
	if o.BytesMax <= 0 {
		o.BytesMax = followerBytesMax
	}
	f := &Follower{opts: o}
	f.Resume(next)
	return f
}

// Resume discards the buffer and continues at the given sequence number.
func (f *Follower) Resume(next uint64) {
	next = max(next, 1)
	f.next = next
	f.top = next
	f.buffered = 0
	f.bytes = 0
	f.ring = nil
	f.rewound = false
	f.last = max(f.last, next-1)
}

// Expected returns the sequence number of the message that Next will return.
func (f *Follower) Expected() uint64 { return f.next }

// SetBounds records the stream's first and last sequence numbers. An empty stream has first =
// last+1. Bounds may arrive late or out of order.
func (f *Follower) SetBounds(first, last uint64) {
	f.first = max(f.first, first)
	f.last = max(f.last, last)
	f.rewound = last+1 < f.next
}

// Rewound reports whether, according to the latest SetBounds call, the stream ends before a message
// that was already consumed. Either those bounds are stale or the stream was restored from an older
// copy.
func (f *Follower) Rewound() bool { return f.rewound }

// NeedCopy reports whether the next message was purged from the stream, so that replicas must be
// copied from another node.
func (f *Follower) NeedCopy() bool {
	return f.first > f.next && f.bufferedMessage(f.next) == nil
}

// bufferedMessage returns a buffered message, or nil.
func (f *Follower) bufferedMessage(sequence uint64) []byte {
	if sequence < f.next || sequence >= f.top {
		return nil
	}
	return f.ring[sequence%uint64(len(f.ring))]
}

// Deliver buffers a message unless it is a duplicate or does not fit. The expected message is
// always accepted.
func (f *Follower) Deliver(sequence uint64, payload []byte) {
	f.last = max(f.last, sequence)
	if sequence < f.next || len(payload) == 0 || f.bufferedMessage(sequence) != nil {
		return
	}
	if sequence-f.next >= uint64(f.opts.MessagesMax) {
		return
	}
	for f.bytes+len(payload) > f.opts.BytesMax && f.top > sequence+1 {
		f.dropHighest()
	}
	if f.bytes+len(payload) > f.opts.BytesMax && sequence != f.next {
		return
	}
	if f.ring == nil {
		f.ring = make([][]byte, f.opts.MessagesMax)
	}
	f.ring[sequence%uint64(len(f.ring))] = payload
	f.top = max(f.top, sequence+1)
	f.buffered++
	f.bytes += len(payload)
}

// dropHighest evicts the message that will be needed last.
func (f *Follower) dropHighest() {
	at := &f.ring[(f.top-1)%uint64(len(f.ring))]
	f.bytes -= len(*at)
	f.buffered--
	*at = nil
	f.top--
	for f.top > f.next && f.bufferedMessage(f.top-1) == nil {
		f.top--
	}
}

// Next consumes the next message. It returns false if that message is missing.
func (f *Follower) Next() (sequence uint64, payload []byte, ok bool) {
	payload = f.bufferedMessage(f.next)
	if payload == nil {
		return 0, nil, false
	}
	sequence = f.next
	f.ring[sequence%uint64(len(f.ring))] = nil
	f.buffered--
	f.bytes -= len(payload)
	f.next++
	f.top = max(f.top, f.next)
	return sequence, payload, true
}

// MissingRange returns the first run of sequence numbers that exist in the stream but are neither
// consumed nor buffered. The range is inclusive and at most limit long. ok is false if nothing is
// missing or if the stream has purged the next message.
func (f *Follower) MissingRange(limit int) (from, to uint64, ok bool) {
	if f.first > f.next && f.bufferedMessage(f.next) == nil {
		return 0, 0, false
	}
	from = f.next
	for f.bufferedMessage(from) != nil {
		from++
	}
	end := min(f.last, f.next+uint64(f.opts.MessagesMax)-1, from+uint64(max(limit, 1))-1)
	if from > end || limit <= 0 {
		return 0, 0, false
	}
	for to = from; to < end && f.bufferedMessage(to+1) == nil; {
		to++
	}
	return from, to, true
}

// Buffered returns the number and total size of the buffered messages.
func (f *Follower) Buffered() (messages, bytes int) { return f.buffered, f.bytes }
