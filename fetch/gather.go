package fetch

// An append costs a replication round trip almost regardless of its size. So a busy worker pauses between requests,
// and lets the source gather batches that are then fetched and appended together.

import "time"

const (
	// gatherMax is the longest interval between two requests. A failover loses what has been gathered.
	gatherMax = 110 * time.Millisecond
	// gatherPerBatch is how much each batch of a response, other than the first, adds to the interval. Below one batch
	// in that time, the interval shrinks to nothing. Above it, each interval gathers enough to lengthen the next.
	gatherPerBatch = 10 * time.Millisecond
)

// gathering decides from a response how long after its request the next one is sent.
type gathering struct {
	batches int
	backlog bool // the source has more
}

// add notes one partition's part of the response.
func (g *gathering) add(batches []byte, lagging bool) {
	g.backlog = g.backlog || lagging
	for g.interval() < gatherMax && !g.backlog {
		_, size, err := peekHeader(batches, frameBytesMax)
		if err != nil || size <= 0 {
			return
		}
		g.batches, batches = g.batches+1, batches[size:]
	}
}

func (g *gathering) interval() time.Duration {
	if g.backlog {
		return 0
	}
	return min(gatherMax, time.Duration(max(0, g.batches-1))*gatherPerBatch)
}
