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
	"strconv"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// acceptLossFile is created by an operator in a log's directory. The next recovery then rebuilds
	// a lost manifest, replaces damaged batches with empty ones, and deletes the file.
	acceptLossFile = "accept-data-loss"
	// preservedDir holds the segments removed from a damaged log until their records have been copied
	// from a peer.
	preservedDir = "damaged"
	// unlistedDir holds segments that were found in a log's directory but are not part of the log. Only the
	// operator deletes them.
	unlistedDir = "unlisted"
)

// LostMetadataRemedy tells the operator of a single node what to do if the whole metadata log is lost.
const LostMetadataRemedy = "restore __cluster_metadata-0 from a backup, or move the whole data directory aside to " +
	"start a new cluster"

// remedy tells the operator how to resolve damage to this log.
func (r *logReader) remedy() string {
	accept := "restore the file from a backup, or create the file " + filepath.Join(r.files.dir, acceptLossFile) +
		" to skip the damaged batches, and restart the node"
	if r.files.info.TopicPartition.Topic == messages.ClusterMetadataTopic {
		accept = "restore the file from a backup and restart the node"
	}
	if r.contents.config().Replicated {
		return "it is repaired from another replica; if none has the data, " + accept
	}
	return accept
}

// replaceLostManifest decides what a log consists of whose manifest is missing or damaged. Its segment
// files cannot tell, because a lost one looks like an expired one or like a compaction gap.
func (r *recovery) replaceLostManifest() error {
	r.files.scrub.found.Add(1)
	switch {
	case r.found.adopted:
		r.files.logger().Warn("rebuilding a lost manifest from the segment files", zap.Error(r.found.lost))
		return r.inspectAdoptedSegments()
	case r.log.cfg.Replicated && r.log.end.Load() == 0: // no caller has seen the batches
		r.files.logger().Error("the log's manifest is lost; the log will be copied from another replica",
			zap.Error(r.found.lost))
		r.set.manifest = newManifest(r.set.key, 0)
		r.set.unfinished.kind = cleanupRestart
		return r.files.preserve(r.found.bases())
	case r.log.cfg.Replicated:
		return fmt.Errorf("%w; %s", r.found.lost, r.reader.remedy())
	default:
		return fmt.Errorf("%w, so lost segments cannot be detected; stop the node, and then either restore the whole "+
			"directory from a backup, or create the file %s to continue with the intact records of the segments "+
			"that are there",
			r.found.lost, filepath.Join(r.files.dir, acceptLossFile))
	}
}

// inspectAdoptedSegments recovers from the batch headers what else a lost manifest said: how far the last
// segment reaches, and whether the log may have been compacted.
func (r *recovery) inspectAdoptedSegments() error {
	m := &r.set.manifest
	var givenUp []OffsetRange
	for _, rec := range m.segments() {
		s := newEmptySegment(r.files.dir, rec.base)
		records := int64(0)
		st, _ := r.files.fs.Stat(s.log.path()) // ignore the error: the scan reports it
		err := r.files.scanFile(s.log, 0, st.Size, false, func(h batch.Header, _ int64, _ *scanner) error {
			if h.BaseOffset < s.next {
				return errStopScan
			}
			s.size += int64(h.Size())
			s.next = h.LastOffset() + 1
			records += int64(h.Records)
			return nil
		})
		r.files.dropFiles(s)
		if err != nil && !IsDamage(err) {
			return err
		}
		if rec.base == m.active.base && rec.size == 0 {
			m.active = segmentRecord{base: s.base, size: s.size, next: s.next}
			m.recoveryPoint = s.next
		} else if rec.base < m.active.base && records < rec.next-rec.base {
			m.cleaningTo = m.active.base
			m.purgedTo = m.active.base
		}
		if r.found.has(acceptLossFile) && rec.base < m.active.base && s.next < rec.next { // a segment may be missing
			givenUp = append(givenUp, OffsetRange{s.next, rec.next})
		}
	}
	return r.files.addGivenUp(givenUp)
}

// replaceMissingSegment creates an empty file for a listed segment that is missing, so that it can be
// repaired. The segment's record still reveals the loss of flushed batches. If nothing was flushed, it
// would not, so a log that has no other replica fails to open instead.
func (r *recovery) replaceMissingSegment(rec segmentRecord) error {
	name := r.files.path(rec.base, logSuffix)
	recordHidesLoss := rec.size == 0 && !r.set.isComplete(rec)
	if recordHidesLoss && !r.found.neverFlushed() && !r.found.has(acceptLossFile) {
		err := &CorruptError{File: name, Pos: -1, Offset: rec.base, Reason: "the file is missing"}
		if !r.log.cfg.Replicated {
			return fmt.Errorf("%w; %s", err, r.reader.remedy())
		}
		r.files.scrub.found.Add(1)
		r.files.logger().Error("the end of the log is damaged; it will be copied from another replica", zap.Error(err))
	}
	r.changed = true
	return createFile(r.files.fs, name, nil)
}

