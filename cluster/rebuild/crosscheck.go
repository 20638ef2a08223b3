package rebuild

import (
	"fmt"
	"maps"
	"slices"

	"kagami/messages/batch"
)

// epochLagMax is how far a batch's leader epoch can plausibly exceed the latest one in the surviving
// metadata and checkpoints, which may have missed some elections.
const epochLagMax = 100

// jump is a batch whose base offset or leader epoch does not continue from the previous batch, in
// the part of a log that was never flushed. No checksum protects these two fields there. The cause
// may be corruption, but it may also be an election or an offset gap in a compacted source.
type jump struct {
	batch.Header
	previousEpoch int32
	gap           bool // the batch starts above the previous batch's end, and not after the hole of an offset jump
	wildEpoch     bool // the leader epoch exceeds all known epochs by more than epochLagMax
}

// noteJump records batch h in c.jumps if it is unflushed and its offset or epoch does not continue
// from the previous batch, which may indicate corruption. Call it before h becomes c.last.
func (c *logCopy) noteJump(h batch.Header) {
	if j, ok := c.jumps[c.lastFrom]; ok && !j.gap && j.previousEpoch <= j.LeaderEpoch &&
		j.LeaderEpoch <= h.LeaderEpoch {
		// The previous batch was suspicious only because its leader epoch changed. That epoch lies
		// between those of the batches around it, so it is plausible after all.
		delete(c.jumps, c.lastFrom)
	}
	c.lastFrom = c.end
	j := jump{Header: h, previousEpoch: c.last.LeaderEpoch, gap: h.BaseOffset > c.end && h.BaseOffset-h.Hole() != c.end}
	j.wildEpoch = int64(h.LeaderEpoch) > int64(max(c.knownEpoch, j.previousEpoch))+epochLagMax
	continues := !j.gap && c.bytes != 0 && h.LeaderEpoch == j.previousEpoch
	if h.LastOffset() >= c.log.Flushed && !continues {
		c.jumps[c.end] = j
	}
}

// twin is another copy's version of a suspicious batch (a jump). It has the same CRC, and the batch
// before it ends at the same offset.
type twin struct {
	batch.Header
	certain bool // true if the other copy shows no sign that this batch's offset or epoch is corrupt
}

// twins looks up each of c's batches with a suspicious offset or epoch (c.jumps) in the other
// copies, and returns their versions of it. The result is keyed like c.jumps.
func (c *logCopy) twins(copies []*logCopy) map[int64][]twin {
	found := map[int64][]twin{}
	offsets := slices.Sorted(maps.Keys(c.jumps))
	for _, other := range copies {
		if other == c || len(offsets) == 0 || other.outdated != c.outdated {
			continue
		}
		from := max(offsets[0], other.start)
		_ = other.log.Scan(from, func(h batch.Header, _ []byte) bool {
			// Ignore the error: verify has already reported any damage.
			if j, ok := c.jumps[from]; ok && from < other.end && j.CRC == h.CRC {
				_, uncertain := other.jumps[from]
				found[from] = append(found[from], twin{h, !uncertain})
			}
			from = h.LastOffset() + 1
			return from <= offsets[len(offsets)-1]
		})
	}
	return found
}

func (j jump) confirmedBy(twins []twin) bool {
	return slices.ContainsFunc(twins, func(t twin) bool { return t.Header == j.Header })
}

// firstRefuted finds c's first batch with a suspicious offset or epoch (c.jumps) that the other
// copies show to be corrupt. It returns the end offset of the batch before it.
func (c *logCopy) firstRefuted(copies []*logCopy) (offset int64, ok bool) {
	all := c.twins(copies)
	for _, from := range slices.Sorted(maps.Keys(all)) {
		j := c.jumps[from]
		twins := all[from]
		outvoted := len(twins) > 1 && twins[0].Header == twins[1].Header
		refutes := func(t twin) bool {
			refutesGap := j.gap && t.BaseOffset <= from
			refutesEpoch := j.wildEpoch && t.LeaderEpoch < j.LeaderEpoch
			return t.certain || refutesGap || refutesEpoch
		}
		if !j.confirmedBy(twins) && (outvoted || slices.ContainsFunc(twins, refutes)) {
			return from, true
		}
	}
	return 0, false
}

// doubt describes c's first batch with a suspicious offset or epoch (c.jumps) that may be corrupt,
// or returns "". An offset gap is considered genuine if another batch follows it or the copy ends
// at committedEnd, unless another copy has that batch at a different offset.
func (c *logCopy) doubt(copies []*logCopy, committedEnd int64) string {
	all := c.twins(copies)
	for _, from := range slices.Sorted(maps.Keys(c.jumps)) {
		j := c.jumps[from]
		twins := all[from]
		unbounded := j.gap && from == c.lastFrom && c.end != committedEnd
		isSuspect := len(twins) > 0 || unbounded || j.wildEpoch
		if !j.confirmedBy(twins) && isSuspect {
			return fmt.Sprintf("no other copy confirms offset %d and leader epoch %d for the batch expected "+
				"at offset %d", j.BaseOffset, j.LeaderEpoch, from)
		}
	}
	return ""
}

// lastEpoch returns the last batch's leader epoch, or the previous batch's if the last one is
// implausibly high.
func (c *logCopy) lastEpoch() int32 {
	if j := c.jumps[c.lastFrom]; j.wildEpoch {
		return j.previousEpoch
	}
	return c.last.LeaderEpoch
}
