package cut

import (
	"fmt"
	"math"

	"kagami/messages"
)

// stream is one producer's activity in one log. Its decisions and its markers are in the same order, and
// each decision has at least one marker.
type stream struct {
	log       *log
	producer  int64
	decisions []*decision // the decisions that list the log
	runs      []*run      // the runs that have their marker
	open      *run
	before    bounds // the bounds of the last run that has been pruned
	pruned    int    // the number of leading decisions that prune is about to remove
}

// allRuns yields the closed runs and then the open one.
func (s *stream) allRuns(yield func(*run) bool) {
	for _, r := range s.runs {
		if !yield(r) {
			return
		}
	}
	if s.open != nil {
		yield(s.open)
	}
}

// bounds says that a marker belongs to one of the decisions with the indexes lo to hi in its stream. The special index
// earlier (-1) stands for all decisions that the tracker has pruned or never saw. The index len(decisions) stands for
// all decisions that it has not read yet.
type bounds struct{ lo, hi int }

const (
	earlier = -1
	// unbounded replaces len(decisions) in hi between two cuts, while more decisions are read.
	unbounded = math.MaxInt
)

type run struct {
	Run
	log   *log
	after int64 // the last sweep that does not contain the run's marker

	// The bounds only ever narrow. They cannot be recomputed, because pruning forgets the evidence for them, and a cut
	// must not exclude what an earlier cut included.
	bounds
	owners []*decision // the commit decisions that the run may belong to
	cause  *log        // the log whose missing records exclude the run, or nil
}

func (r *run) hasData() bool { return r.First < r.End }

// matters reports whether the run commits anything that is mirrored.
func (r *run) matters() bool {
	return r.Committed && r.hasData() && (r.log.topic != nil || len(r.Commits) > 0)
}

// computation holds the state of one call of [Tracker.Advance].
type computation struct {
	*Tracker
	disabled  rule
	readAt    int64  // the last sweep up to which all of __transaction_state has been read
	runs      []*run // the closed runs that matter
	ambiguous []messages.TopicPartition
	groupEnds map[string]groupEnd
	changed   bool

	contradicted []messages.TopicPartition
}

func (c *computation) matchAll() error {
	for _, d := range c.decisions {
		d.missing = nil
		d.cause = nil
		if d.complete != messages.NoOffset {
			d.completeIn = min(d.completeIn, d.log.firstWith(d.complete))
		}
	}
	for _, l := range c.logs {
		if err := c.matchLog(l); err != nil {
			return err
		}
		ambiguous := false
		for _, s := range l.streams {
			s.requireData()
			for _, r := range s.runs {
				r.owners = nil
				r.cause = nil
				if r.matters() {
					c.addRun(s, r)
					ambiguous = ambiguous || len(r.owners) > 1
				}
			}
		}
		if ambiguous {
			c.ambiguous = append(c.ambiguous, l.tp)
		}
	}
	return nil
}

// matchLog matches the streams of a log. A contradiction makes a mirrored partition start over, which delays only its
// set.
func (c *computation) matchLog(l *log) error {
	for _, s := range l.streams {
		switch {
		case c.match(s):
		case l.topic == nil:
			return fmt.Errorf("%w: producer %d in %s", ErrContradiction, s.producer, l.tp)
		default:
			l.joined = false
			l.forgotten = true
			l.waitFor = c.newest + distrustMillis
			l.dropRuns()
			c.contradicted = append(c.contradicted, l.tp)
			return nil
		}
	}
	return nil
}

func (c *computation) addRun(s *stream, r *run) {
	for _, d := range s.decisions[max(r.lo, 0):min(r.hi+1, len(s.decisions))] {
		if d.committed {
			r.owners = append(r.owners, d)
		}
	}
	if r.hi == len(s.decisions) && c.applies(ruleDecided) {
		r.cause = s.log
		if p := c.producers[s.producer]; p != nil {
			r.cause = p.log
		} else if len(c.txnLogs) > 0 {
			r.cause = c.txnLogs[0]
		}
	}
	c.runs = append(c.runs, r)
}

