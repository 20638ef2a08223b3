package sim

import (
	"fmt"
	"slices"
	"strings"

	"kagami/fsm"
	"kagami/messages"
)

type kind int8

const (
	kindData   kind = iota + 1
	kindTxn         // Transactional data.
	kindCommit      // A COMMIT marker.
	kindAbort       // An ABORT marker.
	kindReset       // A MIRROR_PID_RESET batch.
)

// String returns the name used in script output.
func (k kind) String() string { return [...]string{"?", "data", "txn", "commit", "abort", "reset"}[k] }

// record is a record in a simulated log. Every batch has exactly one record.
type record struct {
	epoch int32
	kind  kind
	id    uint32 // Identifies the record across both clusters; mirroring preserves it.
	txn   uint32 // The transaction that the record belongs to or ends.
}

// replica is a partition's replicated log and its replication state. Both nodes of a cluster share
// one replica, and only the node that it records as the leader may change it.
type replica struct {
	start int // The offset of log[0].
	log   []record

	claimed    int32
	node       int
	mode       messages.Mode
	modeOffset int // The log end offset at the last mode change.
	modeEpoch  int32
	generation int64

	// truncations holds the total number of truncated records and the offset range of the latest
	// truncation. As in production, it is updated atomically with each truncation.
	truncations fsm.Truncation
	acked       map[uint32]int // The offsets of acknowledged client records, by record ID.
	tail        tail
	dirty       bool // The log changed since the last invariant check.
}

// tail holds the records that an unclean election lost. Another replica may still have them.
type tail struct {
	offset int
	below  uint32 // The ID of the record just before the first lost one.
	log    []record
}

// loseTail moves the last n records to r.tail.
func (r *replica) loseTail(n int) {
	t := tail{offset: r.end() - n, log: slices.Clone(r.log[len(r.log)-n:])}
	if t.offset > r.start {
		t.below = r.at(t.offset - 1).id
	}
	r.dropFrom(t.offset)
	r.tail = t
}

// restoreLostTail replaces the records written since the last unclean election with the records
// that the election lost. It returns false if the record that preceded them is no longer in the
// log.
func (r *replica) restoreLostTail() bool {
	t := r.tail
	if len(t.log) == 0 || t.offset <= r.start || t.offset > r.end() || r.at(t.offset-1).id != t.below {
		return false
	}
	r.loseTail(r.end() - t.offset)
	r.log = append(r.log, t.log...)
	return true
}

func newReplica() *replica {
	return &replica{mode: messages.ModeWritable, claimed: messages.NoEpoch, node: -1, acked: map[uint32]int{}}
}

func (r *replica) end() int             { return r.start + len(r.log) }
func (r *replica) at(offset int) record { return r.log[offset-r.start] }

func (r *replica) claim(epoch int32, node int) bool {
	if epoch < r.claimed || (epoch == r.claimed && node != r.node) {
		return false
	}
	if epoch > r.claimed {
		r.generation++
	}
	r.claimed = epoch
	r.node = node
	r.dirty = true
	return true
}

// setMode sets which appends the log accepts, and returns the log end offset at the time when that
// mode began. Setting the current mode again does not change that offset.
func (r *replica) setMode(m messages.Mode) int {
	if m != r.mode {
		r.mode, r.modeOffset, r.modeEpoch = m, r.end(), r.claimed
	}
	r.generation++
	return r.modeOffset
}

func (r *replica) append(b record) int {
	r.log = append(r.log, b)
	r.dirty = true
	return r.end() - 1
}

// truncate removes the records from offset on and counts them in r.truncations.
func (r *replica) truncate(offset int) fsm.Truncation {
	offset = max(offset, 0)
	c := fsm.Truncation{From: int64(offset), To: int64(r.end())}
	if offset >= r.end() {
		return fsm.Truncation{}
	}
	c.Records = int64(r.end() - max(offset, r.start))
	r.dropFrom(offset)
	r.truncations = fsm.Truncation{From: c.From, To: c.To, Records: r.truncations.Records + c.Records}
	r.generation++
	return c
}

