package rebuild

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// logCopy is the intact prefix of a log in a surviving data directory.
//
// It includes the batches after the replica's last checkpoint. The last of those may have been
// written to disk but never committed, which only the lost journal could tell. Keeping an
// uncommitted write is harmless, because a producer that received no response must assume that the
// write may have succeeded.
type logCopy struct {
	node       messages.NodeID
	log        *persistence.OfflineLog // nil if no copy survives
	checkpoint checkpoint.Record       // zero if the checkpoint is lost
	// outdated is true if the partition was truncated after this copy's checkpoint. The copy may
	// then contain records that the truncation removed.
	outdated   bool
	knownEpoch int32 // the latest leader epoch found in the metadata or in any checkpoint
	limit      int64 // batches from this offset on are ignored

	// jumps holds the batches whose offset or leader epoch does not continue from the previous
	// batch, which may indicate corruption. The key is the previous batch's end offset.
	jumps    map[int64]jump
	lastFrom int64 // the end offset of the batch that precedes the last one

	start, end, bytes int64
	last              batch.Header // zero if the copy is empty
	damage            error        // the error that stopped the scan before the end of the log, or nil

	snapshot, image *metadata.Image // for the metadata log: the metadata as of the start and end offsets
}

// choice records which surviving copy of a partition the rebuild uses.
type choice struct {
	persistence.Info
	best   *logCopy
	newest checkpoint.Record // the latest checkpoint of any survivor

	// A copy that has lost its manifest, which records the start offset, is assumed to start
	// at its first surviving segment. It may therefore lack the oldest records. The next three
	// fields describe how another copy supplies them.
	deletedTo   int64    // the records below this offset are known to have been deleted deliberately
	head        *logCopy // supplies records between deletedTo and the start of best; usually nil
	headReaches int64    // the offset up to which head's records can be used

	// doubt explains why an offset or leader epoch in best may be corrupt. It is shown to the
	// operator, and is empty if nothing is suspicious.
	doubt string
}

// choose verifies all surviving copies of a partition and selects the best one. It removes each
// copy from survivor.logs, so that only logs of unknown partitions remain there in the end.
func (p *Plan) choose(info persistence.Info, leaderEpoch int32, verify func(*logCopy)) choice {
	c := choice{Info: info, best: &logCopy{}, newest: checkpoint.Record{State: journal.NewState()}}
	for _, s := range p.survivors {
		if cp, ok := s.checkpoints[info.Key]; ok && journal.Newer(cp.State, c.newest.State) {
			c.newest = cp
		}
	}
	verifyTo := func(from *logCopy, limit int64) {
		from.start = max(from.log.LogStart, from.checkpoint.State.LogStart)
		from.limit = limit
		from.image = nil
		verify(from)
	}
	var copies []*logCopy
	for _, s := range p.survivors {
		l := s.logs[info.TopicPartition]
		cp, known := s.checkpoints[info.Key]
		if l == nil || !belongsTo(l.Key, info.Key, known) {
			continue
		}
		delete(s.logs, info.TopicPartition)
		other := &logCopy{
			node: s.NodeID, log: l, checkpoint: cp, knownEpoch: max(leaderEpoch, c.newest.State.Epoch),
			outdated: cp.Replicated && cp.State.Sequence < c.newest.State.TruncatedAt,
		}
		verifyTo(other, math.MaxInt64)
		copies = append(copies, other)
	}
	for _, other := range copies {
		if offset, ok := other.firstRefuted(copies); ok {
			verifyTo(other, offset)
			other.damage = fmt.Errorf("the base offset or leader epoch of the batch at offset %d differs from that "+
				"in other copies", offset)
			p.warn("%s is used only up to a corrupt batch: %v.", other.log.Dir, other.damage)
		}
	}
	for _, other := range copies {
		if c.best.log == nil || other.betterThan(c.best) {
			c.best = other
		}
	}
	c.doubt = c.best.doubt(copies, c.newest.State.LogEnd)
	c.chooseHead(copies)
	if c.head != nil {
		verifyTo(c.head, min(c.headReaches, c.best.start))
	}
	return c
}

// chooseHead looks in the other copies for records that precede the start of the best copy and are
// not known to have been deleted. It stores the copy with the most such offsets in c.head.
func (c *choice) chooseHead(copies []*logCopy) {
	c.deletedTo = c.newest.State.LogStart
	copies = slices.DeleteFunc(slices.Clone(copies), func(o *logCopy) bool { return o.outdated != c.best.outdated })
	for _, o := range copies {
		// The start offset is reliable: a manifest or metadata snapshot confirms it.
		if o.log.HasManifest || o.image != nil {
			c.deletedTo = max(c.deletedTo, o.start)
		}
	}
	var most int64
	for _, o := range copies {
		end := o.end
		if c.best.contradicts(o) {
			// The best copy has different batches at the same offsets, so o's batches after its
			// checkpoint were never committed. Ignore them.
			end = min(end, o.checkpoint.State.LogEnd)
		}
		if offsets := min(end, c.best.start) - max(o.start, c.deletedTo); offsets > most {
			c.head = o
			c.headReaches = end
			most = offsets
		}
	}
}