// match sets the bounds of the stream's runs, and returns false if a run fits no decision. With transaction version 2,
// the epoch identifies the decision. With version 1, the markers are counted. A marker that closes data belongs to the
// decision after that of the previous marker. A marker without data may also repeat the previous marker's decision.
func (c *computation) match(s *stream) bool {
	n := len(s.decisions)
	before := s.before
	complete := 0
	// A last decision without a Complete record may be void. It then has no marker, and counting skips it.
	certain := n
	if n > 0 && s.decisions[n-1].complete == messages.NoOffset {
		certain--
	}
	// The markers of decisions from before the log joined may have been missed.
	for before.hi < n-1 && s.decisions[before.hi+1].after < s.log.joinedAt {
		before.hi++
	}
	if c.readAt < s.log.joinedAt {
		before.hi = n
	}
	for i, r := range s.runs {
		r.lo = max(r.lo, before.lo)
		r.hi = min(r.hi, n)
		if before.hi+1 < certain {
			r.hi = min(r.hi, before.hi+1)
		}
		if r.hasData() && before.lo != earlier {
			r.lo = max(r.lo, min(before.lo+1, n))
		}
		// A sweep that is later than a Complete record contains that decision's marker. If such a sweep does not
		// contain the next run's marker, the current run belongs to that decision or a later one.
		withoutNext := s.log.covered()
		if i+1 < len(s.runs) {
			withoutNext = s.runs[i+1].after
		}
		for complete < n && s.decisions[complete].completeIn < withoutNext {
			complete++
		}
		r.lo = max(r.lo, complete-1)
		if !c.narrow(s, r) {
			return false
		}
		before = r.bounds
	}
	for i := len(s.runs) - 1; i > 0; i-- {
		r := s.runs[i]
		previous := s.runs[i-1]
		previous.lo = max(previous.lo, min(r.lo, certain)-1)
		previous.hi = min(previous.hi, r.hi)
		if r.hasData() && r.hi < n {
			previous.hi = min(previous.hi, max(r.hi-1, earlier))
		}
		if !c.narrow(s, previous) {
			return false
		}
	}
	return true
}

// narrow removes the impossible decisions from both ends of the bounds, and reports whether any is left.
func (c *computation) narrow(s *stream, r *run) bool {
	for r.lo <= r.hi && !c.isPossible(s, r, r.lo) {
		r.lo++
	}
	for r.lo < r.hi && !c.isPossible(s, r, r.hi) {
		r.hi--
	}
	return r.lo <= r.hi
}

// isPossible reports whether a run's marker can belong to the decision with index i. A decision is written before its
// markers, and the markers before its Complete record. So once a sweep contains the later of two such records, every
// following sweep contains the earlier one too. A marker without data may be a late repetition, and so may follow the
// Complete record.
func (c *computation) isPossible(s *stream, r *run, i int) bool {
	p := c.producers[s.producer]
	switch {
	case i == earlier:
		epochFits := p == nil || r.Epoch <= p.sinceEpoch || s.log.forgotten
		return epochFits && (!r.hasData() || c.mayBeEarlier(s, r, r.after))
	case i == len(s.decisions) && p == nil:
		return c.readAt <= s.log.firstWith(r.Marker)
	case i == len(s.decisions):
		return int32(r.Epoch) >= p.nextEpoch && p.log.covered() <= s.log.firstWith(r.Marker)
	}
	d := s.decisions[i]
	sameOutcome := d.producer.Epoch == r.Epoch && d.committed == r.Committed
	return sameOutcome && d.after <= s.log.firstWith(r.Marker) && (!r.hasData() || r.after <= d.completeIn)
}

// mayBeEarlier reports whether a run's data can belong to a decision that the tracker never saw. withoutMarker is a
// sweep that does not contain the run's marker.
func (c *computation) mayBeEarlier(s *stream, r *run, withoutMarker int64) bool {
	p := c.producers[s.producer]
	return r.First < s.log.unknownBelow && (p == nil || s.log.forgotten || withoutMarker <= p.log.firstWith(p.since))
}

// requireData marks the decisions whose data the log may lack.
func (s *stream) requireData() {
	for i, d := range s.decisions {
		if s.mayLack(i) {
			d.missing = s.log
		}
	}
}

// mayLack reports whether the log may lack data of the decision with index i. The log is proven to have all of it if it
// has the decision's marker or a later marker of the producer, or if it has reached a sweep that is later than the
// Complete record.
func (s *stream) mayLack(i int) bool {
	proven := s.before.lo
	d := s.decisions[i]
	if len(s.runs) > 0 {
		proven = s.runs[len(s.runs)-1].lo
	}
	if i <= proven || d.copied {
		return false
	}
	return !s.log.joined || s.log.covered() <= d.completeIn
}
