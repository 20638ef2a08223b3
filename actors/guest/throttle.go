package guest

import (
	"sync"
	"time"
)

// Throttle limits the bytes that a guest transfers. The zero value is unlimited. It is safe for concurrent use.
type Throttle struct {
	mu    sync.Mutex
	rate  int64     // the rate in bytes per second for which until was computed
	until time.Time // no read is allowed before then
}

// Delay returns how long the next read must wait at a rate in bytes per second, of which 0 means unlimited. A new rate
// forgets the earlier transfers.
func (t *Throttle) Delay(rate int64, now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if rate != t.rate {
		t.rate = rate
		t.until = time.Time{}
	}
	return max(0, t.until.Sub(now))
}

// Charge counts transferred bytes against the rate that Delay was last given.
func (t *Throttle) Charge(bytes int, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.rate == 0 {
		return
	}
	// A waiting fetch may be woken only once per PollInterval. To still reach the rate, let unused
	// allowance accumulate, but for at most two such intervals.
	if floor := now.Add(-2 * PollInterval); t.until.Before(floor) {
		t.until = floor
	}
	t.until = t.until.Add(time.Duration(float64(bytes) / float64(t.rate) * float64(time.Second)))
}
