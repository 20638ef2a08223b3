package persistence

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// acceptLossFile is created by an operator in a log's directory. The next recovery then
	// replaces damaged batches with empty ones, and deletes the file.
	acceptLossFile = "accept-data-loss"
	// preservedDir holds the segments removed from a damaged log until their records have been copied
	// from a peer.
	preservedDir = "damaged"
)

// remedy tells the operator how to resolve damage to this log.
func (r *logReader) remedy() string {
	accept := "restore the file from a backup, or create the file " + filepath.Join(r.files.dir, acceptLossFile) + " to skip the damaged batches, and restart the node"
	if r.files.info.TopicPartition.Topic == messages.ClusterMetadataTopic {
		accept = "restore the file from a backup and restart the node"
	}
	if r.contents.config().Replicated {
		return "it is repaired from another replica; if none has the data, " + accept
	}
	return accept
}

func (l *segmentLog) lossAccepted() bool {
	return l.info.TopicPartition.Topic != messages.ClusterMetadataTopic && l.m.exists(filepath.Join(l.dir, acceptLossFile))
}

// addMissingSegments reads the inventory, which lists the segments that must exist, and creates an
// empty file for each lost segment. Reads of a lost segment's offsets then fail instead of skipping
// them.
func (r *recovery) addMissingSegments() (err error) {
	if r.records, err = readInventory(r.l.m.fs, r.l.dir, r.state); err != nil {
		return err
	}
	var missing []int64
	for base := range r.records {
		if _, ok := slices.BinarySearch(r.bases, base); !ok {
			missing = append(missing, base)
		}
	}
	all, start := slices.Concat(r.bases, missing), r.state.logStart
	if len(all) > 0 && slices.Min(all) > start && slices.Min(all) <= r.state.recoveryPoint {
		// No known segment contains the log start offset, so the first segment has been lost.
		missing = append(missing, start)
	}
	for _, base := range missing {
		if err := r.l.m.createFile(filepath.Join(r.l.dir, segmentName(base, logSuffix)), nil); err != nil {
			return err
		}
		r.bases, r.dirDirty = append(r.bases, base), true
	}
	slices.Sort(r.bases)
	return nil
}

// inferState derives the log start and the recovery point of a log that has lost its state file. It
// uses the epoch checkpoint and the inventory, because the simple defaults would lose data.
//
// If the log started at its first surviving segment, a lost segment would look expired, and a
// leader would make its followers delete their copies too. If the recovery point were 0, any damage
// would look like an interrupted write, and recovery would delete all later segments.
func (r *recovery) inferState() error {
	l, st, first := r.l, &r.state, r.bases[0]
	st.logStart, st.recoveryPoint, st.active = first, first, segmentRecord{base: r.bases[len(r.bases)-1]}
	b, _ := l.m.fs.ReadFile(filepath.Join(l.dir, epochFile)) // ignore the error: this file may be lost too
	if epochs, _ := decodeEpochs(epochFile, b); len(epochs) > 0 {
		st.logStart = min(first, epochs[0].StartOffset)
	} else if l.config().Replicated {
		// The log start offset is unknown, so assume 0. At worst, the log then appears to lack its
		// first records and is needlessly copied from another replica.
		st.logStart = 0
	}
	flushed, err := readInventory(l.m.fs, l.dir, *st)
	for _, rec := range flushed {
		st.recoveryPoint = max(st.recoveryPoint, rec.next)
	}
	return err
}

// applyRecord sets an inactive segment's size, checksums and timestamps to the values that were
// stored when it was flushed. It marks the segment for repair if the file is shorter than the
// stored size.
func (r *recovery) applyRecord(s *segment) {
	rec, ok := r.records[s.base]
	if !ok || s.base == r.state.active.base {
		return
	}
	if s.size < rec.size {
		_ = r.l.reportDamage(s, r.l.version, &CorruptError{File: s.log.path(), Pos: s.size, Offset: -1, Reason: fmt.Sprintf("the file is missing or shorter than %d bytes", rec.size)})
	}
	s.size, s.digest = rec.size, rec.digest
	s.tsKnown, s.maxTS, s.maxTSOffset = rec.tsKnown, rec.maxTS, rec.maxTSOffset
}

