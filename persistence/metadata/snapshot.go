package metadata

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// Snapshots are stored next to the log and named as in KRaft:
//
//	<end offset, 20 digits>-<epoch, 10 digits>.checkpoint
//
// A snapshot consists of a SnapshotHeader control batch, batches of metadata records and a
// SnapshotFooter control batch. A file with a bad CRC or without the footer is ignored.
//
// The store keeps two snapshots and the log since the older one, so that it can recover if the
// newer one is corrupt.
const (
	snapshotSuffix = ".checkpoint"
	partSuffix     = ".part" // marks a snapshot that is still being written
	snapshotKeep   = 2

	controlSnapshotHeader = 3
	controlSnapshotFooter = 4

	snapshotBatchRecords = 1000
	snapshotTimeout      = time.Minute
)

// snapshotter tracks when the next snapshot is due.
type snapshotter struct {
	records int64 // records and bytes applied since the newest snapshot
	bytes   int64
	epoch   int32         // leader epoch of the last batch
	running chan struct{} // closed when the last snapshot writer exits; nil before the first
	// purge is set while old segments or snapshots may still contain secrets in plaintext or under
	// a retired key.
	purge bool
	// rekeyed is the offset after the latest batch that changed a secret's encryption key. The
	// snapshot goroutine sets purgedTo to its snapshot's end offset once no file contains outdated
	// secrets. The purge is complete when purgedTo reaches rekeyed.
	rekeyed  int64
	purgedTo atomic.Int64
}

// requestPurge schedules the deletion of the snapshots and segments below endOffset, which may
// contain secrets in plaintext or under an old key.
func (s *snapshotter) requestPurge(endOffset int64) {
	s.purge = true
	s.rekeyed = endOffset
}

// wait blocks until no snapshot is being written.
func (s *snapshotter) wait() {
	if s.running != nil {
		<-s.running
	}
}

// snapshotIfDue writes a snapshot in the background if enough records or bytes were applied since
// the last one, or if files with outdated secrets must be replaced.
func (s *Store) snapshotIfDue(ctx context.Context) {
	n := s.opts.SnapshotRecords
	b := s.opts.SnapshotBytes
	enoughRecords := n > 0 && s.snap.records >= n && s.snap.records >= recordsPerSnapshotMin(s.Image())
	enoughBytes := b > 0 && s.snap.bytes >= b
	due := enoughRecords || enoughBytes
	if !due && !s.snap.purge {
		return
	}
	if s.snap.running != nil {
		select {
		case <-s.snap.running:
		default:
			// A snapshot is already being written. This function is called again when that write
			// succeeds.
			return
		}
	}
	if end := s.snap.purgedTo.Swap(0); end > 0 && end >= s.snap.rekeyed && s.snap.purge {
		s.snap.purge = false
		if !due {
			return
		}
	}
	img := s.Image()
	epoch := s.snap.epoch
	purge := s.snap.purge
	s.snap.records = 0
	s.snap.bytes = 0
	running := make(chan struct{})
	s.snap.running = running
	go func() {
		again := false
		defer func() {
			close(running)
			if again {
				s.wakeReplay()
			}
		}()
		ctx, cancel := context.WithTimeoutCause(ctx, snapshotTimeout, errors.New("snapshot took too long"))
		defer cancel()
		err := s.writeSnapshot(ctx, img, epoch, purge)
		if purge && err == nil {
			err = s.verifyPurge(img.Offset() + 1)
		}
		if again = err == nil || (errors.Is(err, errPurgeIncomplete) && s.Image().Offset() > img.Offset()); again {
			// Newer records may need another snapshot. The deferred function wakes the replay loop, which
			// checks that.
			return
		}
		if err != nil {
			s.log.Warn("cannot write a metadata snapshot or delete the files that it replaces; "+
				"a later snapshot will try again", zap.Int64(messages.FieldOffset, img.Offset()), zap.Error(err))
		}
	}()
}

// recordsPerSnapshotMin returns how many records justify a snapshot of img. With a fixed number, the snapshots during a
// failover, which changes every partition, would take quadratic time.
func recordsPerSnapshotMin(img *Image) int64 {
	const snapshotsPerFailover = 4
	partitions := 0
	for _, t := range img.Topics() {
		partitions += len(t.Partitions)
	}
	return int64(partitions / snapshotsPerFailover)
}

