package broker

import (
	"time"

	"kagami/internal/network"
)

// fetchPace shortens the Fetch responses of a client that is known to fetch continuously and to have a fixed
// deadline for a whole response: a follower of the guest, or a command whose requests are relayed. A write
// returns long before its data has arrived, so the client's next request marks the end of a response.
type fetchPace struct {
	pace  network.Pace
	bytes int // of the last response
	began time.Time
}

// limit returns the size limit for the response to a request that has just arrived.
func (p *fetchPace) limit(now time.Time, requested int32) int32 {
	if p.bytes > 0 {
		p.pace.Observe(int64(p.bytes), now.Sub(p.began))
		p.bytes = 0
	}
	return p.pace.Limit(requested)
}

// record notes the size of a response and the time at which its transfer began.
func (p *fetchPace) record(began time.Time, bytes int) {
	p.began = began
	p.bytes = bytes
}