// dropFrom removes the records from offset on without counting them as truncated by the mirror.
func (r *replica) dropFrom(offset int) {
	for i := max(offset, r.start); i < r.end(); i++ {
		delete(r.acked, r.at(i).id)
	}
	if offset < r.start {
		r.start = offset
		r.log = nil
	} else {
		r.log = r.log[:offset-r.start]
	}
	r.modeOffset = min(r.modeOffset, offset)
	r.dirty = true
}

// restartAt empties the log and makes offset its new start and end. It is used when the source has
// deleted records that were not mirrored yet.
func (r *replica) restartAt(offset int) {
	r.dropFrom(r.start)
	r.start = offset
	r.modeOffset = offset
	r.generation++
}

func (r *replica) raiseStart(offset int) {
	offset = min(offset, r.end())
	if offset <= r.start {
		return
	}
	for i := r.start; i < offset; i++ {
		delete(r.acked, r.at(i).id)
	}
	r.log = slices.Clone(r.log[offset-r.start:])
	r.start = offset
	r.dirty = true
}

// epochEnd returns the largest epoch in the log that is at most epoch, and its end offset.
func (r *replica) epochEnd(epoch int32) (e int32, end int64, found bool) {
	for i, b := range r.log {
		if b.epoch > epoch {
			break
		}
		e = b.epoch
		end = int64(r.start + i + 1)
		found = true
	}
	return e, end, found
}

func (r *replica) latestEpoch() int32 {
	if len(r.log) == 0 {
		return messages.NoEpoch
	}
	return r.log[len(r.log)-1].epoch
}

// openTransactions returns the transactions that have no marker, oldest first.
func (r *replica) openTransactions() (open []uint32) {
	for _, b := range r.log {
		switch b.kind {
		case kindTxn:
			if !slices.Contains(open, b.txn) {
				open = append(open, b.txn)
			}
		case kindCommit, kindAbort:
			open = slices.DeleteFunc(open, func(t uint32) bool { return t == b.txn })
		case kindData, kindReset:
		}
	}
	return open
}

// hasProducerState reports whether a record with a producer ID follows the last MIRROR_PID_RESET. Of
// the producers without transactions, only that of partition 0 is idempotent.
func (r *replica) hasProducerState(partition int) bool {
	for _, b := range slices.Backward(r.log) {
		if b.kind != kindData || partition == 0 {
			return b.kind != kindReset
		}
	}
	return false
}

// epochBefore returns the leader epoch of the record before the given offset, or NoEpoch.
func (r *replica) epochBefore(seal int) int32 {
	if seal <= r.start || seal > r.end() {
		return messages.NoEpoch
	}
	return r.at(seal - 1).epoch
}

// resetEpoch returns the epoch of the last record if that record is a MIRROR_PID_RESET at or after
// seal, the offset at which a stop ended mirroring. Otherwise it returns NoEpoch.
func (r *replica) resetEpoch(seal int) int32 {
	last := r.end() - 1
	if last >= max(seal, r.start) && len(r.log) > 0 && r.at(last).kind == kindReset {
		return r.at(last).epoch
	}
	return messages.NoEpoch
}

// String formats the log as offset ranges with their epochs: "0-7@3 reset:8@14 9-10@14".
func (r *replica) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "[%d,%d)", r.start, r.end())
	for i := 0; i < len(r.log); {
		j := i + 1
		for j < len(r.log) && r.log[j].epoch == r.log[i].epoch && r.log[j].kind == r.log[i].kind {
			j++
		}
		b.WriteByte(' ')
		if k := r.log[i].kind; k != kindData {
			b.WriteString(k.String() + ":")
		}
		fmt.Fprintf(&b, "%d", r.start+i)
		if j > i+1 {
			fmt.Fprintf(&b, "-%d", r.start+j-1)
		}
		fmt.Fprintf(&b, "@%d", r.log[i].epoch)
		i = j
	}
	return b.String()
}