// writeSnapshot durably writes a snapshot. It then deletes all but the two newest snapshots, and
// the log below the older of the two. If purge is set, to get rid of outdated secrets, it keeps
// only the new snapshot, and rolls the log so that the active segment can be deleted too.
func (s *Store) writeSnapshot(ctx context.Context, img *Image, epoch int32, purge bool) error {
	name := snapshotName(img.Offset()+1, epoch)
	path := filepath.Join(s.opts.Dir, name)
	if err := writeSnapshotFile(s.opts.FS, path, img, epoch, s.opts.Now()); err != nil {
		return err
	}
	s.log.Info("metadata snapshot written", zap.String("file", name))
	names, err := listSnapshots(s.opts.FS, s.opts.Dir)
	if err != nil {
		return err
	}
	keep := snapshotKeep
	if purge {
		keep = 1
		if err := s.opts.Journal.Roll(ctx); err != nil {
			return fmt.Errorf("begin a new segment of the metadata log: %w", err)
		}
	}
	if len(names) < keep {
		return nil
	}
	oldest, _, _ := parseSnapshotName(names[keep-1])
	if err := s.opts.Journal.RaiseLogStart(ctx, oldest); err != nil {
		return fmt.Errorf("raise start of the metadata log to %d: %w", oldest, err)
	}
	var errs []error
	for _, n := range names[keep:] {
		errs = append(errs, s.opts.FS.Remove(filepath.Join(s.opts.Dir, n)))
	}
	if purge {
		// The files were deleted because they contain outdated secrets. Sync the directory, so that
		// they do not reappear after a power loss.
		errs = append(errs, s.opts.FS.SyncDir(s.opts.Dir))
	}
	return errors.Join(errs...)
}

func writeSnapshotFile(fsys persistence.FS, path string, img *Image, epoch int32, nowMillis int64) (err error) {
	tmp := path + partSuffix
	f, err := fsys.OpenFile(tmp, true)
	if err != nil {
		return fmt.Errorf("create snapshot: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, fsys.Remove(tmp))
		}
	}()
	w := bufio.NewWriterSize(io.NewOffsetWriter(f, 0), 1<<16)
	if err := errors.Join(f.Truncate(0), encodeSnapshot(w, img, epoch, nowMillis), w.Flush(), f.Sync(),
		f.Close()); err != nil {
		return fmt.Errorf("write snapshot %s: %w", tmp, err)
	}
	if err := fsys.Rename(tmp, path); err != nil {
		return fmt.Errorf("rename snapshot: %w", err)
	}
	if err := fsys.SyncDir(filepath.Dir(path)); err != nil {
		return fmt.Errorf("sync snapshot directory: %w", err)
	}
	return nil
}

// encodeSnapshot writes the batches of a snapshot of img.
func encodeSnapshot(w io.Writer, img *Image, epoch int32, nowMillis int64) error {
	enc := snapshotEncoder{w: w, epoch: epoch, millis: nowMillis}
	// SnapshotHeaderRecord v0: version int16, last contained timestamp int64, tags.
	head := binary.BigEndian.AppendUint64([]byte{0, 0}, uint64(nowMillis))
	enc.writeControlBatch(controlSnapshotHeader, append(head, 0))
	img.emitRecords(enc.add)
	enc.flush()
	// SnapshotFooterRecord v0: an int16 version and no tagged fields.
	enc.writeControlBatch(controlSnapshotFooter, []byte{0, 0, 0})
	return enc.err
}

// snapshotEncoder groups records into batches. It stops writing after the first error.
type snapshotEncoder struct {
	w       io.Writer
	epoch   int32
	millis  int64
	base    int64
	pending []batch.Record
	err     error
}

func (e *snapshotEncoder) add(r Record) {
	e.pending = append(e.pending, batch.Record{Timestamp: e.millis, Value: appendFrame(nil, r)})
	if len(e.pending) == snapshotBatchRecords {
		e.flush()
	}
}

func (e *snapshotEncoder) flush() {
	if len(e.pending) > 0 {
		e.write(0, e.pending...)
	}
	e.pending = e.pending[:0]
}

func (e *snapshotEncoder) writeControlBatch(kind byte, value []byte) {
	e.write(batch.AttrControl, batch.Record{Timestamp: e.millis, Key: []byte{0, 0, 0, kind}, Value: value})
}

func (e *snapshotEncoder) write(attributes int16, records ...batch.Record) {
	if e.err != nil {
		return
	}
	_, e.err = e.w.Write(batch.Append(nil, batchProps(e.base, e.epoch, attributes), records...))
	e.base += int64(len(records))
}

