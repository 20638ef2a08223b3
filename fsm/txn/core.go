// Package txn is the state machine of the transaction coordinator (KIP-98, KIP-360, KIP-890). It
// uses no clock, network, goroutine or logger.
//
// Start with [Core.Handle]. A [Core] holds the state of one __transaction_state partition and
// returns [Effects]: responses to send, records to store and markers to write. Persistent state
// changes only in [Core.Apply], after the record is stored, so a replay reproduces the live state.
//
// If a write fails or its outcome is unknown, the owner must discard the Core, fail the pending
// requests and replay the log into a new one. The new Core completes any commit or abort that was
// already decided.
package txn

import (
	"maps"
	"math"
	"slices"

	"kagami/messages"
	"kagami/messages/txns"
)

// Config holds the coordinator's settings. Durations are in milliseconds.
type Config struct {
	TimeoutMax int32 // transaction.max.timeout.ms
	Expiration int64 // transactional.id.expiration.ms
	// Mirroring, if not nil, reports whether a topic is being mirrored, and otherwise the Unix time
	// in milliseconds of its last stop, or 0.
	Mirroring func(topic string) (mirrored bool, stoppedAt int64)
}

// Ticket correlates a request with its [Reply]. Ticket 0 gets no reply.
type Ticket int64

// Reply is the response to the request with the same ticket.
type Reply struct {
	Ticket   Ticket
	Response txns.Response
}

// Write is a record to append. The caller appends writes to the log in order and then calls
// [Core.Stored] for each.
type Write struct {
	ID     int64
	Record txns.Record
}

// Marking asks the caller to write a COMMIT or ABORT marker to a transaction's partitions. The
// caller retries until every partition has the marker, and reports progress through [Core.Marked].
type Marking struct {
	Txn    string
	Number int64
	Marker txns.Marker
}

// Effects lists the responses to send and the records and markers to write after a call to a [Core]
// method. The caller may send the responses before the writes finish. If NeedID is set, the caller
// must allocate producer IDs and then call [Core.Supply], or [Core.NoIDs] on failure.
type Effects struct {
	Replies []Reply
	Writes  []Write
	Markers []Marking
	NeedID  bool
	// TimedOut counts the transactions that this call aborted for exceeding their timeout.
	TimedOut int
}

// Core holds the transactional IDs of one __transaction_state partition. It is not safe for
// concurrent use.
type Core struct {
	config      Config
	epoch       int32 // The coordinator epoch, which is the partition's leader epoch.
	ids         map[string]*txn
	out         Effects
	lastWriteID int64
	lastMarking int64
	inFlight    map[int64]write
	spareIDs    []int64 // Producer IDs that are allocated but not yet assigned.
	idWaiters   []idWaiter
	wake        int64 // When to check for timed-out transactions next, in Unix milliseconds, or noWake.
}

// txn is one transactional ID. The embedded State is its last stored record.
type txn struct {
	id     string
	stored bool
	txns.State
	// lastEpoch is the producer epoch before the last bump. A retried InitProducerId may still use
	// it (KIP-360). It is not persisted.
	lastEpoch int16
	// A state change of this transactional ID is being written to the log.
	pending  bool
	unmarked map[messages.TopicPartition]struct{} // The partitions that still need the marker.
	// marking numbers the latest request to write this transaction's markers. Results of earlier
	// requests are ignored.
	marking int64
	// stoppedAt has the time of each topic's last stop as of when the open transaction added the topic. It
	// is not persisted.
	stoppedAt map[string]int64
}

// busy reports whether a state record or the markers of this transactional ID are still being
// written. No other change is allowed until they are done.
func (t *txn) busy() bool { return t.pending || t.Status.Preparing() }

type write struct {
	record txns.Record
	then   func(now int64)
}

// idWaiter is an operation that is waiting for a new producer ID.
type idWaiter struct {
	ticket Ticket
	// req is the request to retry once a producer ID is available. It is nil if the waiting
	// operation is the abort of a timed-out transaction.
	req txns.Request
	txn string
}

const noWake = int64(math.MaxInt64)

// New returns an empty Core for a coordinator epoch. Replay the log with [Core.Apply] and then
// call [Core.Loaded].
func New(config Config, epoch int32) *Core {
	return &Core{config: config, epoch: epoch, ids: map[string]*txn{}, inFlight: map[int64]write{}, wake: noWake}
}

// SetConfig replaces the settings for subsequent calls.
func (c *Core) SetConfig(config Config) { c.config = config }

// Size returns the number of transactional IDs.
func (c *Core) Size() int { return len(c.ids) }

// Wake returns when [Core.Tick] must be called next, or false if there is no deadline.
func (c *Core) Wake() (millis int64, ok bool) { return c.wake, c.wake != noWake }

