package persistence

import (
	"path/filepath"
	"strconv"
	"sync"
)

// fileCache limits the number of open files by closing the least recently used idle ones.
//
// If a file is closed with unsynced writes, an fsync after reopening it may miss write-back errors.
// The cache therefore makes such a file durable with a later syncfs, which does report them.
// Without syncfs, the cache calls fsync before closing the file. Calling fsync is only the fallback
// because, with thousands of partitions, it adds an fsync to almost every append.
type fileCache struct {
	fs    FS
	max   int
	group *groupSync // syncs many files with one syncfs call; nil if syncfs is unavailable

	// syncs is a semaphore. A file stays open while it waits for a sync, and a failover syncs all
	// partitions at once, of which there can be more than the process may open files.
	syncs   chan struct{}
	closing sync.WaitGroup // calls of closeInBackground that have not finished

	mu   sync.Mutex
	open int
	// idle is the head of a ring of open, unreferenced files, most recently used first.
	idle cachedFile
}

// cachedFile is a file that is opened on demand. dir, base and suffix are immutable. The other
// fields are guarded by fileCache.mu.
type cachedFile struct {
	dir    string
	base   int64
	suffix string

	f     File
	refs  int
	dirty bool // set if the file was written since it was opened or last synced
	// covered is set once syncfs is known to reach the file. An eviction cannot find that out, because all reads and
	// appends would wait for the disk behind fileCache.mu.
	covered bool
	// syncfsNumber is 0 unless the file was closed with unsynced writes. It is then the number of the
	// syncfs call that will make them durable.
	syncfsNumber uint64
	dropped      bool  // set when the log no longer needs the file, so that the last release closes it
	syncErr      error // error from syncing or closing on eviction; returned by every later acquire
	readers      int   // number of Log.Read results (Chunks) that still refer to the file
	readEnd      int64 // the highest byte position that those Read results refer to
	prev         *cachedFile
	nextIdle     *cachedFile
}

func newFileCache(fsys FS, limit int, group *groupSync) *fileCache {
	c := &fileCache{fs: fsys, max: limit, group: group, syncs: make(chan struct{}, max(directSyncsMax, limit/2))}
	c.idle.prev, c.idle.nextIdle = &c.idle, &c.idle
	return c
}

func segmentName(base int64, suffix string) string {
	s := strconv.FormatInt(base, 10)
	const zeros = "00000000000000000000"
	return zeros[:len(zeros)-len(s)] + s + suffix
}

// path is called for every read, so it avoids the cost of filepath.Join. The directory's path is already clean.
func (cf *cachedFile) path() string {
	return cf.dir + string(filepath.Separator) + segmentName(cf.base, cf.suffix)
}

// acquire returns cf's file, opening it if necessary. The caller must call release.
func (c *fileCache) acquire(cf *cachedFile, create bool) (File, error) {
	c.mu.Lock()
	if err := cf.syncErr; err != nil {
		c.mu.Unlock()
		return nil, err
	}
	if cf.f != nil {
		c.refLocked(cf)
		c.mu.Unlock()
		return cf.f, nil
	}
	covered := cf.covered
	c.mu.Unlock()
	f, err := c.fs.OpenFile(cf.path(), create)
	if isNotExist(err) && cf.suffix == logSuffix {
		return nil, &CorruptError{File: cf.path(), Pos: -1, Offset: cf.base, Reason: "the file is missing"}
	}
	if err != nil {
		return nil, err
	}
	covered = covered || c.group.covers(cf.path())

	c.mu.Lock()
	cf.covered = covered
	if cf.f != nil { // another goroutine opened the file first
		c.refLocked(cf)
		c.mu.Unlock()
		return cf.f, f.Close()
	}
	cf.f = f
	cf.refs = 1
	c.open++
	victims := c.evictExcessLocked()
	c.mu.Unlock()
	c.closeEvicted(victims)
	return f, nil
}

func (c *fileCache) refLocked(cf *cachedFile) {
	unlinkIdle(cf)
	cf.refs++
}

// adopt makes the already open file f the handle of cf, as if acquire had opened it. Until the
// caller calls release, the cache never reopens the file by name, so the file may still have a
// temporary name.
func (c *fileCache) adopt(cf *cachedFile, f File) {
	c.mu.Lock()
	cf.f = f
	cf.refs = 1
	c.open++
	c.mu.Unlock()
}