// removePartialSnapshots deletes partial snapshots left by a crash, which may contain plaintext
// secrets. It must not run while a snapshot is being written.
func (s *Store) removePartialSnapshots() error {
	entries, err := s.opts.FS.ReadDir(s.opts.Dir)
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	var errs []error
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name, partSuffix); ok && !e.Dir {
			if _, _, ok := parseSnapshotName(name); ok {
				errs = append(errs, s.opts.FS.Remove(filepath.Join(s.opts.Dir, e.Name)))
			}
		}
	}
	return errors.Join(errs...)
}

// loadSnapshot returns the image of the newest valid snapshot, or the empty image if there is
// none.
func (s *Store) loadSnapshot() (*Image, error) {
	names, err := listSnapshots(s.opts.FS, s.opts.Dir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		img, err := readSnapshotFile(s.opts.FS, filepath.Join(s.opts.Dir, name))
		switch {
		case err == nil:
			return img, nil
		case errors.Is(err, persistence.ErrCorrupt), errors.Is(err, ErrBadRecord):
			s.log.Error("metadata snapshot is corrupt; trying an older one", zap.String("file", name), zap.Error(err))
		default:
			return nil, fmt.Errorf("load snapshot %s: %w", name, err)
		}
	}
	return EmptyImage(), nil
}

// readSnapshotFile checks and replays one snapshot.
func readSnapshotFile(fsys persistence.FS, path string) (*Image, error) {
	offset, _, ok := parseSnapshotName(filepath.Base(path))
	if !ok {
		return nil, fmt.Errorf("%w: %s is not a snapshot name", persistence.ErrCorrupt, path)
	}
	b, err := fsys.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return replaySnapshot(path, b, offset)
}

// replaySnapshot builds an image from a snapshot's content. path is used only in errors.
func replaySnapshot(path string, b []byte, offset int64) (*Image, error) {
	bld := newBuilder(EmptyImage())
	corrupt := func(pos int, reason string) error {
		return &persistence.CorruptError{File: path, Pos: int64(pos), Offset: -1, Reason: reason}
	}
	var last byte // control type of the last control batch
	for pos := 0; pos < len(b); {
		h, err := batch.ParseHeader(b[pos:])
		if err == nil {
			err = batch.CheckCRC(b[pos:])
		}
		if err != nil {
			return nil, corrupt(pos, err.Error())
		}
		raw, err := readRecords(h, b[pos:pos+h.Size()])
		if err != nil {
			return nil, corrupt(pos, err.Error())
		}
		isControlRecord := h.IsControl() && len(raw) == 1 && len(raw[0].Key) == 4
		switch {
		case isControlRecord && last != controlSnapshotFooter:
			last = raw[0].Key[3]
		case h.IsControl() || last != controlSnapshotHeader:
			return nil, corrupt(pos, "batches out of order")
		default:
			if err := decodeAndApply(bld, raw); err != nil {
				return nil, fmt.Errorf("replay snapshot %s: %w", path, err)
			}
		}
		pos += h.Size()
	}
	if last != controlSnapshotFooter {
		return nil, corrupt(len(b), "snapshot without its footer")
	}
	return bld.finish(offset - 1).New, nil
}

func decodeAndApply(bld *builder, raw []batch.Record) error {
	records, err := decodeRecords(raw)
	if err != nil {
		return err
	}
	for _, r := range records {
		if err := bld.apply(messages.NoOffset, r); err != nil {
			return err
		}
	}
	return nil
}

func snapshotName(offset int64, epoch int32) string {
	return fmt.Sprintf("%020d-%010d%s", offset, max(epoch, 0), snapshotSuffix)
}

func parseSnapshotName(name string) (offset int64, epoch int32, ok bool) {
	base, found := strings.CutSuffix(name, snapshotSuffix)
	o, e, dash := strings.Cut(base, "-")
	if !found || !dash || len(o) != 20 || len(e) != 10 {
		return 0, 0, false
	}
	offset, err1 := strconv.ParseInt(o, 10, 64)
	e32, err2 := strconv.ParseInt(e, 10, 32)
	return offset, int32(e32), err1 == nil && err2 == nil
}

// listSnapshots returns the names of the snapshots in dir, newest first.
func listSnapshots(fsys persistence.FS, dir string) ([]string, error) {
	entries, err := fsys.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var names []string
	for _, e := range entries {
		if _, _, ok := parseSnapshotName(e.Name); ok && !e.Dir {
			names = append(names, e.Name)
		}
	}
	slices.SortFunc(names, func(a, b string) int { return strings.Compare(b, a) })
	return names, nil
}