// preserveReplacedIfDamaged verifies the compacted segment of an unfinished swap. If it is damaged, the
// segments that it replaces may be the only intact copy of its records, so they are kept in preservedDir.
func (r *recovery) preserveReplacedIfDamaged() error {
	swap := r.set.unfinished
	s := r.set.find(swap.from).segment(r.files.dir)
	if exists(r.files.fs, s.log.path()+cleanedSuffix) {
		s.log.suffix += cleanedSuffix
	}
	defer r.files.dropFiles(s)
	if err := r.log.statIndexes(s); err != nil {
		return err
	}
	if err := r.reader.verifySegment(s.view(r.files.cache), func(int) error { return nil }); !IsDamage(err) {
		return err
	}
	return r.files.preserve(slices.DeleteFunc(r.found.bases(), func(base int64) bool {
		return base < swap.from || base >= swap.to
	}))
}

// setAside moves a segment that the manifest does not list to unlistedDir, with its indexes. An empty one
// is deleted, because a roll creates the file before it lists it.
func (r *recovery) setAside(base int64) error {
	d := r.files
	name := segmentName(base, logSuffix)
	if st, err := d.fs.Stat(d.path(base, logSuffix)); err == nil && st.Size == 0 {
		return d.remove(name)
	}
	dir := filepath.Join(d.dir, unlistedDir)
	for n := 2; exists(d.fs, filepath.Join(dir, name)); n++ {
		dir = filepath.Join(d.dir, unlistedDir, strconv.Itoa(n))
	}
	err := cmp.Or(d.fs.MkdirAll(dir), d.fs.SyncDir(filepath.Dir(dir)))
	for _, suffix := range []string{indexSuffix, timeSuffix, txnSuffix, logSuffix} {
		if err == nil && r.found.has(segmentName(base, suffix)) {
			err = d.fs.Rename(d.path(base, suffix), filepath.Join(dir, segmentName(base, suffix)))
		}
	}
	if err = cmp.Or(err, d.fs.SyncDir(dir), d.fs.SyncDir(d.dir)); err != nil {
		return storageError("set aside", d.path(base, logSuffix), err)
	}
	d.scrub.found.Add(1)
	d.logger().Error("set aside a segment that the log's manifest does not list; its records are not served",
		zap.String("file", filepath.Join(dir, name)))
	return nil
}

