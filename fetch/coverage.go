package fetch

import (
	"slices"
	"time"
)

// coverage tracks which rounds a copy has reached.
type coverage struct {
	pending []RoundEnd // the rounds that are not reached yet, oldest first
	reached RoundEnd   // the newest round that was reached
	epoch   int32      // source leader epoch of the last response that was fully processed
}

// Cover records the result of a round, and returns the newest round that the copy has reached, or 0.
// shortfall is nil unless the source's ISR is too small. The same round may be passed again.
func (l *Lag) Cover(now time.Time, end RoundEnd, shortfall *ISRShortfall) (reached int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.ISRShortfall = shortfall
	c := &l.coverage
	if end.Offset >= 0 && end.Round != c.reached.Round {
		// An earlier round with the same or a higher offset cannot be reached before this one.
		c.pending = slices.DeleteFunc(c.pending, func(e RoundEnd) bool { return e.Offset >= end.Offset })
		// Keep the newest round, and thin out the earlier ones like the watermark samples.
		if n := len(c.pending); n >= 2 &&
			c.pending[n-1].Round-c.pending[n-2].Round <= (end.Round-c.pending[0].Round)/sampleSpacing {
			c.pending = c.pending[:n-1]
		}
		c.pending = append(c.pending, end)
	}
	// A partition that is paused, held or throttled does not fetch, so only rounds see its lag grow.
	p := &l.state.Progress
	grown := p.SeenAt != 0 && end.Round > p.SeenAt && end.Offset > p.SourceOffset
	if grown {
		p.SourceOffset = end.Offset
	}
	if l.advanceCoverageLocked() || grown {
		l.nextVersionLocked(now)
	}
	return c.reached.Round
}

// advanceCoverageLocked updates Progress.CoveredAt and reports whether it changed.
func (l *Lag) advanceCoverageLocked() bool {
	c := &l.coverage
	p := &l.state.Progress
	if l.processedHW < 0 || l.state.LastError != nil {
		return false // no fetcher has shown that the local log agrees with the source's
	}
	for i, e := range slices.Backward(c.pending) {
		// A former leader can have other records at the same offsets, so its responses do not count.
		if e.Offset <= p.End && e.Epoch <= c.epoch {
			c.reached = e
			c.pending = c.pending[i+1:]
			break
		}
	}
	// Reaching an offset does not prove that the two logs agree, so CoveredAt never passes the time at which the
	// fetcher last found the copy complete.
	covered := min(c.reached.ValidAt, p.CompleteAt)
	if covered <= p.CoveredAt {
		return false
	}
	p.CoveredAt = covered
	return true
}
