package fetch

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
)

// partitionState says whether a partition accepts further responses.
type partitionState int8

const (
	// stateFetching means that the partition can be fetched: its next fetch offset is known, even if
	// earlier responses are still waiting to be appended.
	stateFetching partitionState = iota + 1
	// stateSuspended means that a queued response, such as an error, must be processed before the
	// next fetch offset is known. resumeAtLogEnd ends this state.
	stateSuspended
	// stateRemoved is final: the partition has left the worker.
	stateRemoved
)

// partition is a worker's state for one partition. Every call to Worker.Add creates a new value, so
// that responses requested before the partition was removed and added again are discarded.
type partition struct {
	tp        messages.TopicPartition
	id        messages.TopicID
	sink      Sink
	lag       *Lag
	notifyFn  func(Event)
	baseBytes int32

	// topicVerified is false if the source topic may have been recreated unnoticed, for example
	// during a reconnect. The topic id is then checked before the next append. This matters only for
	// Fetch versions that identify topics by name.
	topicVerified atomic.Bool
	// recordsWait and purgeWait tell the fetch loop what waits in held. Each is nil if nothing does.
	// purgeWait has the time of the oldest log start that waits, and the offset of the newest.
	recordsWait atomic.Pointer[recordsWait]
	purgeWait   atomic.Pointer[sighting]

	mu                sync.Mutex
	state             partitionState
	throttled         bool
	sourceLeaderEpoch int32
	next              int64 // next fetch offset: the log end after all queued appends
	lastEpoch         int32 // leader epoch of the last fetched batch
	epochRejected     bool  // the source does not know the leader epoch that the empty log has kept
	backoffUntil      time.Time
	pending           int // bytes queued or being appended
	queue             []queuedResponse
	scheduled         bool          // set while a goroutine is processing the queued responses or is about to
	running           chan struct{} // closed when the current response has been processed; nil when idle
	abort             context.CancelFunc
	maxSize           int32 // PartitionMaxBytes of the next request
	partialBytes      int32 // size of the next batch if the source has sent only a part of it, or 0
	empty             bool  // the local log has no records
	// comparisonsRequested is incremented whenever the source may have lost records, for example
	// after a reconnect. comparisonsDone is set to the same value once the last local batch has been
	// compared with the source's and no difference was found. Nothing is appended while the two
	// counters differ.
	comparisonsRequested, comparisonsDone uint64

	// reportedHW is the high watermark in the latest response that listed the partition. That
	// response may not have been processed yet. Only the worker's fetch loop uses this field.
	reportedHW int64
	// inFlight is set while the partition is in one of the overlapping requests that fetchPipelined
	// sends. Only the worker's fetch loop uses this field.
	inFlight bool

	// The remaining fields need no lock: only the goroutine that is processing the partition's
	// responses uses them.
	succeeded        bool
	refreshSent      bool
	nearEpoch        int32
	partialResponses int // consecutive responses that held only a partial batch
	rangeTries       int
	errorCount       int // consecutive responses with an error code or without disk space
	held             heldProgress

	deleteRetentionMillis int64 // cached delete.retention.ms of the source topic
	deleteRetentionExpiry time.Time
}

// queuedResponse is one partition's part of a Fetch response, waiting to be appended to the log.
type queuedResponse struct {
	offset   int64 // the local log end offset at which the new batches belong
	response PartitionResponse
	version  int16
	// refetchLast is set if the request started one offset before the local log end. Comparing the
	// returned batch with the last local batch reveals whether the logs have diverged.
	refetchLast bool
	// comparison is the value of partition.comparisonsRequested when the response arrived. It tells
	// whether another divergence check was requested after that.
	comparison uint64
	fail       error // if set, the partition fails with this error
	// mergeable is set if this response may be combined with an adjacent queued one into a single
	// append (see isMergeable).
	mergeable bool
	next      int64 // the fetch offset that follows this response
	fetchTiming
}

// mergeBytesMax is the size below which a partition's queued responses are combined into one
// append.
const mergeBytesMax = 256 << 10

// isMergeable reports whether b is shorter than mergeBytesMax and consists of complete batches of
// the given leader epoch. A response that changes the epoch must stay separate, because Decide
// detects a decreasing epoch only by comparing a response with the local log.
func isMergeable(b []byte, epoch int32) bool {
	for len(b) > 0 && len(b) < mergeBytesMax {
		h, n, err := peekHeader(b, frameBytesMax)
		if err != nil || n <= 0 || h.LeaderEpoch != epoch {
			return false
		}
		b = b[n:]
	}
	return len(b) == 0
}