// parts returns the copies that the rebuilt log consists of, in offset order.
func (c choice) parts() []*logCopy {
	if c.head != nil {
		return []*logCopy{c.head, c.best}
	}
	return []*logCopy{c.best}
}

// start returns the start offset of the rebuilt log.
func (c choice) start() int64 {
	if c.head != nil {
		return max(c.head.start, c.deletedTo)
	}
	return c.best.start
}

// belongsTo reports whether a log with the key have belongs to the partition want, rather than to
// an earlier topic with the same name. A log that has lost its topic ID or creation offset is
// accepted only if checkpointed is true, meaning that its node has a checkpoint for want.
func belongsTo(have, want messages.PartitionKey, checkpointed bool) bool {
	hasLostIdentity := have.CreatedAt == 0 && (have.TopicID.IsZero() || have.TopicID == want.TopicID)
	return have == want || (checkpointed && hasLostIdentity)
}

// verify scans the log and records in c where its intact prefix ends. The prefix also ends before
// the first batch that check rejects.
func (c *logCopy) verify(check func([]byte) error) {
	limit := c.limit
	if cp := c.checkpoint; cp.Pending != 0 {
		// A crash interrupted a truncation of this copy. Ignore the records that the truncation
		// would have removed.
		limit = min(limit, cp.PendingOffset)
		if cp.Pending == journal.OpRestartAt || cp.PendingOffset < c.start {
			c.start = cp.PendingOffset
		}
	}
	var rejected error
	c.end = c.start
	c.bytes = 0
	c.last = batch.Header{}
	c.jumps = map[int64]jump{}
	c.damage = c.log.Scan(c.start, func(h batch.Header, b []byte) bool {
		if h.LastOffset() >= limit {
			return false
		}
		if rejected = check(b); rejected == nil {
			c.noteJump(h)
			c.last = h
			c.end = h.LastOffset() + 1
			c.bytes += int64(len(b))
		}
		return rejected == nil
	})
	c.damage = cmp.Or(rejected, c.damage)
}

// betterThan reports whether c is a better source for the rebuild than other. A copy that missed a
// truncation loses. If the copies have diverged, the later leader epoch wins. Otherwise the longer
// copy wins.
func (c *logCopy) betterThan(other *logCopy) bool {
	newer := cmp.Compare(c.checkpoint.State.Sequence, other.checkpoint.State.Sequence)
	switch {
	case c.outdated != other.outdated:
		return other.outdated
	case c.contradicts(other) || other.contradicts(c):
		return cmp.Or(cmp.Compare(c.lastEpoch(), other.lastEpoch()), newer, cmp.Compare(c.end, other.end)) > 0
	default:
		return cmp.Or(cmp.Compare(c.end, other.end), newer, cmp.Compare(other.start, c.start)) > 0
	}
}

// contradicts reports whether c has different records at the offsets of a shorter copy's last
// batch. It compares only batches above c's checkpoint. Earlier batches are committed, so they can
// differ only because of compaction.
func (c *logCopy) contradicts(shorter *logCopy) (differs bool) {
	isComparable := shorter.bytes != 0 && shorter.end <= c.end && shorter.end > max(c.start, c.checkpoint.State.LogEnd)
	if !isComparable || c.last == shorter.last {
		return false
	}
	_ = c.log.Scan(max(c.start, c.checkpoint.State.LogEnd), func(h batch.Header, _ []byte) bool {
		// Ignore the error: verify has already reported any damage.
		differs = h != shorter.last
		return h.LastOffset() < shorter.last.LastOffset()
	})
	return differs
}

// loss returns a description of the records that are missing from the rebuilt log or may be wrong
// in it. It returns "" if the log is intact.
func (c choice) loss() string {
	var all []string
	if c.start() > c.deletedTo {
		all = append(all, fmt.Sprintf("MISSING offsets %d to %d, unless they were deleted: the log's manifest is lost",
			c.deletedTo, c.start()-1))
	}
	if c.head != nil && c.headReaches < c.best.start {
		all = append(all, fmt.Sprintf("MISSING offsets %d to %d", c.headReaches, c.best.start-1))
	}
	if c.doubt != "" {
		all = append(all, "UNVERIFIED: "+c.doubt)
	}
	if end := c.lossAtEnd(); end != "" {
		all = append(all, end)
	}
	return strings.Join(all, "; ")
}

func (c choice) lossAtEnd() string {
	best := c.best
	if best.log == nil {
		return "LOST: no copy survives, so the partition starts empty"
	}
	switch end := max(c.newest.State.LogEnd, best.log.Flushed); {
	case best.outdated:
		return "OUTDATED: this copy missed a truncation, so removed records reappear"
	case best.damage != nil && best.end < end:
		return fmt.Sprintf("MISSING offsets %d to %d: %v", best.end, end-1, best.damage)
	case best.end < c.newest.State.LogEnd:
		return fmt.Sprintf("MISSING offsets %d to %d", best.end, c.newest.State.LogEnd-1)
	case best.damage != nil:
		return fmt.Sprintf("INCOMPLETE: the last write is unreadable: %v", best.damage)
	case c.newest.Behind && best.end == c.newest.State.LogEnd:
		return "INCOMPLETE: this replica was out of sync"
	default:
		return ""
	}
}
