package fetch

// An append costs a replication round trip almost regardless of its size. A busy worker therefore pauses between Fetch
// requests. Batches accumulate on the source during the pause, and are then fetched and appended together.

import "time"

const (
	// gatherMax is the longest interval between two requests. It is short because a failover loses the batches that
	// have accumulated on the source and were not fetched yet.
	gatherMax = 110 * time.Millisecond
	// gatherPerBatch is how much each batch of a response, other than the first, adds to the interval before the next
	// request. If the source receives less than one batch per gatherPerBatch, the interval shrinks to zero. At a higher
	// rate, each interval collects enough batches to lengthen the next one, up to gatherMax.
	gatherPerBatch = 10 * time.Millisecond
)

// gathering counts the batches of one response, to compute the interval between that response's request and the next
// request.
type gathering struct {
	batches int
	backlog bool // a partition has more records on the source, so the worker must not pause
}

// add counts the batches of one partition in the response. It stops counting once more batches would not change the
// interval.
func (g *gathering) add(batches []byte, lagging bool) {
	g.backlog = g.backlog || lagging
	for g.interval() < gatherMax && !g.backlog {
		_, size, err := peekHeader(batches, frameBytesMax)
		if err != nil || size <= 0 {
			return
		}
		g.batches = g.batches + 1
		batches = batches[size:]
	}
}

func (g *gathering) interval() time.Duration {
	if g.backlog {
		return 0
	}
	return min(gatherMax, time.Duration(max(0, g.batches-1))*gatherPerBatch)
}