// flushedViews returns a view of the flushed part of each segment, starting with the segment that
// holds offset.
func (r *recovery) flushedViews(offset int64) (views []segView, err error) {
	// Ignore errors in the leader epoch file. The segment checksums reveal damage even without it.
	epochs, _ := readEpochs(r.files.fs, r.files.dir)
	for _, s := range r.log.segs[segmentIndexFor(r.log.segs, offset):] {
		if err := r.log.statIndexes(s); err != nil {
			return nil, err
		}
		v := r.log.viewLocked(s)
		v.epochs = epochCache{entries: epochs}
		rec := r.set.find(s.base)
		v.size = rec.size
		v.next = rec.next
		v.digest = rec.digest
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
	if r.found.has(acceptLossFile) && exists(r.files.fs, filepath.Join(r.files.dir, acceptLossFile)) {
		return true, r.skipDamagedBatches()
	}
	views, err := r.flushedViews(from)
	for i, v := range views {
		if i > 0 || at.badIndex {
			at = boundary{next: v.base}
		}
		_, found := r.reader.verifyBatches(v, at, v.size)
		hasRest := at.pos < v.size || at.next < v.next
		if found != nil || (!v.dense() && hasRest) {
			err = r.reader.verifyHeaders(v)
		}
		if v.seg.size < v.size {
			err = tooShort(v.log.path(), v.seg.size, v.size)
		}
		// Reset the flag that says that this segment's leader epochs differ from the epoch checkpoint
		// file. During recovery, that file may itself be wrong.
		v.seg.irregularEpochs.Store(false)
		switch {
		case err == nil:
			_ = r.reader.reportDamage(v.seg, v.version, found)
		case !IsDamage(err):
			return false, err
		case r.log.cfg.Replicated && r.log.end.Load() == 0 && !r.renew:
			// Truncate the damaged batches, so that they are copied again from another replica. This is
			// safe only while the log is being opened (End is still 0), when no caller has seen them.
			r.files.scrub.found.Add(1)
			r.files.logger().Error("the end of the log is damaged; it will be copied from another replica",
				zap.Error(err))
			return true, r.truncateAtDamage(v)
		default:
			return false, fmt.Errorf("%w; %s", err, r.reader.remedy())
		}
	}
	return false, err
}

// hasDamagedHeaders reports whether a flushed segment has damaged batch headers, and marks the
// first such segment for repair. If so, the caller trusts the leader epoch checkpoint file over the
// epochs in the batches.
func (r *recovery) hasDamagedHeaders() bool {
	views, _ := r.flushedViews(0)
	return slices.ContainsFunc(views, func(v segView) bool {
		return IsDamage(r.reader.reportDamage(v.seg, v.version, r.reader.verifyHeaders(v)))
	})
}

// truncateAtDamage truncates the log after the intact prefix of segment v. It first keeps hard links to
// v and all later segments in preservedDir.
func (r *recovery) truncateAtDamage(v segView) error {
	var bases []int64
	for _, rec := range r.set.segments()[r.set.countBelow(v.base):] {
		bases = append(bases, rec.base)
	}
	if err := r.files.preserve(bases); err != nil {
		return err
	}
	valid := boundary{next: v.base}
	if v.dense() {
		valid, _ = r.reader.verifyBatches(v, valid, v.size)
	}
	// Copy the prefix, because shortening the file would shorten the preserved one too.
	err := r.log.copyPrefix(v.seg, valid.pos)
	if err = cmp.Or(err, r.files.syncDir()); err == nil {
		err = r.set.truncate(segmentRecord{base: v.base, size: valid.pos, next: valid.next}, v.base)
	}
	if err != nil {
		return err
	}
	return r.set.finishEdit()
}

// skipDamagedBatches replaces the damaged batches of all segments with empty ones. Their offsets
// stay in use, so that new records cannot be confused with the lost ones. The metadata log is left as it
// is, because its records depend on each other.
func (r *recovery) skipDamagedBatches() error {
	views, err := r.flushedViews(0)
	if err != nil {
		return err
	}
	records := slices.Clone(r.set.segments())
	checkpoint := r.set.indexCheckpoint
	for i, v := range views {
		if r.files.info.TopicPartition.Topic == messages.ClusterMetadataTopic {
			break
		}
		if err = r.reader.verifySegment(v, func(int) error { return nil }); IsDamage(err) {
			records[i], err = r.salvage(v)
			checkpoint = min(checkpoint, v.base)
		}
		if err != nil {
			return err
		}
	}
	if err = r.files.syncDir(); err == nil {
		err = r.set.commit(func(m *manifest) {
			m.setSegments(records)
			m.indexCheckpoint = checkpoint
		})
	}
	if err != nil {
		return err
	}
	return cmp.Or(r.files.remove(acceptLossFile), r.files.syncDir())
}

// salvage rewrites a damaged segment. It keeps the valid batches and fills all other offsets with
// empty batches. It returns the new record.
func (r *recovery) salvage(v segView) (segmentRecord, error) {
	name := v.log.path()
	in, err := r.files.cache.acquire(v.log, false)
	if err != nil {
		return segmentRecord{}, storageError("open", name, err)
	}
	defer r.files.cache.release(v.log, false)
	out, err := r.files.fs.OpenFile(name+truncateSuffix, true)
	if err != nil {
		return segmentRecord{}, storageError("create", name+truncateSuffix, err)
	}
	w := bufio.NewWriter(io.NewOffsetWriter(out, 0))
	fresh := newEmptySegment(r.files.dir, v.base)
	write := func(b []byte) {
		h, _ := batch.ParseHeader(b)
		fresh.trackBatch(h, math.MaxInt)
		_, _ = w.Write(b) // w.Flush below reports any error
	}
	var givenUp []OffsetRange
	fillTo := func(end int64) {
		if fresh.next < end {
			r.files.logger().Warn("skipping damaged offsets because the operator accepted their loss",
				zap.Int64("first_offset", fresh.next), zap.Int64("last_offset", end-1))
			givenUp = append(givenUp, OffsetRange{fresh.next, end})
			write(batch.Filler(fresh.next, end-1, v.epochs.forOffset(fresh.next), noTimestamp))
		}
	}
	// trusted says whether the base offsets, which the CRC does not cover, can be relied on. It is
	// false if the segment has offset gaps and its batch headers fail verification. No flushed batch
	// is kept in that case.
	next := v.base
	trusted := v.dense() || !v.digest.known || r.reader.verifyHeaders(v) == nil
	err = r.files.scanFile(v.log, 0, v.size, false, func(h batch.Header, pos int64, sc *scanner) error {
		b, err := sc.readBatch(pos, h.Size())
		if !trusted || v.checkOffsets(h, boundary{next: next}) != nil {
			return ErrCorrupt
		}
		isIntact := err == nil && batch.CheckCRC(b) == nil
		if isIntact && (v.hasExpectedEpoch(h) || len(v.epochs.entries) == 0) {
			fillTo(next)
			write(b)
		}
		next = h.LastOffset() + 1
		return err
	})
	fillTo(v.next)
	if err == nil || IsDamage(err) {
		// Copy the unflushed batches unchanged.
		_, err = io.Copy(w, io.NewSectionReader(in, v.size, max(v.seg.size-v.size, 0)))
	}
	if err = errors.Join(err, w.Flush(), out.Sync(), out.Close(), r.files.addGivenUp(givenUp)); err == nil {
		err = r.files.fs.Rename(name+truncateSuffix, name)
	}
	if err != nil {
		return segmentRecord{}, storageError("rewrite", name, err)
	}
	return fresh.segmentRecord, nil
}