// resumeDigest sets a segment's digest (content checksum) to the one stored at the last flush. It
// does so only if the digest is unknown and replay has reached exactly the size that the segment
// had at that flush.
func (r *recovery) resumeDigest(s *segment) {
	if rec := r.records[s.base]; !s.digest.known && rec.size == s.size {
		s.digest = rec.digest
	}
}

// flushedViews returns a view of the flushed part of each segment, starting with the segment that
// holds offset.
func (r *recovery) flushedViews(offset int64) (views []segView, err error) {
	l := r.l
	b, _ := l.m.fs.ReadFile(filepath.Join(l.dir, epochFile))
	// Ignore errors in the leader epoch file. The segment checksums reveal damage even without it.
	epochs, _ := decodeEpochs(epochFile, b)
	for _, s := range l.segs[segmentIndexFor(l.segs, offset):] {
		if err := l.statIndexes(s); err != nil {
			return nil, err
		}
		v := l.viewLocked(s)
		v.epochs = epochCache{entries: epochs}
		if rec, ok := r.records[s.base]; ok {
			v.size, v.next, v.digest = rec.size, rec.next, rec.digest
		} else if s == l.activeSegment() || s.next > r.state.recoveryPoint {
			break
		}
		views = append(views, v)
	}
	return views, nil
}

// checkFlushed verifies the flushed batches that recovery is about to replay, starting at offset
// from, because replay would mistake damage for a torn write. Damage to the records inside a batch
// does not hinder replay, so the segment is only marked for repair. After any other damage, a
// replicated log is truncated so that the rest is copied from a peer, and an unreplicated log fails
// to open. If the operator has created acceptLossFile, damaged batches are replaced with empty ones
// instead. retry means that files have changed and recovery must start again.
func (r *recovery) checkFlushed(from int64, at boundary) (retry bool, err error) {
	l := r.l
	if l.lossAccepted() {
		return true, r.skipDamagedBatches()
	}
	views, err := r.flushedViews(from)
	for i, v := range views {
		if i > 0 || at.badIndex {
			at = boundary{next: v.base}
		}
		_, found := l.verifyBatches(v, at, v.size)
		if found != nil || !v.dense() && (at.pos < v.size || at.next < v.next) {
			err = l.verifyHeaders(v)
		}
		if v.seg.size < v.size {
			err = v.corrupt(v.seg.size, -1, fmt.Sprintf("the file is missing or shorter than %d bytes", v.size))
		}
		// Reset the flag that says that this segment's leader epochs differ from the epoch checkpoint
		// file. During recovery, that file may itself be wrong.
		v.seg.irregularEpochs.Store(false)
		switch {
		case err == nil:
			_ = l.reportDamage(v.seg, v.version, found)
		case !isDamage(err):
			return false, err
		case l.cfg.Replicated && l.End() == 0 && !r.renew:
			// Truncate the damaged batches, so that they are copied again from another replica. This is
			// safe only while the log is being opened (End is still 0), when no caller has seen them.
			l.m.scrub.found.Add(1)
			l.logger().Error("the end of the log is damaged; it will be copied from another replica", zap.Error(err))
			return true, r.truncateAtDamage(v)
		default:
			return false, fmt.Errorf("%w; %s", err, l.remedy())
		}
	}
	return false, err
}

// hasDamagedHeaders reports whether a flushed segment has damaged batch headers, and marks the
// first such segment for repair. If so, the caller trusts the leader epoch checkpoint file over the
// epochs in the batches.
func (r *recovery) hasDamagedHeaders() bool {
	views, _ := r.flushedViews(0)
	return slices.ContainsFunc(views, func(v segView) bool { return isDamage(r.l.reportDamage(v.seg, v.version, r.l.verifyHeaders(v))) })
}

// truncateAtDamage truncates the log after the intact prefix of segment v, and records that in the
// state file. It first keeps hard links to v and all later segments in preservedDir.
func (r *recovery) truncateAtDamage(v segView) error {
	l, st, valid := r.l, &r.state, boundary{next: v.base}
	if err := l.preserve(l.segs[segmentIndexFor(l.segs, v.base):]); err != nil {
		return err
	}
	if v.dense() {
		valid, _ = l.verifyBatches(v, valid, v.size)
	}
	if err := cmp.Or(l.copyPrefix(v.seg, valid.pos), l.syncDir()); err != nil {
		return err
	}
	st.active = segmentRecord{base: v.base, size: valid.pos, next: valid.next}
	st.truncateTo, st.recoveryPoint = valid.next, valid.next
	st.logStart, st.indexCheckpoint = min(st.logStart, valid.next), min(st.indexCheckpoint, v.base)
	return writeState(l.m.fs, l.dir, st, true)
}

