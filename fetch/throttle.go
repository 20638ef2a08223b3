package fetch

import (
	"math"
	"sync"
	"time"

	"kagami/internal/clock"
)

// Throttle decides whether throttled partitions may be fetched now.
type Throttle interface {
	// Exceeded reports whether the rate is above the limit at this moment.
	Exceeded() bool
	// Remaining returns how many bytes may be fetched before the limit is exceeded.
	Remaining() int64
	// Record counts n bytes fetched for throttled partitions.
	Record(n int)
}

// Kafka's defaults for replication quotas: replication.quota.window.num and
// replication.quota.window.size.seconds.
const (
	meterSamples = 11
	meterWindow  = time.Second
)

// Unlimited is the default of mirror.replication.throttled.rate.
const Unlimited int64 = math.MaxInt64

// Meter measures a byte rate as Kafka's replication quotas do. It averages one-second samples over
// at least ten seconds, so that a single large batch does not exceed the limit at once. One Meter
// throttles all mirrors of a node. It is safe for concurrent use.
type Meter struct {
	clock clock.Clock

	mu      sync.Mutex
	limit   int64 // bytes per second
	samples [meterSamples]meterSample
	last    int // index of the newest sample
}

type meterSample struct {
	start time.Time // zero if the sample is unused
	bytes int64
}

// NewMeter returns a meter whose limit is in bytes per second, or is [Unlimited].
func NewMeter(c clock.Clock, limit int64) *Meter { return &Meter{clock: c, limit: limit} }

// SetLimit applies a new value of mirror.replication.throttled.rate.
func (m *Meter) SetLimit(bytesPerSecond int64) {
	m.mu.Lock()
	m.limit = bytesPerSecond
	m.mu.Unlock()
}

// Record adds n bytes to the current sample.
func (m *Meter) Record(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock.Now()
	s := &m.samples[m.last]
	if s.start.IsZero() || now.Sub(s.start) >= meterWindow {
		m.last = (m.last + 1) % meterSamples
		s = &m.samples[m.last]
		*s = meterSample{start: now}
	}
	s.bytes += int64(n)
}

// Rate returns the average bytes per second over the current window.
func (m *Meter) Rate() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rateLocked()
}

func (m *Meter) rateLocked() float64 {
	total, window := m.windowLocked()
	return float64(total) / window.Seconds()
}

// windowLocked returns the byte count and the duration of the current window.
func (m *Meter) windowLocked() (total int64, window time.Duration) {
	now := m.clock.Now()
	oldest := now
	for _, s := range m.samples {
		if s.start.IsZero() || now.Sub(s.start) >= meterSamples*meterWindow {
			continue
		}
		total += s.bytes
		if s.start.Before(oldest) {
			oldest = s.start
		}
	}
	return total, max(now.Sub(oldest), (meterSamples-1)*meterWindow)
}

// Remaining returns how many bytes may be fetched before the limit is exceeded. It is never
// negative, and is [Unlimited] if there is no limit.
func (m *Meter) Remaining() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.limit == Unlimited {
		return Unlimited
	}
	total, window := m.windowLocked()
	return max(0, int64(float64(m.limit)*window.Seconds())-total)
}

// Exceeded reports whether the rate is above the limit.
func (m *Meter) Exceeded() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.limit != Unlimited && m.rateLocked() > float64(m.limit)
}
