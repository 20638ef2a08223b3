package fetch

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// fetchPlan lists the partitions of one Fetch request. If the list has not changed since the
// previous request, the plan reuses the previous plan's maps and slices. Reallocating them for
// every request would dominate garbage collection on a node with many idle partitions.
type fetchPlan struct {
	entries    []fetchEntry
	byID       bool // true if every topic has an id, so the request need not use names
	members    map[messages.TopicPartition]plannedPartition
	names      map[messages.TopicID]string
	partitions []*partition // partitions[i] belongs to entries[i]
	serial     uint64       // incremented when entries differ from those of the previous request
	// busy is set if a partition was left out of the request because its earlier responses are still
	// waiting to be appended.
	busy      bool
	retryAt   time.Time // earliest end of a partition's backoff, or zero
	throttled bool
	sent      time.Time
	pipelined bool // the request uses no fetch session and may overlap another one
}

type plannedPartition struct {
	p           *partition
	offset      int64
	maxBytes    int32
	refetchLast bool
}

// planner decides which of a worker's partitions each Fetch request lists, and in which order. It performs no I/O.
// Only the fetch loop uses it.
type planner struct {
	partitions        *partitionSet
	credit            int // see WorkerConfig.Credit
	partitionMaxBytes int32
	throttle          Throttle     // may be nil
	gate              ProgressGate // may be nil

	// order lists the partitions as they appear in a Fetch request. It is rotated, because the first
	// partitions can fill a response and starve the others.
	order           []*partition
	servedTopics    map[string]bool // the topics with records in the last response, if that response was slow
	lastPlan        fetchPlan
	spareEntries    []fetchEntry // spare slice that saves an allocation when the next request is built
	sparePartitions []*partition
}

func newPlanner(cfg WorkerConfig, partitions *partitionSet) *planner {
	return &planner{
		partitions:        partitions,
		credit:            cfg.Credit,
		partitionMaxBytes: cfg.PartitionMaxBytes,
		throttle:          cfg.Throttle,
		gate:              cfg.Progress,
	}
}

// planFetch selects the partitions for the next request.
func (pl *planner) planFetch(now time.Time, s *session, win *window) fetchPlan {
	orderChanged := pl.refreshOrder(s)
	plan := fetchPlan{entries: pl.spareEntries[:0], partitions: pl.sparePartitions[:0]}
	quotaExceeded := false
	remaining := Unlimited
	throttled := 0
	if pl.throttle != nil {
		quotaExceeded = pl.throttle.Exceeded()
		remaining = pl.throttle.Remaining()
	}
	for _, p := range pl.order {
		if p.inFlight {
			continue
		}
		if pl.recordsMustWait(p, now) {
			plan.throttled = true // The fetch loop polls the ProgressGate as it polls an exhausted throttle.
			continue
		}
		entry, ready, until := p.nextFetchEntry(now, pl.credit, quotaExceeded, win)
		switch ready {
		case fetchable:
			if entry.throttled {
				// Request only as many throttled partitions as the remaining quota allows at
				// PartitionMaxBytes each, but at least one. Otherwise a single response could use up many
				// seconds' worth of a low quota.
				if throttled > 0 && remaining < int64(pl.partitionMaxBytes) {
					plan.throttled = true
					p.lag.setDelay(delayThrottle)
					continue
				}
				throttled++
				remaining -= int64(pl.partitionMaxBytes)
			}
			plan.entries = append(plan.entries, entry)
			plan.partitions = append(plan.partitions, p)
		case skipBusy:
			plan.busy = true
		case skipBackoff:
			if plan.retryAt.IsZero() || until.Before(plan.retryAt) {
				plan.retryAt = until
			}
		case skipThrottled:
			p.lag.setDelay(delayThrottle)
			plan.throttled = true
		case skipRemoved:
		}
	}
	return pl.completePlan(pl.withoutServedTopics(plan), orderChanged)
}

// completePlan adds a serial number and lookup maps to the partitions selected for a Fetch request.
// It reuses the previous request's number and maps if nothing has changed, as with idle partitions.
func (pl *planner) completePlan(plan fetchPlan, orderChanged bool) fetchPlan {
	last := &pl.lastPlan
	if !orderChanged && len(plan.entries) > 0 && slices.Equal(plan.entries, last.entries) {
		pl.spareEntries = plan.entries
		pl.sparePartitions = plan.partitions
		plan.entries = last.entries
		plan.partitions = last.partitions
		plan.members = last.members
		plan.names = last.names
		plan.byID = last.byID
		plan.serial = last.serial
		return plan
	}
	plan.serial = last.serial + 1
	plan.byID = true
	plan.members = make(map[messages.TopicPartition]plannedPartition, len(plan.entries))
	plan.names = make(map[messages.TopicID]string)
	for i, p := range plan.partitions {
		plan.members[p.tp] = plannedPartition{
			p:           p,
			offset:      plan.entries[i].position.offset,
			maxBytes:    plan.entries[i].position.maxBytes,
			refetchLast: plan.entries[i].refetchLast,
		}
		plan.byID = plan.byID && !p.id.IsZero()
		plan.names[p.id] = p.tp.Topic
	}
	// Reuse the previous request's slices for the next one.
	pl.spareEntries, pl.sparePartitions = last.entries, last.partitions
	pl.lastPlan = plan
	return plan
}

// refreshOrder updates the order in which partitions are requested, after partitions were added to or removed from
// the worker, and tells s about the removed ones. It reports whether there was such a change.
func (pl *planner) refreshOrder(s *session) (changed bool) {
	order, removed, changed := pl.partitions.takeChanges(pl.order)
	pl.order = order
	for _, tp := range removed {
		s.markRemoved(tp)
	}
	return changed
}

// requireComparisons makes every partition compare its last batch with the source's before it appends again.
func (pl *planner) requireComparisons() {
	for _, p := range pl.order {
		p.requireComparison()
	}
}

// rotateFetchOrder moves the partitions that received data to the end of the request order, so that
// they cannot fill every response and starve the others. Within a fetch session the source rotates
// the partitions itself, so this is needed only after a slow response, whose topics may leave the session.
func (pl *planner) rotateFetchOrder(resp *kmsg.FetchResponse, plan fetchPlan, s *session, slow bool) {
	pl.servedTopics = nil
	if (s.epoch != 0 && !slow) || len(pl.order) < 2 {
		return
	}
	served := make(map[*partition]bool)
	for _, t := range resp.Topics {
		name := t.Topic
		if resp.Version > fetchVersionByName {
			name = plan.names[t.TopicID]
		}
		for _, p := range t.Partitions {
			if len(p.RecordBatches) > 0 {
				served[plan.members[messages.TopicPartition{Topic: name, Partition: p.Partition}].p] = true
			}
		}
	}
	unserved := make([]*partition, 0, len(pl.order))
	var full []*partition
	for _, p := range pl.order {
		if served[p] {
			full = append(full, p)
		} else {
			unserved = append(unserved, p)
		}
	}
	pl.order = append(unserved, full...)
	if slow {
		pl.servedTopics = make(map[string]bool)
		for _, p := range full {
			pl.servedTopics[p.tp.Topic] = true
		}
	}
}
