package logstart

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// configDelay is how long a standby may take to get a retention that has been read from the source.
	configDelay = 10 * time.Second
	// evidenceAgeMax is how long a batch is believed to be on the source, whose cleaner may remove it.
	evidenceAgeMax = 10 * time.Minute
	// formerMax limits the earlier retentions that are remembered while a standby does not respond.
	formerMax = 8
)

// Checker checks one topic. It is not safe for concurrent use.
type Checker struct {
	retention Retention
	former    []formerRetention // those under which the standby may have removed records that no check has seen yet
	verdicts  map[verdictKey]verdict
}

type formerRetention struct {
	Retention
	until time.Time
}

type verdictKey struct {
	cause     messages.LossCause
	partition int32
	givenUpTo int64 // a partition can have several ranges that were given up
}

// verdict is what a search of the source's offsets [from, to) has found under the present retention.
type verdict struct {
	from, to int64
	found    bool
	kept     batch.Header
	at       time.Time
}

// NewChecker returns a checker for a topic that has the retention r on the source.
func NewChecker(r Retention) *Checker { return &Checker{retention: r} }

// Retention returns the latest retention.
func (c *Checker) Retention() Retention { return c.retention }

// SetRetention takes the retention that the source had at a time.
func (c *Checker) SetRetention(r Retention, at time.Time) {
	if r == c.retention {
		return
	}
	c.former = append(c.former[max(0, len(c.former)+1-formerMax):], formerRetention{c.retention, at})
	c.retention = r
	c.verdicts = nil
}

// NeedsSizes reports whether the next check uses [Suspect].BytesAfter.
func (c *Checker) NeedsSizes() bool {
	return c.retention.bySize || slices.ContainsFunc(c.former, func(f formerRetention) bool { return f.bySize })
}

// Input is what is known about a topic at one moment.
type Input struct {
	Now    time.Time
	Stored messages.LogStartCheck
	// Suspects has the ranges that the standby lacks. HeardHere and HeardTarget mean that it covers all partitions on
	// this cluster, and on the target if there is one.
	Suspects               []Suspect
	HeardHere, HeardTarget bool
	// SourceStarts has the source's log start offset of each partition, or NoOffset. It must have been read after
	// Suspects, so that it reflects every deletion that the standby has followed.
	SourceStarts []int64
	LeftOut      messages.StartOffsets
	Source       Source
}

var errNoSourceStart = errors.New("the source's log start offset is unknown")

// Check returns what must be stored about the topic. The result is valid even with an error, which says why a range
// could not be judged. A stored range stays until it is known not to matter.
func (c *Checker) Check(in Input) (messages.LogStartCheck, error) {
	stored := in.Stored.Missing
	out := messages.LogStartCheck{ExpiredBelow: maps.Collect(maps.All(in.Stored.ExpiredBelow))}
	var failure error
	for _, s := range inOrder(in.Suspects, stored) {
		if int(s.Partition) >= len(in.SourceStarts) || in.SourceStarts[s.Partition] < 0 {
			failure = errNoSourceStart
			continue
		}
		s.From = max(s.From, in.SourceStarts[s.Partition], in.LeftOut.At(s.Partition), out.ExpiredBelow[s.Partition])
		lost, err := c.isKept(in, s)
		var expired bool
		if lost {
			expired, err = c.hadExpired(in.Source, s)
		}
		failure = cmp.Or(failure, err)
		if expired {
			out.ExpiredBelow[s.Partition] = s.To
		} else if lost && err == nil {
			out.Missing = s.MissingRange
			break
		}
	}
	heardEnough := in.HeardHere && (in.HeardTarget || stored.Cause != messages.LossOnTarget)
	isSure := failure == nil && heardEnough
	isMilder := stored.Cause != 0 && (out.Missing.Cause == 0 || out.Missing.Cause > stored.Cause)
	if isSame(out.Missing, stored) || (isMilder && !isSure) {
		out.Missing = stored
	}
	if isSure && in.HeardTarget {
		c.former = slices.DeleteFunc(c.former, func(f formerRetention) bool {
			return in.Now.Sub(f.until) >= configDelay
		})
	}
	return out, failure
}

// isSame ignores that a log start keeps rising, so that the stored range need not follow it.
func isSame(a, b messages.MissingRange) bool {
	return keyOf(a) == keyOf(b) && a.TargetID == b.TargetID && a.Broker == b.Broker
}

func keyOf(r messages.MissingRange) verdictKey {
	key := verdictKey{cause: r.Cause, partition: r.Partition}
	if r.Cause == messages.LossGivenUp {
		key.givenUpTo = r.To
	}
	return key
}

// inOrder sorts by cause, and then puts the stored range first.
func inOrder(suspects []Suspect, stored messages.MissingRange) []Suspect {
	rank := func(s Suspect) int32 {
		if keyOf(s.MissingRange) == keyOf(stored) {
			return -1
		}
		return s.Partition
	}
	return slices.SortedFunc(slices.Values(suspects), func(a, b Suspect) int {
		return cmp.Or(cmp.Compare(a.Cause, b.Cause), cmp.Compare(rank(a), rank(b)))
	})
}

// isKept reports whether the source has records in s that its present retention keeps.
func (c *Checker) isKept(in Input, s Suspect) (bool, error) {
	key := keyOf(s.MissingRange)
	v := c.verdicts[key]
	hasKnownBatch := v.found && s.overlaps(v.kept)
	isStillKept := hasKnownBatch && c.retention.Keeps(v.kept, in.Now) && !c.retention.hasExpiredBySize(s)
	switch {
	case s.From >= s.To, !v.found && v.from <= s.From && s.To <= v.to:
		return false, nil
	case isStillKept && in.Now.Sub(v.at) < evidenceAgeMax:
		return true, nil
	}
	kept, found, err := c.retention.findKept(in.Source, s, in.Now)
	if err != nil {
		return false, err
	}
	if c.verdicts == nil {
		c.verdicts = map[verdictKey]verdict{}
	}
	c.verdicts[key] = verdict{from: s.From, to: s.To, found: found, kept: kept, at: in.Now}
	return found, nil
}

// hadExpired reports whether an earlier retention of the source explains the range.
func (c *Checker) hadExpired(source Source, s Suspect) (bool, error) {
	for _, f := range c.former {
		if _, found, err := f.findKept(source, s, f.until); !found {
			return err == nil, err
		}
	}
	return false, nil
}
