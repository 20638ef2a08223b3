package compare

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
)

// offsetNone stands for "no such offset", and sorts after all offsets.
const offsetNone = math.MaxInt64

// committedView holds the latest value of each key, as a read_committed consumer of a compacted
// partition sees it. Compaction never changes this view, so it must be the same on both clusters.
type committedView struct {
	seed   maphash.Seed
	latest map[uint64]write  // the last committed write, by key hash
	open   map[int64][]write // the writes of unfinished transactions, by producer id
}

type write struct {
	key    uint64
	offset int64
	live   bool // false for a tombstone or a keyless record, both of which compaction removes
}

func newCommittedView(seed maphash.Seed) *committedView {
	return &committedView{seed: seed, latest: map[uint64]write{}, open: map[int64][]write{}}
}

// applyRecord applies the next record of the log.
func (v *committedView) applyRecord(h batch.Header, r batch.Record) {
	var w write
	if r.Key != nil {
		w.key = maphash.Bytes(v.seed, r.Key)
		w.live = r.Value != nil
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

// isMarker reports whether a control record has the given type. The record's key consists of a
// version and the type, two bytes each.
func isMarker(r batch.Record, kind kmsg.ControlRecordKeyType) bool {
	return len(r.Key) >= 4 && binary.BigEndian.Uint16(r.Key[2:]) == uint16(kind)
}

func (v *committedView) commit(writes ...write) {
	for _, w := range writes {
		if w.offset >= v.latest[w.key].offset {
			v.latest[w.key] = w
		}
	}
}

// firstOpenTxnOffset returns the first offset of the oldest unfinished transaction, or offsetNone.
func (v *committedView) firstOpenTxnOffset() int64 {
	first := int64(offsetNone)
	for _, writes := range v.open {
		first = min(first, writes[0].offset)
	}
	return first
}

// describeMissingFrom describes the first open transaction or committed value that v has and other
// lacks, or returns "". side names v's cluster in that text.
func (v *committedView) describeMissingFrom(other *committedView, side string) string {
	if open := v.firstOpenTxnOffset(); open < other.firstOpenTxnOffset() {
		return fmt.Sprintf("transaction at offset %d is open on the %s only, and blocks committed readers there",
			open, side)
	}
	first := int64(offsetNone)
	for key, w := range v.latest {
		if w.live && other.latest[key] != w {
			first = min(first, w.offset)
		}
	}
	if first == offsetNone {
		return ""
	}
	return fmt.Sprintf("record at offset %d is the committed value of its key on the %s only", first, side)
}
