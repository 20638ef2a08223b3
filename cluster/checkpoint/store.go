package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// FileName is the name of the checkpoint file in the data directory.
const FileName = "kagami-journal-checkpoint"

// ErrDamaged means that the checkpoint file is corrupt or has an unsupported version.
var ErrDamaged = errors.New("checkpoint file is damaged")

// compactBytes is the minimum size at which the checkpoint file is compacted while it is
// open. It corresponds to about 120,000 records.
const compactBytes = 16 << 20

// Store holds the journal state of all partitions in a data directory. It is an append-only
// file in which the last record per partition wins, and it is compacted when most records are
// obsolete. Concurrent durable puts share one fsync.
//
// After a failed fsync the kernel may have dropped dirty pages, so every write fails until Renew is
// called or the node restarts. All methods are safe for concurrent use.
type Store struct {
	fs   persistence.FS
	path string
	log  *zap.Logger

	mu        sync.Mutex
	file      persistence.File
	size      int64
	compactAt int64
	// Checkpoints read from the file at startup that Take has not returned yet.
	untaken  map[messages.PartitionKey]Record
	written  uint64 // number of completed writes
	synced   uint64 // number of writes that an fsync has made durable
	syncing  bool
	syncDone chan struct{} // closed when the running fsync completes
	failed   error
	// failedPuts lists the file ranges of writes whose fsync failed. Renew leaves them out when it
	// rewrites the file.
	failedPuts []byteRange
	// replaced is set if a rewrite failed at a point where the new file may already have been
	// renamed over the old one.
	replaced  bool
	closed    bool
	deletions []byte // deletion records that have not been written yet
	newLogs   bool   // the data directory must be synced before the next write
}

type byteRange struct{ from, to int64 }

// Open opens or creates the checkpoint file in a data directory. It skips torn or corrupt
// records with a warning. An affected partition uses its previous intact checkpoint, if there is one.
// Otherwise, a single node takes the start and end offsets from the partition's log, and in a cluster
// the replica normally opens as out of sync. An unsupported file version returns ErrDamaged.
func Open(fsys persistence.FS, dataDir string, log *zap.Logger) (*Store, error) {
	c := &Store{
		fs:       fsys,
		path:     filepath.Join(dataDir, FileName),
		log:      log.Named("checkpoints"),
		untaken:  map[messages.PartitionKey]Record{},
		syncDone: make(chan struct{}),
	}
	b, err := fsys.ReadFile(c.path)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && len(b) < headerSize:
		if err := c.rewriteLocked(nil); err != nil {
			return nil, err
		}
		return c, nil
	case err != nil:
		return nil, fmt.Errorf("read checkpoint file %s: %w", c.path, err)
	}
	live, records, damaged, err := replay(b)
	if err != nil {
		return nil, fmt.Errorf("read checkpoint file %s: %w", c.path, err)
	}
	if damaged > 0 {
		c.log.Warn("ignoring damaged records in the checkpoint file, which is rewritten without them",
			zap.String("file", c.path), zap.Int("damaged_records", damaged), zap.Int("records", records))
	}
	c.untaken = live
	if damaged > 0 || records > 2*len(live)+64 {
		err = c.rewriteLocked(live)
	} else {
		// Force the next Sync to fsync, because the previous process may have crashed with unsynced
		// writes.
		c.written++
		err = c.reopenLocked()
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Read returns the intact checkpoints in a data directory without changing it.
func Read(fsys persistence.FS, dataDir string) (map[messages.PartitionKey]Record, error) {
	b, err := fsys.ReadFile(filepath.Join(dataDir, FileName))
	if err != nil {
		return nil, err
	}
	live, _, _, err := replay(b)
	return live, err
}

// Take returns the checkpoint that a partition had when the file was opened, and releases it from
// memory. A second call for the same partition returns false.
func (c *Store) Take(key messages.PartitionKey) (Record, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cp, ok := c.untaken[key]
	delete(c.untaken, key)
	return cp, ok
}

// Peek returns the checkpoint that a partition had when the file was opened. Unlike Take, it does
// not release the checkpoint from memory.
func (c *Store) Peek(key messages.PartitionKey) (Record, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cp, ok := c.untaken[key]
	return cp, ok
}

// Forget deletes the checkpoints of unopened partitions for which keep returns false. It cleans up
// after topics that were deleted while the node was down.
func (c *Store) Forget(keep func(messages.PartitionKey) bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var b []byte
	for key := range c.untaken {
		if !keep(key) {
			b = appendRecord(b, kindDelete, Record{Key: key})
			delete(c.untaken, key)
		}
	}
	if len(b) == 0 {
		return nil
	}
	return c.writeLocked(b)
}

// Rewrite lets f modify the checkpoint of each unopened partition, and durably stores those for
// which f returns true.
func (c *Store) Rewrite(f func(*Record) bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var b []byte
	changed := make(map[messages.PartitionKey]Record)
	for key, cp := range c.untaken {
		if f(&cp) {
			b = appendRecord(b, kindPut, cp)
			changed[key] = cp
		}
	}
	if len(b) == 0 {
		return nil
	}
	if err := c.writeAndSyncLocked(b); err != nil {
		return err
	}
	for key, cp := range changed {
		// Update only entries that still exist. The lock was released during the fsync, so Take may
		// have removed some.
		if _, ok := c.untaken[key]; ok {
			c.untaken[key] = cp
		}
	}
	return nil
}

// Put appends checkpoints in order. If durable is set, it waits for an fsync. Otherwise they
// survive a process crash but not a power failure.
func (c *Store) Put(durable bool, cps ...Record) error {
	b := make([]byte, 0, len(cps)*recordSize)
	for _, cp := range cps {
		b = appendRecord(b, kindPut, cp)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if durable {
		return c.writeAndSyncLocked(b)
	}
	return c.writeLocked(b)
}

// PutPositions durably stores this node's positions in the given journal shards. It first syncs the
// partitions' checkpoints. With a single fsync, a power failure could keep a position but lose those
// checkpoints, and the node would resume the journal after operations that its replicas no longer have.
func (c *Store) PutPositions(positions map[int32]journal.ShardRecord) error {
	if len(positions) == 0 {
		return nil
	}
	if err := c.Sync(); err != nil {
		return err
	}
	var cps []Record
	for id, at := range positions {
		cps = append(cps, positionRecord(id, at))
	}
	return c.Put(true, cps...)
}

// TakePosition is like Take for this node's position in a journal shard. It is zero if none was stored.
func (c *Store) TakePosition(shard int32) journal.ShardRecord {
	cp, _ := c.Take(journal.ShardKey(shard))
	return cp.Position()
}

// Sync makes all earlier puts durable.
func (c *Store) Sync() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkUsableLocked(); err != nil {
		return err
	}
	return c.syncLocked(c.written)
}

// Delete removes a partition's checkpoint. It does not fsync, so a caller that may use the key
// again must call Sync.
//
// A failed deletion is repeated with the next write. Otherwise the stale checkpoint would remain
// while this node's journal position advances. If the partition were later reassigned to this node,
// its replica would trust the checkpoint and miss the operations in between.
func (c *Store) Delete(key messages.PartitionKey) error {
	c.Take(key)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deletions = appendRecord(c.deletions, kindDelete, Record{Key: key})
	return c.writeLocked(nil)
}

// writeAndSyncLocked appends b and waits for an fsync.
func (c *Store) writeAndSyncLocked(b []byte) error {
	if err := c.writeLocked(b); err != nil {
		return err
	}
	at := byteRange{c.size - int64(len(b)), c.size}
	err := c.syncLocked(c.written)
	if err != nil && c.failed != nil {
		// The caller is told that the write failed, so these records must not take effect later.
		// Remember them, so that Renew leaves them out when it rewrites the file.
		c.failedPuts = append(c.failedPuts, at)
	}
	return err
}

// NoteNewLog makes the next write sync the data directory first. The directory of a log that has just been
// created is then durable before the log has a checkpoint, so a checkpoint without a directory proves a
// loss. One sync serves all logs that are created together.
func (c *Store) NoteNewLog() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.newLogs = true
}

