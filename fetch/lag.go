package fetch

import (
	"sync"
	"sync/atomic"
	"time"

	"kagami/messages"
)

// StaleAfter is how long the source's last response about a partition counts as current.
const StaleAfter = 15 * time.Second

// longPollMax caps replica.fetch.wait.max.ms, so that an idle partition never looks stale.
const longPollMax = StaleAfter / 3

// targetSpacing thins out the targets of a copy that is far behind: two targets are at
// least 1/targetSpacing of the backlog's age apart. Their number then grows with the
// logarithm of that age, to a few hundred after a week.
const targetSpacing = 16

// Lag tracks how far one partition's copy is behind. It is safe for concurrent use. The
// owner keeps it when the partition moves between workers.
type Lag struct {
	processing atomic.Bool // responses are queued or being processed

	mu    sync.Mutex
	state LagSnapshot
	// processedHW is the high watermark of the last response that was fully processed,
	// or NoOffset if the current worker has processed none.
	processedHW int64
	// targets are earlier high watermarks that the copy has not reached, oldest first.
	// Under constant load the lag is never zero, and CompleteAt advances by passing them.
	targets []target
}

// target records that the source's high watermark was at most offset at a time (ms).
type target struct{ at, offset int64 }

// LagError is a partition's most recent fetch error and its time.
type LagError struct {
	At  time.Time
	Err error
}

// LagSnapshot is one consistent reading of a Lag.
type LagSnapshot struct {
	Progress messages.Progress
	// Lag is the last known lag in offsets, or -1 until the current worker has processed a
	// response.
	Lag        int64
	Bytes      int64     // total appended since the process started
	AdvancedAt time.Time // when the copy last grew or was found to be caught up
	LastError  *LagError // nil after a successful response
	Delay      string    // why the partition waits although nothing failed; empty if it does not
}

// NewLag returns a Lag whose value is not yet known.
func NewLag() *Lag { return &Lag{processedHW: messages.NoOffset} }

// Snapshot returns the current values.
func (l *Lag) Snapshot() LagSnapshot {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.state
	if l.processing.Load() {
		s.Delay = delayAppend
	}
	s.Lag = -1
	if l.processedHW >= 0 {
		s.Lag = s.Progress.Lag()
	}
	return s
}

// Restore adopts stored progress unless newer progress is known.
func (l *Lag) Restore(p messages.Progress) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.Version > l.state.Progress.Version {
		l.state.Progress = p
	}
}

// Update changes the progress after something other than fetching changed the log.
func (l *Lag) Update(now time.Time, change func(*messages.Progress)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.state.Progress)
	l.targets = nil
	l.nextVersionLocked(now)
}

// nextVersionLocked advances the progress version. Versions are based on the clock, so that a new
// leader supersedes versions of the previous leader that it never received.
func (l *Lag) nextVersionLocked(now time.Time) {
	l.state.Progress.Version = max(l.state.Progress.Version+1, now.UnixMilli())
}

// reset marks the lag unknown when the partition leaves its worker. It keeps the last error, which
// may explain why.
func (l *Lag) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.processedHW, l.state.Delay = messages.NoOffset, ""
	l.processing.Store(false)
}

func (l *Lag) sourceHighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.processedHW
}

// exchange is the timing of one request. The source read its log between the two times.
type exchange struct {
	sent, received time.Time
	throttled      bool // the source delays the next request
}

// observeReceived records a response's high watermark before the response is processed, so that
// the lag is visible even if the append hangs.
func (l *Lag) observeReceived(e exchange, sourceHW int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.Progress.SourceOffset, l.state.Progress.SeenAt = sourceHW, e.received.UnixMilli()
	l.nextVersionLocked(e.received)
}

// confirm records an incremental response that omits the partition because its high watermark is
// still sourceHW. It returns false if the response that reported sourceHW has not been processed
// successfully.
func (l *Lag) confirm(e exchange, sourceHW int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.processedHW != sourceHW || l.state.LastError != nil {
		return false
	}
	l.observeLocked(e, sourceHW)
	return true
}

// observeProcessed records a successfully processed response and the new log end offset.
func (l *Lag) observeProcessed(e exchange, sourceHW, end int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.processedHW, l.state.Progress.End, l.state.LastError = sourceHW, end, nil
	l.observeLocked(e, sourceHW)
}

func (l *Lag) observeLocked(e exchange, sourceHW int64) {
	if sourceHW < 0 {
		return
	}
	p, sent := &l.state.Progress, e.sent.UnixMilli()
	// A later response, which still waits to be processed, may have reported more.
	if received := e.received.UnixMilli(); received > p.SeenAt || sourceHW >= p.SourceOffset {
		p.SourceOffset, p.SeenAt = sourceHW, received
	}
	l.state.Delay = ""
	if e.throttled {
		l.state.Delay = delaySourceQuota
	}
	l.nextVersionLocked(e.received)
	if sourceHW <= p.End {
		p.CompleteAt, l.state.AdvancedAt, l.targets = sent, e.received, nil
		p.CopyStartedAt = 0
		return
	}
	for len(l.targets) > 0 && l.targets[0].offset <= p.End {
		p.CompleteAt, l.targets = l.targets[0].at, l.targets[1:]
	}
	if p.CompleteAt >= max(p.CopyStartedAt, sent-StaleAfter.Milliseconds()) {
		p.CopyStartedAt = 0 // Caught up, although constant load keeps the lag above zero.
	}
	if n := len(l.targets); n == 0 || sent-l.targets[n-1].at > (sent-l.targets[0].at)/targetSpacing {
		l.targets = append(l.targets, target{at: sent, offset: sourceHW})
	}
}

func (l *Lag) recordAppend(now time.Time, bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.Bytes += int64(bytes)
	l.state.AdvancedAt = now
}

func (l *Lag) recordError(now time.Time, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.LastError = &LagError{At: now, Err: err}
}

// These are the possible values of LagSnapshot.Delay.
const (
	delaySourceQuota = "the source throttles this mirror's fetch requests: raise its quota on the source"
	delayThrottle    = "mirror.replication.throttled.rate is exhausted"
	delayAppend      = "fetched records are waiting to be verified and appended to the local log"
)

func (l *Lag) setDelay(why string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.Delay = why
}
