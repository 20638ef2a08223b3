package persistence

import (
	"encoding/binary"

	"kagami/messages/batch"
)

// digest summarizes the content of a segment. Its fields are sums over the batches, so that a
// truncation can subtract the removed batches without reading the remaining ones.
type digest struct {
	// known is false while the other fields are unset: no digest was stored on disk, and the batch
	// headers have not been scanned yet.
	known   bool
	offsets int64 // number of offsets that the batches account for (see firstCovered), excluding gaps between them
	headers int64 // sum of the hashes of the batch headers
	aborted int64 // sum of the hashes of the transaction index entries
}

// hashFields returns a hash that always changes if exactly one field does.
func hashFields(fields ...int64) int64 {
	const multiplier = 0x9e3779b97f4a7c15 // an odd multiplier maps different inputs to different results
	h := uint64(1)
	for _, f := range fields {
		h = (h ^ uint64(f)) * multiplier
		h ^= h >> 32
	}
	return int64(h)
}

// firstCovered returns the first offset that a batch accounts for in the segment with the given base offset. That
// includes the hole of an offset jump, so that a failover does not weaken the checks of its segment.
func firstCovered(h batch.Header, segmentBase int64) int64 {
	return h.BaseOffset - min(h.Hole(), max(0, h.BaseOffset-segmentBase))
}

func (d *digest) addBatch(h batch.Header, segmentBase int64) {
	d.offsets += h.LastOffset() + 1 - firstCovered(h, segmentBase)
	d.headers += hashFields(h.BaseOffset, int64(h.Length), int64(h.LeaderEpoch), int64(h.CRC), int64(h.Attributes),
		int64(h.LastOffsetDelta),
		h.MaxTimestamp, h.ProducerID, int64(h.ProducerEpoch), int64(h.BaseSequence))
}

func hashAborted(txns ...AbortedTxn) (sum int64) {
	for _, t := range txns {
		sum += hashFields(t.ProducerID, t.FirstOffset, t.LastOffset, t.LastStableOffset)
	}
	return sum
}

func (d digest) minus(o digest) digest {
	return digest{d.known, d.offsets - o.offsets, d.headers - o.headers, d.aborted - o.aborted}
}

// segmentRecord describes the first size bytes of a segment. In the manifest, that is the flushed
// part. A batch's CRC does not include its base offset or leader epoch, so only the digest reveals
// damage to them. The encoding consists of big-endian int64 values:
//
//	base | size | next | flags | offsets | headers | aborted | max timestamp | its offset
type segmentRecord struct {
	base, size  int64
	next        int64 // offset after the last batch, or after the gap that compaction left there; base while new
	digest      digest
	tsKnown     bool  // false until maxTS and maxTSOffset have been determined
	maxTS       int64 // largest batch timestamp, noTimestamp if none
	maxTSOffset int64 // last offset of the first batch that has the timestamp maxTS
}

const (
	segmentRecordSize = 9 * 8

	flagDigestKnown    = 1
	flagTimestampKnown = 2
)

// unflushedRecord describes a segment of which nothing has been flushed.
func unflushedRecord(base int64) segmentRecord {
	return segmentRecord{base, 0, base, digest{known: true}, true, noTimestamp, base}
}

// segment returns a segment that consists of the flushed part.
func (r segmentRecord) segment(dir string) *segment {
	s := newSegment(dir, r.base)
	s.size = r.size
	s.next = r.next
	s.digest = r.digest
	s.synced = true
	if r.tsKnown {
		s.tsKnown = true
		s.maxTS = r.maxTS
		s.maxTSOffset = r.maxTSOffset
	}
	return s
}

func (r segmentRecord) appendTo(b []byte) []byte {
	flags := int64(0)
	if r.digest.known {
		flags |= flagDigestKnown
	}
	if r.tsKnown {
		flags |= flagTimestampKnown
	}
	for _, v := range []int64{
		r.base, r.size, r.next, flags, r.digest.offsets, r.digest.headers, r.digest.aborted, r.maxTS, r.maxTSOffset,
	} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	return b
}

func decodeSegmentRecord(b []byte) segmentRecord {
	f := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
	return segmentRecord{
		f(0), f(1), f(2), digest{f(3)&flagDigestKnown != 0, f(4), f(5), f(6)}, f(3)&flagTimestampKnown != 0, f(7), f(8),
	}
}