func (c *Store) writeLocked(b []byte) error {
	if err := c.checkUsableLocked(); err != nil {
		return err
	}
	if c.newLogs {
		if err := c.fs.SyncDir(filepath.Dir(c.path)); err != nil {
			return c.failLocked("sync the directory of", err)
		}
		c.newLogs = false
	}
	if c.size >= c.compactAt && !c.syncing {
		err := c.compactLocked()
		switch {
		case errors.Is(err, errNotReplaced): // the old file is still usable
			c.compactAt = c.size + compactBytes
			c.log.Warn("compacting the checkpoint file failed; will retry", zap.String("file", c.path), zap.Error(err))
		case err != nil:
			return c.failLocked("compact", err)
		}
	}
	b = slices.Concat(c.deletions, b)
	if _, err := c.file.WriteAt(b, c.size); err != nil {
		// This is usually a full disk. Remove the partial write so that it cannot reappear after a
		// later record. The file then stays usable.
		if truncation := c.file.Truncate(c.size); truncation != nil {
			return c.failLocked("write", errors.Join(err, truncation))
		}
		return fmt.Errorf("write checkpoint file %s: %w: %w", c.path, messages.ErrStorage, err)
	}
	c.size += int64(len(b))
	c.written++
	c.deletions = nil
	return nil
}

// syncLocked waits until write number upTo is durable. The first waiter runs the fsync for all
// earlier writes and releases the lock meanwhile.
func (c *Store) syncLocked(upTo uint64) error {
	for c.synced < upTo {
		if c.failed != nil {
			return c.failed
		}
		if c.syncing {
			done := c.syncDone
			c.mu.Unlock()
			<-done
			c.mu.Lock()
			continue
		}
		if c.closed {
			return fmt.Errorf("sync checkpoint file %s: %w", c.path, cluster.ErrClosed)
		}
		c.syncing = true
		target := c.written
		file := c.file
		c.mu.Unlock()
		err := file.Sync()
		c.mu.Lock()
		c.syncing = false
		close(c.syncDone)
		c.syncDone = make(chan struct{})
		if err != nil {
			return c.failLocked("sync", err)
		}
		c.synced = max(c.synced, target)
	}
	return nil
}

