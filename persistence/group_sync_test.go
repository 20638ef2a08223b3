package persistence

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// groupSyncFixture is a groupSync whose fsync and syncfs calls block until the test releases them.
type groupSyncFixture struct {
	g             *groupSync
	fsyncs        atomic.Int64 // fsync calls started
	releaseFsync  chan struct{}
	releaseSyncfs chan error
	foreign       atomic.Bool
	all           sync.WaitGroup
	done          atomic.Int64
}

func newGroupSyncFixture() *groupSyncFixture {
	b := &groupSyncFixture{releaseFsync: make(chan struct{}), releaseSyncfs: make(chan error)}
	b.g = &groupSync{
		syncfs: func(*os.File) error { return <-b.releaseSyncfs }, sameFS: func(string) bool {
			return !b.foreign.Load()
		},
	}
	return b
}

// sync starts n syncs and waits until all of them are blocked.
func (f *groupSyncFixture) sync(n int) {
	for range n {
		f.all.Go(func() {
			_ = f.g.sync("f", func() error { f.fsyncs.Add(1); <-f.releaseFsync; return nil })
			f.done.Add(1)
		})
	}
	synctest.Wait()
}

// Once directSyncsMax fsync calls are in flight, further syncs share one syncfs. That syncfs must
// start after they were requested.
func TestConcurrentSyncsShareOneSyncfs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newGroupSyncFixture()
		b.sync(directSyncsMax)
		require.EqualValues(t, directSyncsMax, b.fsyncs.Load(), "the first syncs use fsync")
		b.sync(1)
		b.sync(100)
		require.EqualValues(t, directSyncsMax, b.fsyncs.Load())
		b.releaseSyncfs <- nil
		synctest.Wait()
		require.EqualValues(t, 1, b.done.Load(), "a syncfs must not cover syncs requested after it started")
		b.releaseSyncfs <- nil
		synctest.Wait()
		require.EqualValues(t, 101, b.done.Load())
		require.EqualValues(t, 2, b.g.lastStarted)
		close(b.releaseFsync)
		b.all.Wait()
		b.sync(3)
		require.EqualValues(t, directSyncsMax+3, b.fsyncs.Load(), "fsync is used again when the load drops")
	})
}

func TestFailedSyncfsFallsBackToFsync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newGroupSyncFixture()
		b.sync(directSyncsMax)
		b.sync(1)
		b.sync(5)
		b.releaseSyncfs <- errors.New("input/output error")
		synctest.Wait()
		require.EqualValues(t, directSyncsMax+6, b.fsyncs.Load(), "every waiter falls back to fsync")
		b.sync(50)
		require.EqualValues(t, directSyncsMax+56, b.fsyncs.Load(), "syncfs is not used again")
		close(b.releaseFsync)
		b.all.Wait()
	})
}

func TestOtherFileSystemUsesFsync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newGroupSyncFixture()
		b.foreign.Store(true)
		b.sync(directSyncsMax + 10)
		require.EqualValues(t, directSyncsMax+10, b.fsyncs.Load())
		close(b.releaseFsync)
		b.all.Wait()
	})
}

// TestConcurrentSyncsSucceedOnRealDisk exercises the real syncfs with more than directSyncsMax
// concurrent syncs.
func TestConcurrentSyncsSucceedOnRealDisk(t *testing.T) {
	dir := t.TempDir()
	fs := newGroupFS(dir)
	if fs == nil {
		t.Skip("syncfs does not report errors on this system")
	}
	defer fs.g.close()
	require.True(t, fs.g.sameFS(dir))
	require.False(t, fs.g.sameFS("/proc"), "another file system")
	var all sync.WaitGroup
	for i := range 200 {
		all.Go(func() {
			name := filepath.Join(dir, string(rune('a'+i%26)))
			f, err := fs.OpenFile(name, true)
			if err == nil {
				_, err = f.WriteAt([]byte("x"), int64(i))
				err = errors.Join(err, f.Sync(), fs.SyncDir(dir), f.Close())
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	require.NoError(t, fs.g.failure)
}