// skipDamagedBatches replaces the damaged batches of all segments with empty ones. Their offsets
// stay in use, so that new records cannot be confused with the lost ones.
func (r *recovery) skipDamagedBatches() error {
	l := r.l
	views, err := r.flushedViews(0)
	if err != nil {
		return err
	}
	for _, v := range views {
		if err = l.verifySegment(v, func(int) error { return nil }); isDamage(err) {
			err = r.salvage(v)
		}
		if err != nil {
			return err
		}
	}
	if err := l.writeInventory(l.segs[:segmentIndexFor(l.segs, r.state.active.base)]); err != nil {
		return err
	}
	if err := writeState(l.m.fs, l.dir, &r.state, true); err != nil {
		return err
	}
	return cmp.Or(r.remove(acceptLossFile), l.syncDir())
}

// salvage rewrites a damaged segment. It keeps the valid batches and fills all other offsets with
// empty batches.
func (r *recovery) salvage(v segView) error {
	l, name := r.l, v.log.path()
	in, err := l.m.cache.acquire(v.log, false)
	if err != nil {
		return storageError("open", name, err)
	}
	defer l.m.cache.release(v.log, false)
	out, err := l.m.fs.OpenFile(name+truncateSuffix, true)
	if err != nil {
		return storageError("create", name+truncateSuffix, err)
	}
	w, fresh := bufio.NewWriter(io.NewOffsetWriter(out, 0)), newEmptySegment(l.dir, v.base)
	write := func(b []byte) {
		h, _ := batch.ParseHeader(b)
		fresh.trackBatch(h, math.MaxInt)
		_, _ = w.Write(b) // w.Flush below reports any error
	}
	fillTo := func(end int64) {
		if fresh.next < end {
			l.logger().Warn("skipping damaged offsets because the operator accepted their loss", zap.Int64("first_offset", fresh.next), zap.Int64("last_offset", end-1))
			write(batch.Filler(fresh.next, end-1, v.epochs.forOffset(fresh.next), noTimestamp))
		}
	}
	// trusted says whether the base offsets, which the CRC does not cover, can be relied on. It is
	// false if the segment has offset gaps and its batch headers fail verification. No flushed batch
	// is kept in that case.
	next, trusted := v.base, v.dense() || !v.digest.known || l.verifyHeaders(v) == nil
	err = l.scanFile(v.log, 0, v.size, false, func(h batch.Header, pos int64, sc *scanner) error {
		b, err := sc.readBatch(pos, h.Size())
		if !trusted || v.checkOffsets(h, boundary{next: next}) != nil {
			return ErrCorrupt
		}
		if err == nil && batch.CheckCRC(b) == nil && (v.hasExpectedEpoch(h) || len(v.epochs.entries) == 0) {
			fillTo(next)
			write(b)
		}
		next = h.LastOffset() + 1
		return err
	})
	if fillTo(v.next); err == nil || isDamage(err) {
		_, err = io.Copy(w, io.NewSectionReader(in, v.size, max(v.seg.size-v.size, 0))) // copy the unflushed batches unchanged
	}
	if err = errors.Join(err, w.Flush(), out.Sync(), out.Close()); err == nil {
		err = l.m.fs.Rename(name+truncateSuffix, name)
	}
	if err != nil {
		return storageError("rewrite", name, err)
	}
	l.segs[segmentIndexFor(l.segs, v.base)] = fresh
	l.dropFiles(v.seg)
	if r.state.indexCheckpoint = min(r.state.indexCheckpoint, v.base); v.base == r.state.active.base {
		r.state.active = fresh.record()
	}
	return nil
}

// dropFiles closes the files of segments as soon as no reader uses them.
func (d *logFiles) dropFiles(segs ...*segment) {
	for _, s := range segs {
		for _, cf := range s.files() {
			d.cache.drop(cf)
		}
	}
}