func (c *Store) checkUsableLocked() error {
	if c.failed != nil {
		return c.failed
	}
	if c.closed {
		return fmt.Errorf("write checkpoint file %s: %w", c.path, cluster.ErrClosed)
	}
	return nil
}

func (c *Store) failLocked(verb string, err error) error {
	if c.failed == nil {
		c.failed = fmt.Errorf("%s checkpoint file %s: %w: %w", verb, c.path, messages.ErrStorage, err)
	}
	return c.failed
}

// compactLocked rewrites the file with only the latest checkpoint of each partition, and without the
// puts that failed. It reads them back from the file, so that they need not be kept in memory. A damaged
// file is left as it is, so that the next start notices the damage.
func (c *Store) compactLocked() error {
	b, err := c.fs.ReadFile(c.path)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotReplaced, err)
	}
	short := !c.replaced && int64(len(b)) < c.size
	if !c.replaced && !short {
		b = withoutRanges(b[:c.size], c.failedPuts)
	}
	live, _, damaged, err := replay(b)
	if short || damaged > 0 || err != nil {
		return fmt.Errorf("%w; restart the node to repair it: %w", ErrDamaged, errNotReplaced)
	}
	old := c.file
	if err := c.rewriteLocked(live); err != nil {
		c.replaced = c.replaced || !errors.Is(err, errNotReplaced)
		return err
	}
	c.synced = c.written
	_ = old.Close() // nothing depends on the old file any more
	return nil
}

// errNotReplaced means that a rewrite failed before it touched the existing file.
var errNotReplaced = errors.New("the existing file is unchanged")

// rewriteLocked atomically replaces the file with one that contains only the checkpoints in live.
func (c *Store) rewriteLocked(live map[messages.PartitionKey]Record) error {
	b := header()
	// Write the partition checkpoints first and the node's journal positions last. Loading ignores
	// the positions that follow a corrupt record. A node that loses a partition's checkpoint thus
	// also loses its positions, and cannot skip operations that the partition needs again.
	var positions []Record
	for _, cp := range live {
		if journal.IsShardKey(cp.Key) {
			positions = append(positions, cp)
		} else {
			b = appendRecord(b, kindPut, cp)
		}
	}
	// For the same reason, a shard precedes its parent, whose position may be past the split.
	slices.SortFunc(positions, func(a, b Record) int { return int(b.Key.Partition - a.Key.Partition) })
	for _, cp := range positions {
		b = appendRecord(b, kindPut, cp)
	}
	tmp := c.path + ".tmp"
	if err := persistence.WriteFile(c.fs, tmp, b); err != nil {
		return fmt.Errorf("write checkpoint file %s: %w: %w", tmp, errNotReplaced, err)
	}
	if err := c.fs.Rename(tmp, c.path); err != nil {
		return fmt.Errorf("rename checkpoint file %s: %w", tmp, err)
	}
	if err := c.fs.SyncDir(filepath.Dir(c.path)); err != nil {
		return fmt.Errorf("sync directory of %s: %w", c.path, err)
	}
	return c.reopenLocked()
}

func (c *Store) reopenLocked() error {
	f, err := c.fs.OpenFile(c.path, false)
	if err != nil {
		return fmt.Errorf("open checkpoint file %s: %w", c.path, err)
	}
	size, err := f.Size()
	if err != nil {
		return errors.Join(fmt.Errorf("open checkpoint file %s: %w", c.path, err), f.Close())
	}
	c.file = f
	c.size = size
	c.compactAt = max(compactBytes, 4*c.size)
	return nil
}

// Close syncs and closes the file. It is idempotent.
func (c *Store) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}
	err := c.syncLocked(c.written)
	c.closed = true
	return errors.Join(err, c.file.Close())
}

// Renew makes the file writable again after a disk failure. It rewrites the file with all
// successful puts and without the failed ones. If the kernel has dropped unsynced pages, Renew
// fails and only a restart helps. It does nothing on a healthy file.
func (c *Store) Renew() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed == nil || c.closed || c.syncing {
		return nil
	}
	if err := c.compactLocked(); err != nil {
		return fmt.Errorf("renew checkpoint file %s: %w: %w", c.path, messages.ErrStorage, err)
	}
	c.log.Warn("checkpoint file recovered from a disk failure", zap.NamedError("failure", c.failed))
	c.failed = nil
	c.failedPuts = nil
	c.replaced = false
	return nil
}

// withoutRanges removes the given ranges from b in place.
func withoutRanges(b []byte, out []byteRange) []byte {
	out = slices.SortedFunc(slices.Values(out), func(a, b byteRange) int { return cmp.Compare(b.from, a.from) })
	for _, s := range out {
		b = slices.Delete(b, int(s.from), int(s.to))
	}
	return b
}
