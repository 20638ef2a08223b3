package persistence

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"
)

// logFiles gives access to the files in a log's directory. It does not know which of them belong to
// the log, and it has no mutable state.
type logFiles struct {
	fs    FS
	cache *fileCache
	scrub *scrubState // receives reports of damage
	log   *zap.Logger
	dir   string
	info  Info
}

func (d *logFiles) logger() *zap.Logger {
	return d.log.With(zap.String("topic", d.info.TopicPartition.Topic), zap.Int32("partition", d.info.TopicPartition.Partition))
}

func (d *logFiles) snapshotName(offset int64) string {
	return filepath.Join(d.dir, segmentName(offset, snapshotSuffix))
}

// removeSegments deletes the files and producer snapshots of segments that are no longer in
// d.segs.
func (d *logFiles) removeSegments(segs []*segment) error {
	var large []File
	defer func() { d.cache.closeInBackground(large) }()
	for _, s := range segs {
		if s.size >= slowDeleteBytes && len(large) < slowDeletesMax {
			if f, err := d.fs.OpenFile(s.log.path(), false); err == nil {
				large = append(large, f)
			}
		}
		for _, cf := range s.files() {
			d.cache.drop(cf)
			if err := d.fs.Remove(cf.path()); err != nil && !isNotExist(err) {
				return storageError("remove", cf.path(), err)
			}
		}
		if err := d.fs.Remove(d.snapshotName(s.base)); err != nil && !isNotExist(err) {
			return storageError("remove", d.snapshotName(s.base), err)
		}
	}
	return nil
}

// Freeing the blocks of a large file can take a second, which would stall replication. The kernel
// frees a deleted file when it is last closed. Files of at least slowDeleteBytes are therefore kept
// open while they are deleted, up to slowDeletesMax of them, and closed in the background.
const (
	slowDeleteBytes = 32 << 20
	slowDeletesMax  = 16
)

// listSnapshotOffsets returns the offsets of the producer snapshots on disk, in ascending order.
func (d *logFiles) listSnapshotOffsets() ([]int64, error) {
	list, err := d.fs.ReadDir(d.dir)
	if err != nil {
		return nil, storageError("list", d.dir, err)
	}
	var out []int64
	for _, e := range list {
		if off, ok := parseSegmentName(e.Name, snapshotSuffix); ok {
			out = append(out, off)
		}
	}
	slices.Sort(out)
	return out, nil
}

func (d *logFiles) removeSnapshots(which func(offset int64) bool) error {
	list, err := d.listSnapshotOffsets()
	if err != nil {
		return err
	}
	for _, off := range list {
		if !which(off) {
			continue
		}
		if err := d.fs.Remove(d.snapshotName(off)); err != nil && !isNotExist(err) {
			return storageError("remove", d.snapshotName(off), err)
		}
	}
	return nil
}

// parseSegmentName reads the offset out of "00000000000000000012.log".
func parseSegmentName(name, suffix string) (int64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok || len(digits) != 20 {
		return 0, false
	}
	v := int64(0)
	for _, c := range digits {
		if c < '0' || c > '9' || v > (1<<63-1-9)/10 {
			return 0, false
		}
		v = v*10 + int64(c-'0')
	}
	return v, true
}

func (d *logFiles) preserve(segs []*segment) error {
	dir := filepath.Join(d.dir, preservedDir)
	err := d.fs.MkdirAll(dir)
	for _, s := range segs {
		name := segmentName(s.base, logSuffix)
		if e := d.fs.Link(filepath.Join(d.dir, name), filepath.Join(dir, name)); !errors.Is(e, fs.ErrExist) && !isNotExist(e) {
			err = cmp.Or(err, e)
		}
	}
	if err = cmp.Or(err, d.fs.SyncDir(dir), d.syncDir()); err != nil {
		return storageError("preserve segments in", dir, err)
	}
	d.scrub.suspects.Store(d.info.TopicPartition, nil)
	return nil
}
