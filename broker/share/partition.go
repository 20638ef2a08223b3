package share

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/persistence"
)

// Store holds the states of share-partitions durably, possibly on another node.
type Store interface {
	// Load returns a stored state. It fails if the group has not been assigned the partition.
	Load(ctx context.Context, key groups.ShareKey) (groups.ShareState, error)
	// Update stores a new state and returns it. It fails if the state has changed since it was loaded or
	// last updated.
	Update(ctx context.Context, update groups.ShareUpdate) (groups.ShareState, error)
}

// Replica is the leader replica of a partition.
type Replica interface {
	Log() persistence.Log
	State() persistence.ReplicaState
}

// Access holds what an operation on a [Partition] needs from its request.
type Access struct {
	Replica  Replica
	Session  *Session
	Settings config.ShareSettings
	// Deadline ends the wait for the stored state, which continues to load in the background.
	Deadline time.Time
}

var errLoading = errors.New("the share-partition is still loading")

// loading is a read of the stored state.
type loading struct {
	done chan struct{}
	err  error // set before done is closed
}

// Partition is a share-partition: the delivery state of one share group in one partition, on the
// partition's leader. It is safe for concurrent use.
type Partition struct {
	manager *Manager
	key     groups.ShareKey
	users   int // the sessions that have used the partition; guarded by Manager.mu

	// storeMu serializes the calls to the Store. It is taken before mu.
	storeMu sync.Mutex

	mu     sync.Mutex
	window window
	stored groups.ShareState // the state that the Store last returned
	// storedVersion is the version of the window that is durable.
	storedVersion int64
	// loads counts how often the window was replaced with the stored state.
	loads int64
	// generation is the replica's generation when the window was loaded. The window is invalid after a
	// leader change or a truncation, and both change the generation.
	generation int64
	loaded     bool
	loading    *loading // nil if no read is in flight
	// recheck is set when a new consumer arrives. The group may have been empty before, and so an
	// administrator or a mirror may have reset its start offset.
	recheck atomic.Bool
	waiters map[chan<- struct{}]struct{}
}

// lockLoaded locks p.mu, loads the window if necessary and releases the expired locks. On error, p.mu is
// not locked.
func (p *Partition) lockLoaded(ctx context.Context, a Access) error {
	generation := a.Replica.State().Generation
	p.mu.Lock()
	for !p.loaded || p.recheck.Load() || p.generation < generation {
		l := p.startLoadLocked(ctx, a, generation)
		p.mu.Unlock()
		if err := l.wait(p.manager.clock, a.Deadline); err != nil {
			return err
		}
		p.mu.Lock()
	}
	if a.Session.ended.Load() { // nothing would release the records that it acquired now
		p.mu.Unlock()
		return ErrNoSession
	}
	now := p.manager.clock.Now()
	p.window.releaseIf(a.Settings.DeliveryLimit, func(s span) bool { return !s.expires.After(now) })
	if logStart := a.Replica.State().LogStart; logStart > p.window.start() {
		p.window.skip(p.window.start(), logStart-1)
	}
	return nil
}

// startLoadLocked returns the read that is in flight, and starts one if there is none.
func (p *Partition) startLoadLocked(ctx context.Context, a Access, generation int64) *loading {
	if p.loading == nil {
		l := &loading{done: make(chan struct{})}
		p.loading = l
		go func() {
			l.err = p.load(ctx, a, generation)
			p.mu.Lock()
			defer p.mu.Unlock()
			p.loading = nil
			close(l.done)
		}()
	}
	return p.loading
}

func (l *loading) wait(clk clock.Clock, deadline time.Time) error {
	expired := make(chan struct{})
	defer clk.AfterFunc(deadline.Sub(clk.Now()), func() { close(expired) })()
	select {
	case <-l.done:
		return l.err
	case <-expired:
		return errLoading
	}
}

