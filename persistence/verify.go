package persistence

import (
	"errors"
	"fmt"
	"syscall"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

const (
	// hotReadBytes is the size above which a read of unflushed batches skips verification. This
	// process has just written those batches, so damage is unlikely, and consumers that keep up can
	// be served with sendfile alone.
	hotReadBytes = 64 << 10
	// rescanBytesMax is the size up to which a segment with offset gaps has its batch headers
	// verified on every read. Larger segments are verified only on the first read and by each
	// background check (Manager.Scrub).
	rescanBytesMax = 256 << 10
)

// IsDamage reports whether err means that stored bytes are wrong or unreadable.
func IsDamage(err error) bool { return errors.Is(err, ErrCorrupt) || errors.Is(err, syscall.EIO) }

// dense reports whether the segment is known to have no offset gaps. Each batch must then start at
// the offset at which the previous batch ended.
func (v segView) dense() bool { return v.digest.known && v.digest.offsets == v.next-v.base }

func (v segView) corrupt(pos, offset int64, reason string) error {
	return &CorruptError{File: v.log.path(), Pos: pos, Offset: offset, Reason: reason}
}

// checkOffsets verifies that the offsets of batch h lie within the segment and follow those of the
// previous batch, which ends at the given boundary.
func (v segView) checkOffsets(h batch.Header, at boundary) error {
	gap := h.BaseOffset != at.next && firstCovered(h, v.base) != at.next
	isInRange := h.BaseOffset >= at.next && h.LastOffset() < v.next && h.LastOffset() >= 0
	if !isInRange || (v.dense() && gap) {
		return v.corrupt(at.pos, at.next,
			fmt.Sprintf("the batch has the wrong offsets, %d to %d", h.BaseOffset, h.LastOffset()))
	}
	return nil
}

// hasExpectedEpoch reports whether h has the leader epoch that the epoch cache lists for its
// offset. It always returns true for a batch below the log start offset.
func (v segView) hasExpectedEpoch(h batch.Header) bool {
	return h.LastOffset() < v.logStart || h.LeaderEpoch == v.epochs.forOffset(h.LastOffset())
}

// checkEpoch verifies the leader epoch of batch h against the epoch cache. A mismatch need not be
// damage, because the cache cannot describe a log whose epochs decrease. checkEpoch therefore
// returns an error only if the segment's batch headers also fail their checksum test.
func (r *logReader) checkEpoch(v segView, h batch.Header) error {
	if v.hasExpectedEpoch(h) || v.seg.irregularEpochs.Load() {
		return nil
	}
	err := r.verifyHeaders(v)
	v.seg.irregularEpochs.Store(err == nil)
	return err
}

// verifyBatches checks the CRC, offsets and epoch of the batches between at and endPos.
// It returns the boundary after the last valid one.
func (r *logReader) verifyBatches(v segView, at boundary, endPos int64) (boundary, error) {
	err := r.files.scanFile(v.log, at.pos, endPos, true, func(h batch.Header, pos int64, _ *scanner) error {
		err := v.checkOffsets(h, at)
		if err == nil {
			err = r.checkEpoch(v, h)
		}
		if err == nil {
			at = boundary{pos: pos + int64(h.Size()), next: h.LastOffset() + 1}
		}
		return err
	})
	return at, err
}

// verifyHeaders checks a segment's batch headers against their stored checksum, and the CRCs of its
// control batches. Indexes, epochs and producer state are derived from only those bytes.
func (r *logReader) verifyHeaders(v segView) error { return r.verifySegment(v, nil) }

// verifySegment compares a segment with its recorded digest (content checksum), or computes the
// digest if there is none. If pace is not nil, it also checks every CRC and calls pace with the
// size of each batch.
func (r *logReader) verifySegment(v segView, pace func(bytes int) error) error {
	found := digest{known: true}
	next := v.base
	err := r.files.scanFile(v.log, 0, v.size, pace != nil, func(h batch.Header, pos int64, sc *scanner) error {
		if err := v.checkOffsets(h, boundary{pos: pos, next: next}); err != nil {
			return err
		}
		found.addBatch(h, v.base)
		next = h.LastOffset() + 1
		if pace != nil {
			return pace(h.Size())
		}
		_, err := readIfControlBatch(h, pos, sc)
		return err
	})
	switch {
	case err != nil:
	case v.digest.known && found.headers != v.digest.headers:
		err = v.corrupt(-1, -1, "the batch headers do not match the segment's digest")
	case !v.digest.known:
		r.adoptDigest(v, found)
	}
	v.seg.headersVerified.Store(err == nil)
	return err
}

// adoptDigest sets the digest (content checksum) of a segment that has none. found was computed by
// scanning the snapshot v, so the batches appended since v was taken are added to it.
func (r *logReader) adoptDigest(v segView, found digest) {
	txns, _ := v.readAbortedTxns() // ignore the error: a corrupt index is rebuilt when it is used
	found.aborted = hashAborted(txns...)
	r.contents.mu.Lock()
	defer r.contents.mu.Unlock()
	if s := v.seg; r.contents.version == v.version && !s.digest.known {
		s.digest = found.minus(v.digest.minus(s.digest))
		r.newDigest.Store(true)
	}
}

// verifyGaps verifies the batch headers of a segment that has offset gaps, before a read at offset.
// A gap may come from compaction or from the source's log, but also from a corrupt base offset. The
// check is skipped for unflushed batches and for a large segment that has already passed it.
func (r *logReader) verifyGaps(v segView, offset int64) error {
	if v.dense() || offset >= r.contents.recoveryPoint.Load() ||
		(v.size > rescanBytesMax && v.seg.headersVerified.Load()) {
		return nil
	}
	return r.verifyHeaders(v)
}

// verifyChunk checks the batches of a read result, and shortens it so that it ends before the first
// damaged batch. It fails if no batch remains. A large read of unflushed batches is not checked
// (see hotReadBytes).
func (r *logReader) verifyChunk(v segView, c Chunk) (Chunk, error) {
	if c.Len > hotReadBytes && c.FirstOffset >= r.contents.recoveryPoint.Load() {
		return c, nil
	}
	valid, err := r.verifyBatches(v, boundary{pos: c.Pos, next: c.FirstOffset}, c.Pos+int64(c.Len))
	if err != nil && valid.pos > c.Pos {
		c.Len = int(valid.pos - c.Pos)
		c.NextOffset = valid.next
		err = nil
	}
	return c, err
}

// reportDamage marks s for repair if err indicates damage, and returns err. It does not mark s if
// the log no longer has the given version, because batches were then removed during the read.
func (r *logReader) reportDamage(s *segment, version uint64, err error) error {
	if s == nil || !IsDamage(err) || !r.contents.isCurrent(version) {
		return err
	}
	if r.files.markDamaged(s) {
		r.files.scrub.found.Add(1)
		r.files.logger().Error("log segment is damaged; its damaged batches are not served", zap.Error(err),
			zap.String("remedy", r.remedy()))
	}
	r.files.scrub.suspects.Store(r.files.info.TopicPartition, nil)
	return err
}