// release drops a reference. wrote marks the file as dirty.
func (c *fileCache) release(cf *cachedFile, wrote bool) {
	c.mu.Lock()
	cf.refs--
	cf.dirty = cf.dirty || wrote
	var victims []victim
	if cf.refs == 0 {
		if cf.dropped {
			victims = append(victims, c.detachLocked(cf))
		} else {
			cf.prev = &c.idle
			cf.nextIdle = c.idle.nextIdle
			cf.prev.nextIdle, cf.nextIdle.prev = cf, cf
			victims = c.evictExcessLocked()
		}
	}
	c.mu.Unlock()
	c.closeEvicted(victims)
}

// acquireChunk is like acquire, but also records that a Chunk refers to the file up to byte
// endPos, so that a truncation leaves those bytes intact.
func (c *fileCache) acquireChunk(cf *cachedFile, endPos int64) (File, error) {
	f, err := c.acquire(cf, false)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	cf.readers++
	cf.readEnd = max(cf.readEnd, endPos)
	c.mu.Unlock()
	return f, nil
}

func (c *fileCache) releaseChunk(cf *cachedFile) {
	c.mu.Lock()
	cf.readers--
	if cf.readers == 0 {
		cf.readEnd = 0
	}
	c.mu.Unlock()
	c.release(cf, false)
}

// hasReaderAbove reports whether a result of Log.Read still refers to bytes of the file beyond
// pos.
func (c *fileCache) hasReaderAbove(cf *cachedFile, pos int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cf.readers > 0 && cf.readEnd > pos
}

// drop closes a deleted or replaced file as soon as it has no references.
func (c *fileCache) drop(cf *cachedFile) {
	c.mu.Lock()
	cf.dropped = true
	var victims []victim
	if cf.f != nil && cf.refs == 0 {
		victims = append(victims, c.detachLocked(cf))
	}
	c.mu.Unlock()
	c.closeEvicted(victims)
}

// closeInBackground closes handles that were opened outside the cache and never written to.
func (c *fileCache) closeInBackground(files []File) {
	for _, f := range files {
		c.closing.Go(func() { _ = f.Close() })
	}
}

// syncAcquired makes a file durable that the caller has acquired.
func (c *fileCache) syncAcquired(cf *cachedFile, f File) error {
	c.mu.Lock()
	late := cf.syncfsNumber
	cf.dirty = false
	cf.syncfsNumber = 0
	c.mu.Unlock()
	if late > 0 {
		if now, err := c.group.waitForSyncfs(late); now || err != nil {
			return err
		}
	}
	return f.Sync()
}

func (c *fileCache) openFiles() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.open
}

type victim struct {
	cf    *cachedFile
	f     File
	sync  bool // fsync the file before closing it
	wrote bool // the file has unsynced writes
}

// detachLocked takes the handle from an unreferenced file. The caller passes it to closeEvicted.
func (c *fileCache) detachLocked(cf *cachedFile) victim {
	unlinkIdle(cf)
	v := victim{cf: cf, f: cf.f}
	cf.f = nil
	c.open--
	return v
}

func (c *fileCache) evictExcessLocked() (out []victim) {
	for c.open > c.max && c.idle.prev != &c.idle {
		cf := c.idle.prev
		v := c.detachLocked(cf)
		if cf.dirty {
			v.wrote = true
			v.sync = true
			cf.dirty = false
			if number, ok := c.group.canDeferSync(); ok && cf.covered {
				v.sync = false
				cf.syncfsNumber = number
			}
		}
		out = append(out, v)
	}
	return out
}

func (c *fileCache) closeEvicted(victims []victim) {
	for _, v := range victims {
		var err error
		if v.sync {
			err = v.f.Sync()
		}
		cerr := v.f.Close()
		if err == nil && v.wrote {
			err = cerr
		}
		if err != nil {
			c.mu.Lock()
			v.cf.syncErr = err
			c.mu.Unlock()
		}
	}
}

func unlinkIdle(cf *cachedFile) {
	if cf.prev == nil {
		return
	}
	cf.prev.nextIdle, cf.nextIdle.prev = cf.nextIdle, cf.prev
	cf.prev = nil
	cf.nextIdle = nil
}
