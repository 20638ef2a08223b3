package fetch

import (
	"sync"
	"sync/atomic"
	"time"

	"kagami/messages"
)

// StaleAfter is how long a partition's lag is trusted after the source last responded about that
// partition.
const StaleAfter = 15 * time.Second

// longPollMax caps replica.fetch.wait.max.ms, so that even an idle partition gets a response well
// within StaleAfter.
const longPollMax = StaleAfter / 3

// sampleSpacing limits the high watermark samples kept for a partition that is far behind. The
// time between two samples is at least the oldest sample's age divided by sampleSpacing. Even a
// week of lag then needs only a few hundred samples.
const sampleSpacing = 16

// Lag tracks how far a mirror partition is behind its source. It is safe for concurrent use. A
// partition keeps the same Lag when it moves between workers.
type Lag struct {
	processing atomic.Bool // responses are queued or being processed

	mu    sync.Mutex
	state LagSnapshot
	// processedHW is the source high watermark of the last response that was fully processed, or
	// NoOffset if the current worker has processed none.
	processedHW int64
	// samples holds past source high watermarks that the local log has not reached, oldest first.
	// When the log reaches a sample's offset, it has everything that the source had at the sample's
	// time, so Progress.CompleteAt is set to that time. CompleteAt thus advances even under constant
	// load, when the lag is never zero.
	samples  []watermarkSample
	coverage coverage
	rate     rateMeter
}

// watermarkSample is a source high watermark and the Unix time in milliseconds at which it was
// requested.
type watermarkSample struct{ at, offset int64 }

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
	Bytes      int64     // size of the batches appended since the process started
	AdvancedAt time.Time // when the local log last grew or was found to be caught up
	LastError  *LagError // the most recent fetch error; nil after a successful response
	Delay      string    // a reason for slow progress that is not an error, such as throttling; may be empty
	// SourceStart is the source's log start offset in the latest response, or NoOffset if that is unknown.
	SourceStart int64
	// ISRShortfall is nil unless the latest round found the source's ISR below min.insync.replicas.
	ISRShortfall *ISRShortfall
}

// NewLag returns a Lag whose value is not yet known.
func NewLag() *Lag {
	return &Lag{processedHW: messages.NoOffset, state: LagSnapshot{SourceStart: messages.NoOffset}}
}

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

// Restore replaces the current progress with p, a previously saved value, if p has a higher
// version.
func (l *Lag) Restore(p messages.Progress) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.Version > l.state.Progress.Version {
		l.state.Progress = p
	}
}

// Update applies a change to the progress that does not come from an append, for example after a
// truncation.
func (l *Lag) Update(now time.Time, change func(*messages.Progress)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.state.Progress)
	l.state.Progress.CoveredAt = min(l.state.Progress.CoveredAt, l.state.Progress.CompleteAt)
	l.samples = nil
	l.coverage.reached = RoundEnd{}
	l.nextVersionLocked(now)
}

// DueStart returns [messages.Progress].DueStart, but no more than the source's log start if that is known.
func (l *Lag) DueStart() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.SourceStart >= 0 {
		return min(l.state.Progress.DueStart, l.state.SourceStart)
	}
	return l.state.Progress.DueStart
}

// GapEnd returns the end of [messages.Progress].Gap.
func (l *Lag) GapEnd() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.Progress.Gap.To
}

// SetDueStart sets [messages.Progress].DueStart. Unlike Update, it keeps what is known about the rounds.
func (l *Lag) SetDueStart(now time.Time, offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.Progress.DueStart = offset
	l.nextVersionLocked(now)
}

// nextVersionLocked advances the progress version to at least the current Unix time in
// milliseconds. Using the clock makes a new leader's versions exceed the previous leader's, even if
// the new leader does not know the previous leader's last version.
func (l *Lag) nextVersionLocked(now time.Time) {
	l.state.Progress.Version = max(l.state.Progress.Version+1, now.UnixMilli())
}

// reset marks the lag unknown when the partition leaves its worker. It keeps the last error, which
// may explain why the partition left.
func (l *Lag) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.processedHW = messages.NoOffset
	l.state.Delay = ""
	l.processing.Store(false)
}

func (l *Lag) sourceHighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.processedHW
}

// fetchTiming records when a Fetch request was sent and when its response arrived.
type fetchTiming struct {
	sent, received time.Time
	throttled      bool  // the response had a throttle time
	epoch          int32 // the partition's source leader epoch when the response arrived
}

// observeStart records the source's log start offset, which a response without records has too.
func (l *Lag) observeStart(sourceStart int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.SourceStart = sourceStart
}

// observeReceived records a response's high watermark before the response is processed, so that
// the lag is visible even if the append hangs.
func (l *Lag) observeReceived(e fetchTiming, sourceHW int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.Progress.SourceOffset = sourceHW
	l.state.Progress.SeenAt = e.received.UnixMilli()
	l.nextVersionLocked(e.received)
}

// observeUnchanged records an incremental response that omits the partition because its high watermark is
// still sourceHW. It returns false if the response that reported sourceHW has not been processed
// successfully.
func (l *Lag) observeUnchanged(e fetchTiming, sourceHW int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.processedHW != sourceHW || l.state.LastError != nil {
		return false
	}
	l.observeLocked(e, sourceHW)
	return true
}

// observeProcessed records a successfully processed response and the new log end offset.
func (l *Lag) observeProcessed(e fetchTiming, sourceHW, end int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.processedHW = sourceHW
	l.state.Progress.End = end
	l.state.LastError = nil
	l.observeLocked(e, sourceHW)
}

func (l *Lag) observeLocked(e fetchTiming, sourceHW int64) {
	if sourceHW < 0 {
		return
	}
	l.coverage.epoch = e.epoch
	defer l.advanceCoverageLocked()
	p := &l.state.Progress
	sent := e.sent.UnixMilli()
	// Record the source's high watermark, unless a newer response, which is still waiting to be
	// appended, has already reported a higher one.
	if received := e.received.UnixMilli(); received > p.SeenAt || sourceHW >= p.SourceOffset {
		p.SourceOffset = sourceHW
		p.SeenAt = received
		p.PeakRate = l.rate.observe(p.PeakRate, e, sourceHW)
	}
	l.state.Delay = ""
	if e.throttled {
		l.state.Delay = delaySourceQuota
	}
	l.nextVersionLocked(e.received)
	if sourceHW <= p.End {
		p.CompleteAt = sent
		l.state.AdvancedAt = e.received
		l.samples = nil
		p.CopyStartedAt = 0
		p.CompleteEpoch = max(e.epoch, 0)
		p.Replacement = messages.Replacement{}
		return
	}
	for len(l.samples) > 0 && l.samples[0].offset <= p.End {
		p.CompleteAt = l.samples[0].at
		l.samples = l.samples[1:]
	}
	if p.CompleteAt >= max(p.CopyStartedAt, sent-StaleAfter.Milliseconds()) {
		// Within the last StaleAfter, the source had no records beyond those that are now copied. Treat
		// the initial copy as finished, even if some lag remains.
		p.CopyStartedAt = 0
		if p.End >= p.Replacement.End {
			p.Replacement = messages.Replacement{}
		}
	}
	if n := len(l.samples); n == 0 || sent-l.samples[n-1].at > (sent-l.samples[0].at)/sampleSpacing {
		l.samples = append(l.samples, watermarkSample{at: sent, offset: sourceHW})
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