func (p *Partition) load(ctx context.Context, a Access, generation int64) error {
	p.storeMu.Lock()
	defer p.storeMu.Unlock()
	p.recheck.Store(false)
	state, err := p.manager.store.Load(ctx, p.key)
	if err == nil && state.Start == messages.NoOffset {
		update := groups.ShareUpdate{Key: p.key, Previous: state.Version()}
		if update.Start, err = initialOffset(a, p.manager.clock.Now()); err == nil {
			state, err = p.manager.store.Update(ctx, update)
		}
	}
	if err != nil {
		p.recheck.Store(true)
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.loaded || p.generation < generation || state.Version() != p.stored.Version() {
		p.window = restoreWindow(state)
		p.stored = state
		p.storedVersion = 0
		p.generation = max(generation, p.generation)
		p.loaded = true
		p.loads++
		p.wakeLocked()
	}
	return nil
}

// initialOffset applies share.auto.offset.reset.
func initialOffset(a Access, now time.Time) (int64, error) {
	state := a.Replica.State()
	if a.Settings.ResetAge < 0 {
		return state.LogStart, nil
	}
	if a.Settings.ResetAge > 0 {
		if found, ok, err := a.Replica.Log().OffsetForTimestamp(now.Add(-a.Settings.ResetAge).UnixMilli()); ok ||
			err != nil {
			return found.Offset, err
		}
	}
	return state.HighWatermark, nil
}

// Acknowledge applies a member's acknowledgements in memory. The caller must call the returned function,
// which stores them, before it reports success. The error wraps [ErrNotAcquired] or comes from the Store.
func (p *Partition) Acknowledge(
	ctx context.Context, a Access, acks []Ack,
) (store func(context.Context) error, _ error) {
	if err := p.lockLoaded(ctx, a); err != nil {
		return nil, err
	}
	defer p.mu.Unlock()
	if err := p.window.acknowledge(a.Session.key.member, acks, p.manager.clock.Now().Add(a.Settings.LockDuration),
		a.Settings.DeliveryLimit); err != nil {
		return nil, err
	}
	p.wakeLocked()
	return p.storeFuncLocked(), nil
}

// storeFuncLocked returns a function that makes the window's current version durable. Concurrent
// calls share one write.
func (p *Partition) storeFuncLocked() func(context.Context) error {
	loads := p.loads
	version := p.window.version
	return func(ctx context.Context) error {
		p.storeMu.Lock()
		defer p.storeMu.Unlock()
		p.mu.Lock()
		lost := p.loads != loads || !p.loaded
		durable := p.storedVersion >= version
		writing := p.window.version
		update := groups.ShareUpdate{Key: p.key, Previous: p.stored.Version()}
		if !lost && !durable {
			update.Start, update.Ranges = p.window.snapshot()
		}
		p.mu.Unlock()
		switch {
		case lost:
			return fmt.Errorf("%w: the share-partition was reloaded", messages.ErrNotLeader)
		case durable:
			return nil
		}
		state, err := p.manager.store.Update(ctx, update)
		p.mu.Lock()
		defer p.mu.Unlock()
		// After a failed write, only the Store knows the state. The next request loads it.
		p.loaded = err == nil
		if p.loaded {
			p.stored = state
			p.storedVersion = writing
		}
		return err
	}
}

// releaseMember makes the records of a member available again.
func (p *Partition) releaseMember(ctx context.Context, member string, deliveryLimit int) {
	p.mu.Lock()
	p.window.releaseIf(deliveryLimit, func(s span) bool { return s.member == member })
	p.wakeLocked()
	store := p.storeFuncLocked()
	changed := p.loaded && p.window.version != p.storedVersion
	p.mu.Unlock()
	if changed {
		_ = store(ctx) // without this write the records are also available, but their delivery is not counted
	}
}

// Watch sends to wake, without blocking, when another consumer's action may have made records available.
func (p *Partition) Watch(wake chan<- struct{}) (cancel func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiters[wake] = struct{}{}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.waiters, wake)
	}
}

func (p *Partition) wakeLocked() {
	for wake := range p.waiters {
		wakeup.Send(wake)
	}
}

// Limits bounds one [Partition.Acquire].
type Limits struct {
	Records int64
	// Exact forbids exceeding Records in order to end at a batch boundary (KIP-1206).
	Exact bool
	Bytes int
	// AtLeastOne allows the first batch to exceed Bytes (KIP-74).
	AtLeastOne bool
}

// Delivery is the result of [Partition.Acquire].
type Delivery struct {
	Acquired []Acquired
	Records  int64  // the number of acquired offsets
	Batches  []byte // the batches that contain them, which may also contain other offsets
	// If nothing was acquired, RetryAt is when to try again, such as when a lock ends, or zero. Store is then
	// set if records were given up or skipped, and the caller should call it.
	RetryAt time.Time
	Store   func(context.Context) error
}

// passesMax limits the reads of one Acquire, so that a long run of aborted batches does not block the
// other consumers.
const passesMax = 4

// Acquire locks available records for a member.
func (p *Partition) Acquire(ctx context.Context, a Access, limits Limits) (d Delivery, _ error) {
	if err := p.lockLoaded(ctx, a); err != nil {
		return d, err
	}
	defer p.mu.Unlock()
	end := a.Replica.State().HighWatermark
	if open, ok := a.Replica.Log().FirstUnstable(); ok && a.Settings.ReadCommitted {
		end = min(end, open)
	}
	// A pass ends where a segment does. Continue if it found only batches that are not for consumers.
	for pass, offset := 0, int64(0); d.Records == 0; pass++ {
		if pass == passesMax {
			d.RetryAt = p.manager.clock.Now()
			return d, nil
		}
		from, ok := p.window.nextAvailable(offset, a.Settings.RecordLocksMax)
		if !ok || from >= end {
			break
		}
		var err error
		if offset, err = p.acquireFromLocked(&d, a, limits, from, end); err != nil && d.Records == 0 {
			return d, err
		}
		if offset <= from {
			break
		}
	}
	if d.Records == 0 {
		if p.window.next > a.Replica.State().HighWatermark {
			p.recheck.Store(true) // the log was truncated, and the stored start offset is about to be lowered
		}
		d.RetryAt, _ = p.window.nextExpiry()
		if p.window.version != p.storedVersion {
			d.Store = p.storeFuncLocked()
		}
	}
	return d, nil
}

