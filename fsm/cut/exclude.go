package cut

import (
	"cmp"
	"fmt"
	"slices"
)

// rule is a reason to exclude a committed transaction. Tests disable each in turn, to show that it is needed.
type rule uint8

const (
	ruleDecided  rule = 1 << iota // the transaction's decision has not been read
	ruleComplete                  // a partition may lack some of the transaction's data
	ruleLogEnd                    // some of its data lies beyond the end of the cut
	ruleGroupEnd                  // one of its offset commits follows an excluded commit of the group
	ruleInput                     // it commits an offset beyond the records that the cut makes readable
	ruleOrder                     // an earlier commit of its transactional ID is excluded
)

func (c *computation) applies(r rule) bool { return c.disabled&r == 0 }

// stepsMax limits the work of one cut, so that no input makes a failover wait for it.
const stepsMax = 20_000_000

// groupEnd is the offset of a group's first excluded marker in __consumer_offsets.
type groupEnd struct {
	offset int64
	cause  *log
}

// exclude starts with everything that has been copied, and excludes transactions until no rule applies.
func (c *computation) exclude() error {
	for _, l := range c.logs {
		l.cutEnd = l.end
		l.stable = l.end
		l.holder = nil
		l.unsure = false
		for _, s := range l.streams {
			if s.open != nil {
				l.stable = min(l.stable, s.open.First)
			}
		}
	}
	for _, d := range c.decisions {
		d.copied = d.missing == nil
		if d.committed && c.applies(ruleComplete) {
			d.cause = d.missing
		}
	}
	for steps := 0; steps < stepsMax; steps += 1 + len(c.decisions) + len(c.runs) {
		c.changed = false
		for _, d := range c.decisions {
			if d.committed && d.previous != nil && c.applies(ruleOrder) {
				c.blame(&d.cause, d.previous.cause)
			}
		}
		for _, r := range slices.Backward(c.runs) { // runs that share decisions are excluded from the last to the first
			c.checkRun(r)
			if r.cause != nil {
				c.excludeRun(r)
			}
		}
		if !c.changed {
			return nil
		}
	}
	return fmt.Errorf("%w: they depend on each other in long chains", ErrTooLarge)
}

// blame records cause as the reason to exclude a run or a decision. It does nothing if cause is nil or there is a
// reason already.
func (c *computation) blame(excluded **log, cause *log) {
	if *excluded == nil && cause != nil {
		*excluded = cause
		c.changed = true
	}
}

func (c *computation) checkRun(r *run) {
	for _, d := range r.owners {
		c.blame(&r.cause, d.cause)
	}
	if r.End > r.log.cutEnd && c.applies(ruleLogEnd) {
		c.blame(&r.cause, r.log.holder)
	}
	for _, commit := range r.Commits {
		if end, ok := c.groupEnds[commit.Group]; ok && commit.At >= end.offset && c.applies(ruleGroupEnd) {
			c.blame(&r.cause, end.cause)
		}
		if input := c.logs[commit.Input]; input != nil && commit.Value > input.stable && c.applies(ruleInput) {
			c.blame(&r.cause, cmp.Or(input.holder, input))
		}
	}
}

// excludeRun ends the cut at the run's marker, both in the run's log and for the groups whose offsets the run commits.
// A later end would keep the COMMIT marker, which an ABORT after it cannot undo. An end at the run's first record would
// needlessly exclude the other runs in between.
func (c *computation) excludeRun(r *run) {
	for _, d := range r.owners {
		c.blame(&d.cause, r.cause)
	}
	if l := r.log; l.topic != nil && (r.Marker < l.cutEnd || r.First < l.stable) {
		l.cutEnd = min(l.cutEnd, r.Marker)
		l.stable = min(l.stable, r.First)
		l.holder = r.cause
		c.changed = true
	}
	for _, commit := range r.Commits {
		if end, ok := c.groupEnds[commit.Group]; !ok || r.Marker < end.offset {
			c.groupEnds[commit.Group] = groupEnd{r.Marker, r.cause}
			c.changed = true
		}
	}
}

// touched yields the mirrored partitions that a run writes to or commits offsets on.
func (c *computation) touched(r *run) func(func(*log) bool) {
	return func(yield func(*log) bool) {
		if r.log.topic != nil && !yield(r.log) {
			return
		}
		for _, commit := range r.Commits {
			if input := c.logs[commit.Input]; input != nil && !yield(input) {
				return
			}
		}
	}
}

// date advances the time of each mirrored partition. The new time is that of the last sweep before which the cut has
// all of the partition's records, and every transaction that wrote to the partition or committed an offset on it.
func (c *computation) date() {
	internalAt := c.readAt
	limits := map[*log]int64{}
	for _, l := range c.logs {
		if l.topic == nil {
			internalAt = min(internalAt, l.covered())
		}
		for _, s := range l.streams {
			c.limitStream(s, limits)
		}
	}
	for _, l := range c.logs {
		at := min(internalAt, max(l.cleanAt, l.lastWithout(l.cutEnd)))
		if limit, ok := limits[l]; ok {
			at = min(at, limit)
		}
		l.at = max(l.at, at)
		if l.holder == nil && l.covered() < internalAt {
			l.holder = l
		}
	}
}

// limitStream keeps the time of each partition that the stream touches before the stream's first excluded decision. It
// also marks the partitions that wait for a transaction from the unknown history.
func (c *computation) limitStream(s *stream, limits map[*log]int64) {
	first := slices.IndexFunc(s.decisions, func(d *decision) bool { return d.cause != nil })
	limit := func(l *log) {
		if known, ok := limits[l]; first >= 0 && (!ok || s.decisions[first].after < known) {
			limits[l] = s.decisions[first].after
			l.holder = s.decisions[first].cause
		}
	}
	limit(s.log)
	for r := range s.allRuns {
		if r != s.open && r.cause == nil {
			continue
		}
		isOpenAndUnknown := r == s.open && c.mayBeEarlier(s, r, s.log.covered())
		isEndedAndUnknown := r != s.open && r.lo == earlier
		unknown := isOpenAndUnknown || isEndedAndUnknown
		for l := range c.touched(r) {
			limit(l)
			if unknown {
				l.unsure = true
				l.holder = cmp.Or(r.cause, s.log)
			}
		}
	}
}
