package txn

import (
	"cmp"
	"maps"
	"regexp"
	"slices"

	"kagami/messages/txns"
)

// Approximate sizes in memory, in bytes.
const (
	txnBytes       = 512 // a transactional ID, without its name
	partitionBytes = 64  // a partition in a transaction
)

// partitionsFree is the size up to which a transaction does not count as growth, so that existing
// producers can continue at the memory limit.
const partitionsFree = 32

// Bytes returns the approximate memory use of all transactional IDs, in bytes.
func (c *Core) Bytes() int {
	size := 0
	for _, t := range c.ids {
		size += txnBytes + len(t.id) + partitionBytes*len(t.Partitions)
	}
	return size
}

// Growth returns about how many bytes handling req adds to [Core.Bytes].
func (c *Core) Growth(req txns.Request) int {
	t := c.ids[req.TransactionalID()]
	switch r := req.(type) {
	case txns.Init:
		if t == nil {
			return txnBytes + len(r.TransactionalID())
		}
	case txns.Add:
		if t != nil && !r.VerifyOnly && len(t.Partitions)+len(r.Partitions) > partitionsFree {
			return partitionBytes * len(r.Partitions)
		}
	}
	return 0
}

const (
	// evictShare is the part of the transactional IDs that one call of Evict removes at most.
	evictShare = 32
	// An ID must have been idle for evictIdleMillis to be evicted, and the newest of its series for
	// evictNewestIdleMillis.
	evictIdleMillis       = 10_000
	evictNewestIdleMillis = 3_600_000
)

// Evict removes some idle transactional IDs before they expire, because the node is near its memory limit. It begins
// with those that have the most newer IDs in their series. An application that takes a new ID for each transaction thus
// loses its oldest ones, and keeps those whose commit it may repeat after a restart.
func (c *Core) Evict(now int64) Effects {
	type candidate struct {
		*txn
		newer int
	}
	newestFirst := slices.SortedFunc(maps.Values(c.ids), func(a, b *txn) int {
		return cmp.Or(cmp.Compare(b.UpdatedMillis, a.UpdatedMillis), cmp.Compare(b.id, a.id))
	})
	var candidates []candidate
	seen := map[string]int{}
	for _, t := range newestFirst {
		series := seriesOf(t.id)
		if newer := seen[series]; t.isIdleFor(now, evictNewestIdleMillis) ||
			(newer > 0 && t.isIdleFor(now, evictIdleMillis)) {
			candidates = append(candidates, candidate{t, newer})
		}
		seen[series]++
	}
	slices.Reverse(candidates)
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(b.newer, a.newer) })
	for _, t := range candidates[:min(len(candidates), 1+len(c.ids)/evictShare)] {
		c.storeState(t.txn, nil, nil)
	}
	return c.takeEffects()
}

// seriesSuffix matches the counters and UUIDs at the end of a transactional ID.
var seriesSuffix = regexp.MustCompile(`([-_.:]([0-9]+|[0-9a-fA-F]{4,}))+$`)

// seriesOf returns what the IDs of one application have in common, such as "sink" for Flink's "sink-3-1042".
func seriesOf(id string) string { return seriesSuffix.ReplaceAllString(id, "") }
