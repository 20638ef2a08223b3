package compare

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
)

// none stands for "no such offset", and sorts after all offsets.
const none = math.MaxInt64

// view is what a read_committed consumer knows after it has read a compacted partition.
// Compaction never changes it, so it must be the same on both sides.
type view struct {
	seed   maphash.Seed
	latest map[uint64]write  // the last committed write, by key hash
	open   map[int64][]write // the writes of unfinished transactions, by producer id
}

type write struct {
	key    uint64
	offset int64
	live   bool // false for a tombstone, and for a record without a key, which the cleaner drops
}

func newView(seed maphash.Seed) *view {
	return &view{seed: seed, latest: map[uint64]write{}, open: map[int64][]write{}}
}

// add applies the next record of the log.
func (v *view) add(h batch.Header, r batch.Record) {
	var w write
	if r.Key != nil {
		w.key, w.live = maphash.Bytes(v.seed, r.Key), r.Value != nil
	}
	w.offset = r.Offset
	switch {
	case !h.IsControl() && h.IsTransactional():
		v.open[h.ProducerID] = append(v.open[h.ProducerID], w)
	case !h.IsControl():
		v.commit(w)
	case isMarker(r, kmsg.ControlRecordKeyTypeCommit):
		v.commit(v.open[h.ProducerID]...)
		delete(v.open, h.ProducerID)
	case isMarker(r, kmsg.ControlRecordKeyTypeAbort):
		delete(v.open, h.ProducerID)
	}
}

// isMarker checks the key of a control record: a version and a type, two bytes each.
func isMarker(r batch.Record, kind kmsg.ControlRecordKeyType) bool {
	return len(r.Key) >= 4 && binary.BigEndian.Uint16(r.Key[2:]) == uint16(kind)
}

func (v *view) commit(writes ...write) {
	for _, w := range writes {
		if w.offset >= v.latest[w.key].offset {
			v.latest[w.key] = w
		}
	}
}

// firstOpen returns the offset at which an unfinished transaction blocks the consumer.
func (v *view) firstOpen() int64 {
	first := int64(none)
	for _, writes := range v.open {
		first = min(first, writes[0].offset)
	}
	return first
}

// surplus describes the first thing that this view has and the other lacks, or returns "".
func (v *view) surplus(other *view, side string) string {
	if open := v.firstOpen(); open < other.firstOpen() {
		return fmt.Sprintf("transaction at offset %d is open on the %s only, and blocks committed readers there", open, side)
	}
	first := int64(none)
	for key, w := range v.latest {
		if w.live && other.latest[key] != w {
			first = min(first, w.offset)
		}
	}
	if first == none {
		return ""
	}
	return fmt.Sprintf("record at offset %d is the committed value of its key on the %s only", first, side)
}
