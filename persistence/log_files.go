package persistence

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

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

	givenUp atomic.Pointer[[]OffsetRange] // the content of givenUpFile, or nil
}

func (d *logFiles) logger() *zap.Logger {
	return d.log.With(zap.String("topic", d.info.TopicPartition.Topic),
		zap.Int32("partition", d.info.TopicPartition.Partition))
}

func (d *logFiles) snapshotName(offset int64) string { return d.path(offset, snapshotSuffix) }

func (d *logFiles) path(offset int64, suffix string) string {
	return filepath.Join(d.dir, segmentName(offset, suffix))
}

// remove deletes the file with the given name, if it exists.
func (d *logFiles) remove(name string) error {
	name = filepath.Join(d.dir, name)
	if err := d.fs.Remove(name); err != nil && !isNotExist(err) {
		return storageError("remove", name, err)
	}
	return nil
}

// removeWhere deletes the files whose names match, in the order of their names.
func (d *logFiles) removeWhere(match func(name string) bool) error {
	names, err := listNames(d.fs, d.dir)
	for _, name := range names {
		if err == nil && match(name) {
			err = d.remove(name)
		}
	}
	return err
}

func (d *logFiles) syncDir() error { return syncDir(d.fs, d.dir) }

// syncCached makes the file durable. It also fails if a sync during an earlier eviction failed.
func (d *logFiles) syncCached(cf *cachedFile) error {
	d.cache.syncs <- struct{}{}
	defer func() { <-d.cache.syncs }()
	f, err := d.cache.acquire(cf, true)
	if err == nil {
		err = d.cache.syncAcquired(cf, f)
		d.cache.release(cf, false)
	}
	return storageError("sync", cf.path(), err)
}

func (d *logFiles) createSegmentFile(s *segment) error {
	f, err := d.cache.acquire(s.log, true)
	if err != nil {
		return storageError("create", s.log.path(), err)
	}
	defer d.cache.release(s.log, false)
	n, err := f.Size()
	if err == nil && n > 0 {
		err = f.Truncate(0)
	}
	return storageError("create", s.log.path(), err)
}

func (d *logFiles) truncateAndSync(cf *cachedFile, size int64) error {
	f, err := d.cache.acquire(cf, false)
	if err != nil {
		return storageError("open", cf.path(), err)
	}
	defer d.cache.release(cf, false)
	if err := f.Truncate(size); err != nil {
		return storageError("truncate", cf.path(), err)
	}
	return storageError("sync", cf.path(), d.cache.syncAcquired(cf, f))
}

// dropFiles closes the files of segments as soon as no reader uses them.
func (d *logFiles) dropFiles(segs ...*segment) {
	for _, s := range segs {
		for _, cf := range s.files() {
			d.cache.drop(cf)
		}
	}
}

// parseSegmentName reads the offset out of "00000000000000000012.log".
func parseSegmentName(name, suffix string) (int64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	offset, err := strconv.ParseUint(digits, 10, 63)
	if !ok || len(digits) != 20 || err != nil {
		return 0, false
	}
	return int64(offset), true
}

func (d *logFiles) preserve(bases []int64) error {
	dir := filepath.Join(d.dir, preservedDir)
	err := d.fs.MkdirAll(dir)
	for _, base := range bases {
		name := segmentName(base, logSuffix)
		if e := d.fs.Link(filepath.Join(d.dir, name), filepath.Join(dir, name)); !errors.Is(e, fs.ErrExist) &&
			!isNotExist(e) {
			err = cmp.Or(err, e)
		}
	}
	if err = cmp.Or(err, d.fs.SyncDir(dir), d.syncDir()); err != nil {
		return storageError("preserve segments in", dir, err)
	}
	d.scrub.suspects.Store(d.info.TopicPartition, nil)
	return nil
}

// firstBatchTimestamp returns the max timestamp of a segment's first batch.
func (d *logFiles) firstBatchTimestamp(v segView) (int64, error) {
	if v.size == 0 {
		return noTimestamp, nil
	}
	f, err := d.cache.acquire(v.log, false)
	if err != nil {
		return 0, storageError("open", v.log.path(), err)
	}
	defer d.cache.release(v.log, false)
	h, err := headerAt(f, v.log.path(), 0, v.size)
	return h.MaxTimestamp, err
}
