package network

import (
	"cmp"
	"time"
)

const (
	// PaceInterval is how long a response of the size that [Pace] allows takes to arrive.
	PaceInterval = 2 * time.Second
	// paceStartBytes arrive within Kafka's default timeout of 30 s even at 10 kB/s.
	paceStartBytes = 256 << 10
	paceBytesMin   = 16 << 10
	// paceGrowth limits how far one response can raise the size, because a traffic shaper lets a short burst
	// pass at full speed.
	paceGrowth = 4
)

// Pace fits the size of Fetch responses to the bandwidth of one connection, so that each takes about
// [PaceInterval]. It starts small, and on a fast link exceeds any configured size after a few full responses.
// The zero value is ready. It is not safe for concurrent use.
type Pace struct{ bytes int64 }

// Limit returns the size for the next response, which is at most configured.
func (p *Pace) Limit(configured int32) int32 { return int32(min(p.size(), int64(configured))) }

func (p *Pace) size() int64 { return cmp.Or(p.bytes, paceStartBytes) }

// Observe records the size of a response and the time that it took to arrive.
func (p *Pace) Observe(bytes int64, took time.Duration) {
	fits := int64(float64(bytes) * float64(PaceInterval) / float64(max(took, PaceInterval/paceGrowth)))
	if took > PaceInterval {
		p.bytes = max(fits, paceBytesMin)
	} else {
		p.bytes = max(fits, p.size())
	}
}
