package fetch

import (
	"math"
	"time"
)

const (
	// rateInterval is the shortest time over which a rate is averaged, so that one large batch is not a peak.
	rateInterval = 5 * time.Second
	// peakHalfLife is the time in which a peak that does not recur loses half of its value.
	peakHalfLife = time.Hour
	// rateMax limits what an untrusted source can claim, in offsets per minute.
	rateMax = 1 << 40
)

// rateMeter measures how fast the source's high watermark grows.
type rateMeter struct {
	since  time.Time // the start of the current interval
	offset int64     // the high watermark at that time
	epoch  int32
}

// observe returns the new peak rate in offsets per minute, given the previous peak and the high watermark of a
// response.
func (m *rateMeter) observe(peak int64, e fetchTiming, sourceHW int64) int64 {
	next := rateMeter{since: e.received, offset: sourceHW, epoch: e.epoch}
	if m.since.IsZero() || e.epoch != m.epoch { // a new epoch can begin with the source's own offset jump
		*m = next
		return peak
	}
	elapsed := e.received.Sub(m.since)
	rate := float64(sourceHW-m.offset) / max(elapsed, rateInterval).Minutes()
	if elapsed >= rateInterval {
		peak = int64(float64(peak) * math.Exp2(-elapsed.Seconds()/peakHalfLife.Seconds()))
		*m = next
	}
	return max(peak, int64(min(max(0, rate), rateMax)))
}
