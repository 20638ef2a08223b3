package groupsync

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// heldReadsMax is the number of offset reads that are held separately. If they total more than heldOffsetsMax
	// offsets, they are merged into two, so that at most two copies of the source's offsets are in memory.
	heldReadsMax   = 16
	heldOffsetsMax = 500_000
)

// committedOffsets are the offsets of one group, or the start offsets of a share group.
type committedOffsets map[messages.TopicPartition]fetch.CommittedOffset

// groupOffsets is what one read found for a group.
type groupOffsets struct {
	share   bool
	offsets committedOffsets
	topics  topicSet // the topics that were synced at the time
}

// topicSet holds local topics by name.
type topicSet map[string]*metadata.Topic

// offsetRead is the result of an offset sync, or of several consecutive ones.
type offsetRead struct {
	ended  time.Time // when the last response that contributed to groups had arrived
	groups map[string]groupOffsets
	// whole describes the newest of these syncs that left nothing out. It is nil if there is none.
	whole *wholeSync
}

// wholeSync is an offset sync without errors, after which no group was unread.
type wholeSync struct {
	began  time.Time
	topics topicSet
}

// absorb merges next, the read that follows r, into r.
func (r *offsetRead) absorb(next offsetRead) {
	if r.groups == nil {
		r.groups = map[string]groupOffsets{}
	}
	maps.Copy(r.groups, next.groups)
	if len(next.groups) > 0 {
		r.ended = next.ended
	}
	r.whole = cmp.Or(next.whole, r.whole)
}

// heldOffsets holds the reads of group offsets that wait for the horizon, oldest first. It does no I/O.
type heldOffsets []offsetRead

// add appends a read. If too many wait, it merges the two that are closest in time, so that the
// older one takes effect later than it could. The oldest read is never postponed, or a constant lag
// could hold all offsets back forever.
func (h *heldOffsets) add(r offsetRead) {
	reads := append(*h, r)
	merge := func(i int) {
		reads[i].absorb(reads[i+1])
		reads = slices.Delete(reads, i+1, i+2)
	}
	if len(reads) > 1 && len(r.groups) == 0 {
		merge(len(reads) - 2)
	}
	for len(reads) > heldReadsMax || (len(reads) > 2 && reads.size() > heldOffsetsMax) {
		closest := 1
		for i := 2; i < len(reads)-1; i++ {
			if reads[i+1].ended.Sub(reads[i-1].ended) < reads[closest+1].ended.Sub(reads[closest-1].ended) {
				closest = i
			}
		}
		merge(closest)
	}
	*h = reads
}

func (h heldOffsets) size() (offsets int) {
	for _, r := range h {
		for _, g := range r.groups {
			offsets += len(g.offsets)
		}
	}
	return offsets
}

// release removes the reads that may take effect, and returns them as one.
func (h *heldOffsets) release(horizon time.Time) (out offsetRead) {
	n := h.due(horizon)
	for _, r := range (*h)[:n] {
		out.absorb(r)
	}
	*h = slices.Delete(*h, 0, n)
	return out
}

// due returns how many of the oldest reads a horizon has passed.
func (h heldOffsets) due(horizon time.Time) (n int) {
	for n < len(h) && (len(h[n].groups) == 0 || !h[n].ended.After(horizon)) {
		n++
	}
	return n
}

// forget drops a group's held offsets, because newer ones are taking effect.
func (h heldOffsets) forget(group string) {
	for _, r := range h {
		delete(r.groups, group)
	}
}

// takeNewest removes all offsets in the given topics and returns the newest of them.
func (h heldOffsets) takeNewest(topics map[string]bool) (out offsetRead) {
	for _, r := range h {
		taken := offsetRead{groups: map[string]groupOffsets{}, whole: r.whole}
		for name, g := range r.groups {
			part := groupOffsets{share: g.share, offsets: maps.Clone(g.offsets), topics: g.topics}
			maps.DeleteFunc(part.offsets, func(tp messages.TopicPartition, _ fetch.CommittedOffset) bool {
				return !topics[tp.Topic]
			})
			maps.DeleteFunc(g.offsets, func(tp messages.TopicPartition, _ fetch.CommittedOffset) bool {
				return topics[tp.Topic]
			})
			if len(part.offsets) > 0 {
				taken.groups[name] = part
			}
			if len(g.offsets) == 0 {
				delete(r.groups, name)
			}
		}
		out.absorb(taken)
	}
	return out
}

// groupNames returns the sorted names of at most limit groups whose offsets wait.
func (h heldOffsets) groupNames(limit int) []string {
	names := map[string]struct{}{}
	for _, r := range h {
		for name := range r.groups {
			if len(names) == limit {
				break
			}
			names[name] = struct{}{}
		}
	}
	return slices.Sorted(maps.Keys(names))
}
