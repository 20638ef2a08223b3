package persistence

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// countedFS counts fsync calls.
type countedFS struct {
	OSFS
	syncs int
}

type countedFile struct {
	File
	fs *countedFS
}

func (c *countedFS) OpenFile(name string, create bool) (File, error) {
	f, err := c.OSFS.OpenFile(name, create)
	return countedFile{f, c}, err
}

func (f countedFile) Sync() error {
	f.fs.syncs++
	return f.File.Sync()
}

// Evicting a file with unsynced writes from the cache skips the fsync if a later syncfs can make
// the file durable instead. A later sync of that file reports the result of the syncfs.
func TestEvictedDirtyFileBecomesDurable(t *testing.T) {
	bad := errors.New("input/output error")
	for _, c := range []struct {
		name    string
		none    bool  // syncfs is unavailable
		foreign bool  // the files are on another file system
		all     error // result of syncfs
		evicted int   // expected fsync calls during eviction
	}{
		{name: "covered by syncfs"},
		{name: "syncfs error is reported", all: bad},
		{name: "another file system", foreign: true, evicted: 2},
		{name: "no syncfs", none: true, evicted: 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			fsys := &countedFS{}
			var cache *fileCache
			group := &groupSync{syncfs: func(*os.File) error { return c.all }}
			group.sameFS = func(string) bool {
				require.True(t, cache.mu.TryLock(), "the cache is locked while it waits for the disk")
				cache.mu.Unlock()
				return !c.foreign
			}
			if c.none {
				group = nil
			}
			cache = newFileCache(fsys, 1, group)
			dir := t.TempDir()
			var files []*cachedFile
			for base := range int64(3) {
				cf := &cachedFile{dir: dir, base: base, suffix: logSuffix}
				f, err := cache.acquire(cf, true)
				require.NoError(t, err)
				_, err = f.WriteAt([]byte("x"), 0)
				require.NoError(t, err)
				cache.release(cf, true)
				files = append(files, cf)
			}
			require.Equal(t, 1, cache.openFiles())
			require.Equal(t, c.evicted, fsys.syncs)
			for _, cf := range files[:2] { // the cache holds one file, so the first two were evicted
				require.ErrorIs(t, (&logFiles{cache: cache}).syncCached(cf), c.all)
			}
			require.Equal(t, c.evicted == 0, group != nil && group.lastStarted > 0)
			if c.all != nil { // after a failed syncfs, eviction falls back to fsync
				before := fsys.syncs
				f, err := cache.acquire(files[0], false)
				require.NoError(t, err)
				_, err = f.WriteAt([]byte("y"), 0)
				require.NoError(t, err)
				cache.release(files[0], true)
				_, err = cache.acquire(files[1], false)
				require.NoError(t, err)
				require.Greater(t, fsys.syncs, before)
				require.NoError(t, (&logFiles{cache: cache}).syncCached(files[0]))
			}
		})
	}
}

func TestFilesThatWaitForASyncStayWithinTheLimit(t *testing.T) {
	const limit = 40
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		disk := make(chan struct{})
		group := &groupSync{
			syncfs: func(*os.File) error { <-disk; return nil }, sameFS: func(string) bool { return true },
		}
		cache := newFileCache(OSFS{}, limit, group)
		for base := range int64(3 * limit) {
			cf := &cachedFile{dir: dir, base: base, suffix: logSuffix, syncfsNumber: 1}
			go func() { assert.NoError(t, (&logFiles{cache: cache}).syncCached(cf)) }()
		}
		synctest.Wait()
		assert.LessOrEqual(t, cache.openFiles(), limit)
		close(disk)
		synctest.Wait()
	})
}
