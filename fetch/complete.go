package fetch

import "time"

// targetSpacing thins out the targets of a copy that is far behind: two targets are at
// least 1/targetSpacing of the backlog's age apart. Their number then grows with the
// logarithm of that age, to a few hundred after a week.
const targetSpacing = 16

// completeness tracks the latest time at which the source had nothing that the copy
// lacks now. Under constant load the lag may never be zero, so it remembers earlier
// high watermarks of the source and advances as the copy passes them.
type completeness struct {
	at      time.Time
	targets []target // not reached yet, oldest first
}

// target records that the source's high watermark was at most offset at a time.
type target struct {
	at     time.Time
	offset int64
}

// observe takes a new high watermark of the source and the end of the local log.
func (c *completeness) observe(t target, end int64) {
	if t.offset <= end {
		c.at, c.targets = t.at, nil
		return
	}
	for len(c.targets) > 0 && c.targets[0].offset <= end {
		c.at, c.targets = c.targets[0].at, c.targets[1:]
	}
	n := len(c.targets)
	if n == 0 || t.at.Sub(c.targets[n-1].at) > t.at.Sub(c.targets[0].at)/targetSpacing {
		c.targets = append(c.targets, t)
	}
}