// merge appends a later response to q if the source could have sent both as one, and reports
// whether it did. Without merging, small responses would pile up in the queue whenever fetching is
// faster than appending. Merging copies the batches, which also frees the much larger buffers of
// the Fetch responses that held them.
func (q *queuedResponse) merge(later queuedResponse) bool {
	a := &q.response
	b := later.response
	continues := q.next == later.offset && q.version == later.version && q.comparison == later.comparison
	sourceOnlyGrew := a.LogStart == b.LogStart && a.HighWatermark <= b.HighWatermark
	mergeable := q.mergeable && later.mergeable && len(a.Batches) < mergeBytesMax
	if !mergeable || !continues || !sourceOnlyGrew {
		return false
	}
	a.Batches = append(a.Batches, b.Batches...)
	a.HighWatermark = b.HighWatermark
	q.next = later.next
	q.fetchTiming = later.fetchTiming
	return true
}

func newPartition(a Assignment, maxSize int32) *partition {
	p := &partition{
		tp: a.TopicPartition, id: a.TopicID, sink: a.Sink, lag: a.Lag, notifyFn: a.Notify, baseBytes: maxSize,
		sourceLeaderEpoch: a.LeaderEpoch, throttled: a.Throttled, maxSize: maxSize, nearEpoch: messages.NoEpoch,
		state:                stateFetching,
		comparisonsRequested: 1,
	}
	if p.lag == nil {
		p.lag = NewLag()
	}
	p.resumeAtLogEnd()
	return p
}

func (p *partition) notify(e Event) {
	if p.notifyFn != nil {
		p.notifyFn(e)
	}
}

func (p *partition) isRemoved() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state == stateRemoved
}

func (p *partition) setThrottled(on bool) {
	p.mu.Lock()
	p.throttled = on
	p.mu.Unlock()
}

func (p *partition) sourceEpoch() int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sourceLeaderEpoch
}

// resumeAtLogEnd resets the fetch position to the end of the local log and resumes fetching.
func (p *partition) resumeAtLogEnd() {
	local := p.sink.State()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state == stateSuspended {
		p.state = stateFetching
	}
	p.next = local.End
	p.lastEpoch = local.LatestEpoch
	p.empty = local.LogStart == local.End
	p.epochRejected = p.epochRejected && p.empty
	if p.epochRejected {
		p.lastEpoch = messages.NoEpoch
	}
}

// backoff excludes the partition from requests until the given time.
func (p *partition) backoff(until time.Time) {
	p.mu.Lock()
	p.backoffUntil = until
	p.mu.Unlock()
}

// remove marks the partition removed and discards its queue. If a response is being processed, it
// returns a channel that is closed when the processing has finished. remove is idempotent.
func (p *partition) remove(b *Budget) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state = stateRemoved
	for _, queued := range p.queue {
		b.Release(int64(len(queued.response.Batches)))
	}
	p.queue = nil
	if p.abort != nil {
		p.abort()
	}
	p.lag.reset()
	return p.running
}

// staysScheduled reports whether responses are queued. If not, it marks the partition as idle, so
// that the next response schedules an appender goroutine again.
func (p *partition) staysScheduled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.queue) == 0 {
		p.scheduled = false
		p.lag.processing.Store(false)
	}
	return p.scheduled
}

// dequeue returns the next response to process, if there is one.
func (p *partition) dequeue() (queuedResponse, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state == stateRemoved || len(p.queue) == 0 {
		return queuedResponse{}, false
	}
	queued := p.queue[0]
	p.queue[0] = queuedResponse{}
	p.queue = p.queue[1:]
	p.running = make(chan struct{})
	return queued, true
}

func (p *partition) pendingBytes() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pending
}

func (p *partition) finishResponse(queued queuedResponse) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending -= len(queued.response.Batches)
	if p.state == stateRemoved {
		// The partition was removed while its response was being processed. Removal resets the lag, but
		// the processing may have updated it afterwards, so reset it again.
		p.lag.reset()
	}
	close(p.running)
	p.running = nil
}

// cancelOnRemoval returns a context that is canceled when the partition is removed. It is meant
// for requests to the source. Appends do not use it, because their outcome must be known.
func (p *partition) cancelOnRemoval(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.abort = cancel
	if p.state == stateRemoved {
		cancel()
	}
	return ctx, cancel
}

