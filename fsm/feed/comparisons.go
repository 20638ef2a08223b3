package feed

// A new guest has to compare all partitions with the target, and a stop changes the generation of all local logs. Each
// decision visits every partition, so the comparisons go out in large batches.

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"kagami/messages"
)

// askToCompare requests a comparison of the hosts' logs with the local one.
func (s step) askToCompare(log Log, hosts []int32) (PartitionState, error) {
	if len(hosts) == 0 {
		return PartitionWaiting, errors.New("none of its brokers on the target is running")
	}
	if s.topic.adopted != nil && len(s.stored().Lineage) == 0 {
		return s.askToAdopt(log, hosts[0])
	}

	if s.isIdle(laneCompare) {
		c := &HostComparison{
			Comparison: newComparison(s.topic.Configs, s.stored(), log, s.Now),
			part:       s.part,
			epoch:      s.there.LeaderEpoch,
		}
		for _, id := range hosts {
			c.Hosts = append(c.Hosts, s.there.ReplicaOn(id))
		}
		s.compare.Partitions = append(s.compare.Partitions, c)
	}
	return PartitionComparing, s.part.compareErr
}

// askToCheckPrefix finds out, after the local log's generation has changed, whether records that were served have been
// truncated. Nothing is served meanwhile.
func (s step) askToCheckPrefix(log Log) (PartitionState, error) {
	if s.isIdle(lanePrefixes) {
		comparison := newComparison(s.topic.Configs, s.stored(), log, s.Now)
		c := &PrefixCheck{Comparison: comparison, Prefix: s.part.prefix, part: s.part}
		s.prefixes.Partitions = append(s.prefixes.Partitions, c)
	}
	return PartitionComparing, s.part.compareErr
}

func (p *pass) startComparisons(compare *Compare, prefixes *CheckPrefixes) {
	f := p.Feed
	if len(compare.Partitions) > 0 {
		slices.SortStableFunc(compare.Partitions, func(a, b *HostComparison) int {
			return byLastAttempt(a.part, b.part)
		})
		patient := p.Now.Sub(p.stalledAt) < LagMax
		p.start(laneCompare, compare, func(now time.Time) {
			for _, c := range compare.Partitions {
				if c.Found != nil {
					c.part.endComparison(c.apply(patient), now)
					compare.Fail(c.Stored.Topic, c.part.compareErr)
				}
			}
		})
	}

	if len(prefixes.Partitions) > 0 {
		slices.SortStableFunc(prefixes.Partitions, func(a, b *PrefixCheck) int { return byLastAttempt(a.part, b.part) })
		p.start(lanePrefixes, prefixes, func(now time.Time) {
			for _, c := range prefixes.Partitions {
				if c.Checked {
					c.apply()
					c.part.endComparison(c.Err, now)
					prefixes.Fail(c.Stored.Topic, c.Err)
				}
			}
			f.serves = true
		})
	}
}

// byLastAttempt puts the partitions first that have waited longest. An action may not get to all of them, and those
// whose reads time out must not keep the others from their turn.
func byLastAttempt(a, b *partition) int { return a.comparedAt.Compare(b.comparedAt) }

func (part *partition) endComparison(err error, now time.Time) {
	part.compareErr = err
	part.comparedAt = now
}

// apply takes the longest prefix that any host keeps. Unless patient is set, it ignores the hosts whose comparison has
// failed.
func (c *HostComparison) apply(patient bool) (err error) {
	part := c.part
	for _, found := range c.Found {
		err = cmp.Or(err, found.Err)
		part.hasOwnRecords = part.hasOwnRecords || errors.Is(found.Err, errOwnRecords)
	}

	found := slices.DeleteFunc(c.Found, func(c Compared) bool { return c.Err != nil })
	awaitsHost := err != nil && patient
	if len(found) == 0 || part.hasOwnRecords || awaitsHost {
		return err
	}

	longest := slices.MaxFunc(found, func(a, b Compared) int { return cmp.Compare(a.Prefix.end, b.Prefix.end) })
	part.prefix = &longest.Prefix
	part.hostEnd = longest.End
	part.comparedIn = c.epoch
	part.leader = nil
	part.leaderEpoch = messages.NoEpoch
	return nil
}

func (c *PrefixCheck) apply() {
	switch part := c.part; {
	case c.Err != nil, part.prefix != c.Prefix: // the result says nothing about the present prefix
	case c.Intact:
		part.prefix = &Prefix{end: c.Prefix.end, last: c.Prefix.last, generation: c.Log.Generation}
	default:
		part.forget()
		part.logStart = 0
	}
}