// acquireFromLocked acquires records from one read of the log, and returns the offset up to which it has
// examined the log.
func (p *Partition) acquireFromLocked(d *Delivery, a Access, limits Limits, offset, end int64) (int64, error) {
	log := a.Replica.Log()
	w := &p.window
	chunk, err := log.Read(offset, max(0, limits.Bytes), end, limits.AtLeastOne)
	if err != nil {
		return offset, err
	}
	defer chunk.Release()
	var aborted []persistence.AbortedTxn
	if a.Settings.ReadCommitted && chunk.Len > 0 {
		if aborted, err = log.AbortedTxns(offset, chunk.NextOffset); err != nil {
			return offset, err
		}
	}
	lock := span{member: a.Session.key.member, expires: p.manager.clock.Now().Add(a.Settings.LockDuration)}
	reader := chunkReader{chunk: &chunk}
	keepFrom := 0
	for position := 0; position < chunk.Len && d.Records < limits.Records; {
		h, err := reader.header(position)
		if err != nil {
			return offset, err
		}
		w.skip(offset, h.BaseOffset-1) // compaction has removed these offsets
		first, ok := w.nextAvailable(max(offset, h.BaseOffset), a.Settings.RecordLocksMax)
		last := h.LastOffset()
		overflows := h.LastOffset() >= max(w.next, w.start()+a.Settings.RecordLocksMax)
		// A record's last attempt is made alone, so that a record that crashes its consumers does not exhaust
		// the attempts of the records around it.
		final, hasFinal := w.firstFinalAttempt(first, last, a.Settings.DeliveryLimit)
		if hasFinal {
			last = max(first, final-1)
		}
		switch {
		case !ok, overflows && d.Records > 0:
			// acquire part of a batch only if nothing else is available, as it must be sent again.
			return offset, nil
		case hasFinal && final == first && d.Records > 0:
			return offset, nil
		case first > last:
		case h.Records == 0 || h.IsControl() || isAborted(h, aborted):
			last = h.LastOffset()
			w.skip(first, last)
		default:
			if err := reader.fill(position + h.Size()); err != nil {
				return offset, err
			}
			if limits.Exact {
				last = min(last, first+limits.Records-d.Records-1)
			}
			if d.Records == 0 {
				keepFrom = position
			}
			d.Acquired = w.acquire(d.Acquired, first, last, lock, a.Settings.RecordLocksMax)
			d.Batches = reader.buffer[keepFrom : position+h.Size()]
			d.Records = countOffsets(d.Acquired)
			if last < h.LastOffset() || overflows || hasFinal {
				return offset, nil
			}
		}
		offset = last + 1
		position = position + h.Size()
	}
	return offset, nil
}

func countOffsets(ranges []Acquired) (n int64) {
	for _, r := range ranges {
		n += r.Last - r.First + 1
	}
	return n
}

func isAborted(h batch.Header, aborted []persistence.AbortedTxn) bool {
	return h.IsTransactional() && slices.ContainsFunc(aborted, func(t persistence.AbortedTxn) bool {
		return t.ProducerID == h.ProducerID && t.FirstOffset <= h.LastOffset() && h.BaseOffset <= t.LastOffset
	})
}

// readAhead is how much more than requested a chunkReader reads, to save system calls for small batches.
const readAhead = 32 << 10

// chunkReader reads only as much of a chunk as is needed, because a consumer usually takes a small part.
type chunkReader struct {
	chunk  *persistence.Chunk
	buffer []byte // a prefix of the chunk
}

// fill extends the buffer to at least size bytes, or to the whole chunk.
func (r *chunkReader) fill(size int) error {
	have := len(r.buffer)
	if size <= have {
		return nil
	}
	size = min(size+readAhead, r.chunk.Len)
	r.buffer = slices.Grow(r.buffer, size-have)[:size]
	if r.chunk.File == nil {
		copy(r.buffer[have:], r.chunk.Bytes[have:])
	} else if _, err := r.chunk.File.ReadAt(r.buffer[have:], r.chunk.Pos+int64(have)); err != nil {
		return fmt.Errorf("read %s: %w: %w", r.chunk.File.Name(), persistence.ErrStorage, err)
	}
	return nil
}

func (r *chunkReader) header(position int) (batch.Header, error) {
	if err := r.fill(position + batch.HeaderSize); err != nil {
		return batch.Header{}, err
	}
	h, err := batch.ParseHeader(r.buffer[position:])
	if err == nil && position+h.Size() > r.chunk.Len {
		err = fmt.Errorf("%w: the batch at offset %d is incomplete", batch.ErrCorrupt, h.BaseOffset)
	}
	return h, err
}