// enqueue queues a response unless it is stale, and advances the fetch position so that the next
// request can be sent before the append. taken reports whether the response was queued. If wake is
// true, the caller must schedule a goroutine to process the queue.
func (p *partition) enqueue(queued queuedResponse, batchBytesMax int) (taken, wake bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state != stateFetching || queued.offset != p.next {
		return false, false
	}
	queued.comparison = p.comparisonsRequested
	epochBefore := p.lastEpoch
	if queued.response.isData() {
		p.lag.observeStart(queued.response.LogStart)
	}
	switch {
	case !queued.response.isData():
		p.state = stateSuspended
	case queued.refetchLast:
		if len(queued.response.Batches) > 0 || queued.response.HighWatermark < queued.offset {
			p.state = stateSuspended
		}
	case p.needsComparisonLocked():
		return false, false
	case len(queued.response.Batches) > 0:
		p.comparisonsDone = p.comparisonsRequested
		p.empty = false
		if next, epoch, ok := nextFetchPosition(queued.response.Batches, queued.offset, batchBytesMax); ok {
			p.next = next
			p.lastEpoch = epoch
		} else {
			p.state = stateSuspended
		}
	}
	if queued.response.isData() && queued.response.HighWatermark > queued.offset {
		p.lag.observeReceived(queued.fetchTiming, queued.response.HighWatermark)
	}
	queued.next = p.next
	queued.epoch = p.sourceLeaderEpoch
	queued.mergeable = p.state == stateFetching && !queued.refetchLast &&
		isMergeable(queued.response.Batches, epochBefore)
	if n := len(p.queue); n == 0 || !p.queue[n-1].merge(queued) {
		p.queue = append(p.queue, queued)
	}
	p.pending += len(queued.response.Batches)
	p.lag.processing.Store(true)
	wake = !p.scheduled
	p.scheduled = true
	return true, wake
}

// observeUnchanged updates the lag after an incremental response has omitted the partition. It
// returns false if the partition's previous response was discarded. The caller must then start a
// new fetch session to make the source send that response again.
func (p *partition) observeUnchanged(e fetchTiming) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	e.epoch = p.sourceLeaderEpoch
	return p.state == stateRemoved || p.scheduled || p.lag.observeUnchanged(e, p.reportedHW)
}

// readiness says whether a partition can be fetched now and, if not, why.
type readiness int8

const (
	fetchable readiness = iota + 1
	skipRemoved
	skipBusy // waiting for queued responses to be processed
	skipBackoff
	skipThrottled
)

// nextFetchEntry returns the partition's entry for the next request, or the reason to leave it out.
func (p *partition) nextFetchEntry(
	now time.Time, credit int, quotaExceeded bool, window *window,
) (w fetchEntry, r readiness, until time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	size := p.maxSize
	// On a high-latency link, window multiplies the fetch size. Throttled partitions keep the
	// configured size, because large responses would exceed their quota.
	if window.scale > 1 && !p.throttled {
		size = window.size(size)
		credit = max(credit, int(size)+1)
	}
	switch {
	case p.state == stateRemoved:
		return w, skipRemoved, until
	case now.Before(p.backoffUntil):
		return w, skipBackoff, p.backoffUntil
	case p.state == stateSuspended || p.pending >= credit:
		return w, skipBusy, until
	case p.throttled && quotaExceeded:
		return w, skipThrottled, until
	}
	w = fetchEntry{
		tp:        p.tp,
		id:        p.id,
		position:  position{offset: p.next, leaderEpoch: p.sourceLeaderEpoch, lastEpoch: p.lastEpoch, maxBytes: size},
		throttled: p.throttled && !p.caughtUp(),
	}
	w.partialBytes = p.partialBytes
	w.refetchLast = p.needsComparisonLocked()
	if w.refetchLast {
		w.position.offset--
	}
	return w, fetchable, until
}

// caughtUp reports whether the fetch position has reached the last known high watermark.
func (p *partition) caughtUp() bool {
	hw := p.lag.sourceHighWatermark()
	return hw >= 0 && hw <= p.next
}

// isLagging reports whether the source's latest response left records unfetched. Only the fetch
// loop may call it.
func (p *partition) isLagging() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.reportedHW > p.next
}

func (p *partition) isThrottled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.throttled
}

func (p *partition) logField() zap.Field { return zap.Stringer("topic_partition", p.tp) }

func (p *partition) setSourceEpoch(epoch int32) {
	p.mu.Lock()
	p.sourceLeaderEpoch = epoch
	p.mu.Unlock()
}

func (p *partition) setMaxSize(n int32) {
	p.mu.Lock()
	p.maxSize = n
	p.partialBytes = 0
	p.mu.Unlock()
}

// raiseMaxSize makes room for a batch of n bytes, and reports whether the partition's fetch size was lower.
func (p *partition) raiseMaxSize(n int32) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.partialBytes = n
	if n <= p.maxSize {
		return false
	}
	p.maxSize = n
	return true
}
