package persistence

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// BatchSource returns another replica's batches, starting with the first one that ends at or above
// offset. It returns no batches if that replica has deleted the offset.
type BatchSource func(offset int64) ([]byte, error)

// Repair restores the damaged segments of an open log to their original bytes, while reads and
// appends continue. It requests only the damaged batches from source, and changes a segment only if
// the result matches the segment's recorded digest (content checksum). Otherwise the error wraps
// ErrDifferentBatches, as it does for a log that is too damaged to be loaded.
func (m *Manager) Repair(tp messages.TopicPartition, source BatchSource) error {
	l := m.openLog(tp)
	if l == nil {
		return ErrClosed
	}
	if l.unloadable.Load() {
		// Ask source all the same, so that the caller learns whether another replica can take over.
		_, err := source(l.LogStart())
		return fmt.Errorf("%s cannot be loaded: %w", tp, cmp.Or(err, ErrDifferentBatches))
	}
	var errs []error
	for _, s := range l.contents.segments() {
		if s.damaged.Load() {
			p := patch{files: &l.files, contents: &l.contents, reader: &l.reader, flusher: &l.flusher}
			errs = append(errs, p.repair(s, source))
		}
	}
	return errors.Join(errs...)
}

// DiscardPreserved deletes the segments of a damaged log that recovery or Preserve kept as a
// backup.
func (m *Manager) DiscardPreserved(tp messages.TopicPartition) error {
	if dir := filepath.Join(m.dir, logDirName(tp), preservedDir); exists(m.fs, dir) {
		return m.fs.RemoveAll(dir)
	}
	return nil
}

// Preserve backs up the segments of an open log as hard links, until DiscardPreserved is called. A
// damaged replica calls Preserve before it empties its log to copy it again from a peer. The old
// records then survive if that peer fails during the copy.
func (m *Manager) Preserve(tp messages.TopicPartition) error {
	l := m.openLog(tp)
	if l == nil {
		return ErrClosed
	}
	var bases []int64
	for _, s := range l.contents.segments() {
		bases = append(bases, s.base)
	}
	return l.files.preserve(bases)
}

// patch collects the replacements for a segment's damaged batches in a sparse temporary file.
type patch struct {
	files    *logFiles
	contents *logContents
	reader   *logReader
	flusher  *logFlusher

	v      segView
	file   File
	ranges []Extent
	at     boundary // how far the segment has been reconstructed
	digest digest   // digest of the batches reconstructed so far
}

func (p *patch) repair(s *segment, source BatchSource) (err error) {
	p.contents.mu.RLock()
	p.v = p.contents.viewLocked(s)
	p.at = boundary{next: s.base}
	truncations := p.contents.truncations
	p.contents.mu.RUnlock()
	if !p.v.digest.known {
		return ErrDifferentBatches
	}
	name := p.v.log.path() + ".patch.tmp"
	if p.file, err = p.files.fs.OpenFile(name, true); err != nil {
		return storageError("create", name, err)
	}
	defer func() { err = errors.Join(err, p.file.Close(), p.files.fs.Remove(name)) }()
	gapsVerified := !p.v.dense() && p.reader.verifyHeaders(p.v) == nil
	for p.at.pos < p.v.size {
		err := p.files.scanFile(p.v.log, p.at.pos, p.v.size, true, func(h batch.Header, _ int64, _ *scanner) error {
			if !gapsVerified && !p.isExpected(h) {
				return ErrCorrupt
			}
			p.advance(h)
			return nil
		})
		if IsDamage(err) {
			err = p.fetch(source)
		}
		if err != nil {
			return fmt.Errorf("repair %s at offset %d: %w", p.v.log.path(), p.at.next, err)
		}
	}
	if p.digest.headers != p.v.digest.headers {
		return ErrDifferentBatches
	}
	return p.apply(truncations)
}

// isExpected reports whether h has the next offset and the expected leader epoch, in a segment without gaps.
func (p *patch) isExpected(h batch.Header) bool {
	return p.v.dense() && firstCovered(h, p.v.base) == p.at.next && p.v.hasExpectedEpoch(h)
}

func (p *patch) advance(h batch.Header) {
	p.digest.addBatch(h, p.v.base)
	p.at = boundary{pos: p.at.pos + int64(h.Size()), next: h.LastOffset() + 1}
}

// fetch requests the batches from offset p.at.next on from source, and adds them to the patch. It
// stops at the first batch that would exceed the segment's size or has offsets that cannot belong
// there.
func (p *patch) fetch(source BatchSource) error {
	b, err := source(p.at.next)
	if err != nil {
		return err
	}
	headers, _, err := parseBatches(nil, b, 0, AppendOptions{CheckCRC: true})
	if err != nil {
		return err
	}
	from := p.at.pos
	for _, h := range headers {
		if p.at.pos+int64(h.Size()) > p.v.size || p.v.checkOffsets(h, p.at) != nil {
			break
		}
		p.advance(h)
	}
	if p.at.pos == from {
		return ErrDifferentBatches
	}
	p.ranges = append(p.ranges, Extent{Pos: from, Size: p.at.pos - from})
	_, err = p.file.WriteAt(b[:p.at.pos-from], from)
	return err
}

// apply durably writes the replacement batches into the segment file and clears its damage
// mark. Writing in place is safe across a crash, because it only restores original bytes.
func (p *patch) apply(truncations uint64) error {
	p.flusher.mu.Lock()
	defer p.flusher.mu.Unlock()
	s := p.v.seg
	if err := p.contents.checkNotTruncated(truncations); err != nil || !p.contents.hasSegment(s) {
		return err
	}
	f, err := p.files.cache.acquire(s.log, true)
	if err != nil {
		return storageError("open", s.log.path(), err)
	}
	defer p.files.cache.release(s.log, false)
	for _, e := range p.ranges {
		if _, err := io.Copy(io.NewOffsetWriter(f, e.Pos), io.NewSectionReader(p.file, e.Pos, e.Size)); err != nil {
			return storageError("write", s.log.path(), err)
		}
	}
	if err := cmp.Or(p.files.cache.syncAcquired(s.log, f), p.files.syncDir()); err != nil {
		return p.contents.markFailed(storageError("sync", s.log.path(), err))
	}
	p.files.markIntact(s)
	p.files.scrub.repaired.Add(1)
	p.files.logger().Info("repaired a damaged segment from other replicas", zap.String("file", s.log.path()))
	return nil
}
