package persistence

import (
	"os"
	"sync"

	"kagami/internal/invariant"
)

// groupFS is an OSFS that combines concurrent syncs into one syncfs call (group commit).
//
// Every fsync costs a file system journal commit, and flushing a log takes three to six of them.
// That dominates the time when thousands of logs flush at once, as in a failover or shutdown. Up to
// directSyncsMax syncs therefore use fsync, and any further ones wait for a shared syncfs.
//
// A syncfs error does not identify the file, so the waiters then fall back to fsync. After one
// failure syncfs is never used again, because the next call would not report the lost write.
type groupFS struct {
	OSFS
	g *groupSync
}

// directSyncsMax limits the number of concurrent fsync calls. Further callers wait for one shared
// syncfs call instead. A busy node with few partitions stays below the limit.
const directSyncsMax = 16

type groupSync struct {
	// root is the data directory. It is opened once at startup, because syncfs reports only write
	// errors that occurred after its file descriptor was opened.
	root   *os.File
	syncfs func(*os.File) error
	sameFS func(name string) bool // reports whether a file is on the same file system as root

	mu            sync.Mutex
	directSyncs   int           // fsync calls in flight
	lastStarted   uint64        // number of syncfs calls started so far
	lastSucceeded uint64        // sequence number of the last syncfs call that succeeded
	running       chan struct{} // closed when the syncfs call in flight returns; nil if there is none
	failure       error         // error of the syncfs that failed; only fsync is used from then on
}

// newGroupFS returns nil if syncfs does not report errors on this system or dir cannot be opened.
func newGroupFS(dir string) *groupFS {
	if invariant.FaultPoints || !canSyncAll() {
		// A build with fault injection intercepts individual fsync calls, which syncfs would bypass.
		return nil
	}
	root, err := os.Open(dir)
	if err != nil {
		return nil
	}
	same, err := sameFileSystem(root)
	if err != nil {
		_ = root.Close()
		return nil
	}
	return &groupFS{g: &groupSync{root: root, syncfs: syncAll, sameFS: same}}
}

// close closes the handle of the data directory. g may be nil.
func (g *groupSync) close() {
	if g != nil {
		_ = g.root.Close()
	}
}

func (fs *groupFS) OpenFile(name string, create bool) (File, error) {
	f, err := fs.OSFS.OpenFile(name, create)
	if err != nil {
		return nil, err
	}
	return groupFile{f, name, fs.g}, nil
}

func (fs *groupFS) SyncDir(dir string) error {
	return fs.g.sync(dir, func() error { return fs.OSFS.SyncDir(dir) })
}

type groupFile struct {
	File
	name string
	g    *groupSync
}

func (f groupFile) Sync() error { return f.g.sync(f.name, f.File.Sync) }

// sync makes a file durable, either by calling fsync or by waiting for a shared syncfs.
func (g *groupSync) sync(name string, fsync func() error) error {
	g.mu.Lock()
	// Call fsync directly if syncfs has failed before, or if few fsync calls and no syncfs call are
	// in flight. Otherwise wait for the next syncfs call.
	if g.failure != nil || (g.directSyncs < directSyncsMax && g.running == nil) {
		g.directSyncs++
		g.mu.Unlock()
		err := fsync()
		g.mu.Lock()
		g.directSyncs--
		g.mu.Unlock()
		return err
	}
	g.mu.Unlock()
	if !g.sameFS(name) {
		return fsync()
	}
	g.mu.Lock()
	synced := g.waitLocked()
	g.mu.Unlock()
	if !synced {
		return fsync()
	}
	return nil
}

// covers reports whether syncfs reaches a file. It may wait for the disk. g may be nil.
func (g *groupSync) covers(name string) bool { return g != nil && g.sameFS(name) }

// canDeferSync reports whether a covered file with unsynced writes may be closed without fsync. If so, the
// caller can make the file durable later by passing the returned number to waitForSyncfs. g may be
// nil.
func (g *groupSync) canDeferSync() (number uint64, ok bool) {
	if g == nil {
		return 0, false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lastStarted + 1, g.failure == nil
}

// waitForSyncfs waits until the syncfs call with the given number, or a later one, has succeeded.
// coversLatestWrites is true if that syncfs started after waitForSyncfs was called, and so has also
// synced all writes made up to now. An error may stem from any file on the file system.
func (g *groupSync) waitForSyncfs(number uint64) (coversLatestWrites bool, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.lastSucceeded >= number:
		return false, nil
	case g.waitLocked():
		return true, nil
	default:
		return false, g.failure
	}
}

// waitLocked waits for a syncfs that starts after waitLocked was called, and reports whether that
// syncfs succeeded. The first waiter calls syncfs on behalf of all others.
func (g *groupSync) waitLocked() bool {
	for number := g.lastStarted + 1; g.lastSucceeded < number; {
		switch running := g.running; {
		case g.failure != nil:
			return false
		case running != nil:
			g.mu.Unlock()
			<-running
			g.mu.Lock()
		default:
			g.running = make(chan struct{})
			g.lastStarted++
			g.mu.Unlock()
			err := g.syncfs(g.root)
			g.mu.Lock()
			g.failure = err
			if err == nil {
				g.lastSucceeded = g.lastStarted
			}
			close(g.running)
			g.running = nil
		}
	}
	return true
}