// Apply updates the state with a stored record.
func (c *Core) Apply(r txns.Record) {
	if r.State == nil {
		delete(c.ids, r.ID)
		return
	}
	t := c.ids[r.ID]
	if t == nil {
		t = &txn{id: r.ID, lastEpoch: txns.NoEpoch}
		c.ids[r.ID] = t
	}
	t.stored = true
	t.State = *r.State
	t.unmarked = nil
	if t.Status.Preparing() {
		t.unmarked = make(map[messages.TopicPartition]struct{}, len(t.Partitions))
		for _, p := range t.Partitions {
			t.unmarked[p] = struct{}{}
		}
	}
}

// Loaded ends the replay. It resumes prepared commits and aborts, and schedules the timeouts of
// ongoing transactions.
func (c *Core) Loaded(now int64) Effects {
	for _, id := range slices.Sorted(maps.Keys(c.ids)) {
		t := c.ids[id]
		switch {
		case t.Status.Preparing():
			c.emitMarkers(now, t)
		case t.Status == txns.Ongoing:
			c.wakeBy(t.deadline())
		}
	}
	return c.takeEffects()
}

// Handle processes a request. The reply may come in the effects of a later call.
func (c *Core) Handle(now int64, ticket Ticket, req txns.Request) Effects {
	c.handle(now, ticket, req)
	return c.takeEffects()
}

func (c *Core) handle(now int64, ticket Ticket, req txns.Request) {
	switch r := req.(type) {
	case txns.Init:
		c.handleInitProducerID(now, ticket, r)
	case txns.Add:
		c.handleAddPartitions(now, ticket, r)
	case txns.End:
		c.handleEndTxn(now, ticket, r)
	case txns.Describe:
		c.reply(ticket, c.describe(r))
	default:
		c.reply(ticket, txns.ErrorResponse(req, messages.ErrInvalidRequest))
	}
}

// Stored reports that the write with the given ID is durable.
func (c *Core) Stored(now, id int64) Effects {
	w, ok := c.inFlight[id]
	if !ok {
		return Effects{}
	}
	delete(c.inFlight, id)
	c.Apply(w.record)
	if t := c.ids[w.record.ID]; t != nil {
		t.pending = false
	}
	if w.then != nil {
		w.then(now)
	}
	return c.takeEffects()
}

// storeState emits a write of the state, or of a tombstone if the state is nil. The callback runs
// once the write is durable.
func (c *Core) storeState(t *txn, s *txns.State, then func(now int64)) {
	t.pending = true
	c.lastWriteID++
	w := write{record: txns.Record{ID: t.id, State: s}, then: then}
	c.inFlight[c.lastWriteID] = w
	c.out.Writes = append(c.out.Writes, Write{ID: c.lastWriteID, Record: w.record})
}

// takeProducerID returns an unused producer ID. If none is left, it asks the caller for more,
// queues the operation w to be retried when they arrive, and returns false.
func (c *Core) takeProducerID(w idWaiter) (int64, bool) {
	if len(c.spareIDs) == 0 {
		c.idWaiters = append(c.idWaiters, w)
		c.out.NeedID = true
		return 0, false
	}
	id := c.spareIDs[0]
	c.spareIDs = c.spareIDs[1:]
	return id, true
}

// Supply adds newly allocated producer IDs and retries the operations waiting for one.
func (c *Core) Supply(now int64, ids ...int64) Effects {
	c.spareIDs = append(c.spareIDs, ids...)
	waiters := c.idWaiters
	c.idWaiters = nil
	for _, w := range waiters {
		if w.req != nil {
			c.handle(now, w.ticket, w.req)
		} else if t := c.ids[w.txn]; t != nil {
			c.abortIfTimedOut(now, t)
		}
	}
	return c.takeEffects()
}

// NoIDs reports that allocating producer IDs failed. Waiting requests fail with err, and waiting
// aborts of timed-out transactions are retried later.
func (c *Core) NoIDs(now int64, err error) Effects {
	waiters := c.idWaiters
	c.idWaiters = nil
	for _, w := range waiters {
		if w.req != nil {
			c.reply(w.ticket, txns.ErrorResponse(w.req, err))
		} else {
			c.wakeBy(now + timeoutRetry)
		}
	}
	return c.takeEffects()
}

func (c *Core) takeEffects() Effects {
	out := c.out
	c.out = Effects{}
	return out
}

func (c *Core) reply(t Ticket, a txns.Response) {
	if t != 0 {
		c.out.Replies = append(c.out.Replies, Reply{Ticket: t, Response: a})
	}
}

// wakeBy schedules a Tick no later than the given time.
func (c *Core) wakeBy(millis int64) { c.wake = min(c.wake, millis) }
