package faultfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"kagami/persistence"
)

// ErrCrashed is returned by every call after the simulated crash.
var ErrCrashed = errors.New("the process has crashed")

// Op describes a call that changes the file system.
type Op struct {
	Number int // position among all mutating calls, starting at 1
	Kind   string
	Name   string
}

// String formats the operation for failure messages.
func (o Op) String() string { return fmt.Sprintf("%d %s %s", o.Number, o.Kind, o.Name) }

// FS is an in-memory file system. Set its exported fields only while no call is running.
type FS struct {
	// CrashAt is the Op.Number of the first mutating call that fails with ErrCrashed. Zero means
	// that the file system never crashes.
	CrashAt int
	// Fault, if set, runs before each call that changes the file system. If it returns an error,
	// the call fails with that error. Fault must not call the FS.
	Fault func(Op) error
	// OnSync, if set, is called before each file sync. It may block and may call the FS.
	OnSync func(name string)
	// SpaceLeft is the free disk space in bytes. A negative value means unlimited space.
	SpaceLeft int64

	mu      sync.Mutex
	root    *node
	effects int
	crashed bool
	locks   map[string]bool
}

// node is a file or a directory.
type node struct {
	dir bool
	// These fields are used by files.
	data    []byte
	durable []byte
	writes  []change // changes since the last sync
	// These fields are used by directories.
	names       map[string]*node
	durableName map[string]*node
	changes     []nameChange // changes since the last SyncDir
}

type change struct {
	pos  int64 // write position, or the new file size if data is nil
	data []byte
}

type nameChange struct {
	name string
	to   *node // nil if the entry was removed
}

// New returns an empty file system without a space limit.
func New() *FS {
	return &FS{root: newDir(), SpaceLeft: -1, locks: make(map[string]bool)}
}

func newDir() *node {
	return &node{dir: true, names: make(map[string]*node), durableName: make(map[string]*node)}
}

// Effects returns how many calls that change the file system have been made.
func (f *FS) Effects() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.effects
}

// Crashed reports whether a simulated crash has happened, through either CrashAt or Crash.
func (f *FS) Crashed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.crashed
}

// Crash makes every later call fail.
func (f *FS) Crash() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.crashed = true
}

// countAndInjectFault counts a mutating call and returns the error to inject, if any.
func (f *FS) countAndInjectFault(kind, name string) error {
	if f.crashed {
		return ErrCrashed
	}
	f.effects++
	op := Op{f.effects, kind, name}
	if f.effects == f.CrashAt {
		f.crashed = true
		return ErrCrashed
	}
	if f.Fault != nil {
		return f.Fault(op)
	}
	return nil
}

func splitPath(name string) []string {
	return strings.FieldsFunc(filepath.Clean(name), func(r rune) bool { return r == filepath.Separator })
}

func (f *FS) find(name string) (*node, error) {
	if f.crashed {
		return nil, ErrCrashed
	}
	n := f.root
	for _, part := range splitPath(name) {
		next := n.names[part]
		if next == nil {
			return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
		}
		n = next
	}
	return n, nil
}

func (f *FS) parent(name string) (*node, string, error) {
	n, err := f.find(filepath.Dir(name))
	return n, filepath.Base(name), err
}

func (n *node) setEntry(name string, to *node) {
	if to == nil {
		delete(n.names, name)
	} else {
		n.names[name] = to
	}
	n.changes = append(n.changes, nameChange{name, to})
}

// OpenFile opens a file, creating it if create is set.
func (f *FS) OpenFile(name string, create bool) (persistence.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(name)
	if errors.Is(err, fs.ErrNotExist) && create {
		dir, base, derr := f.parent(name)
		if derr != nil {
			return nil, derr
		}
		if err := f.countAndInjectFault("create", name); err != nil {
			return nil, err
		}
		n = &node{}
		err = nil
		dir.setEntry(base, n)
	}
	if err != nil {
		return nil, err
	}
	return &file{fs: f, n: n, name: name}, nil
}

// ReadFile returns a copy of a file's bytes.
func (f *FS) ReadFile(name string) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(name)
	if err != nil {
		return nil, err
	}
	return append([]byte(nil), n.data...), nil
}

// Stat describes a file or directory. Modification times are not tracked.
func (f *FS) Stat(name string) (persistence.FileInfo, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(name)
	if err != nil {
		return persistence.FileInfo{}, err
	}
	return persistence.FileInfo{Name: filepath.Base(name), Size: int64(len(n.data)), Dir: n.dir}, nil
}

// ReadDir lists a directory.
func (f *FS) ReadDir(dir string) ([]persistence.FileInfo, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(dir)
	if err != nil {
		return nil, err
	}
	var out []persistence.FileInfo
	for name, c := range n.names {
		out = append(out, persistence.FileInfo{Name: name, Size: int64(len(c.data)), Dir: c.dir})
	}
	return out, nil
}

// MkdirAll creates a directory and its parents.
func (f *FS) MkdirAll(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.root
	for _, part := range splitPath(dir) {
		next := n.names[part]
		if next == nil {
			if err := f.countAndInjectFault("mkdir", dir); err != nil {
				return err
			}
			next = newDir()
			n.setEntry(part, next)
		}
		n = next
	}
	return nil
}

// Rename moves a file or directory, replacing an existing file.
func (f *FS) Rename(from, to string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(from)
	if err != nil {
		return err
	}
	src, base, err := f.parent(from)
	if err != nil {
		return err
	}
	dst, target, err := f.parent(to)
	if err != nil {
		return err
	}
	if old := dst.names[target]; old != nil && old.dir && len(old.names) > 0 {
		return &fs.PathError{Op: "rename", Path: to, Err: syscall.ENOTEMPTY}
	}
	if err := f.countAndInjectFault("rename", from+" "+filepath.Base(to)); err != nil {
		return err
	}
	dst.setEntry(target, n)
	src.setEntry(base, nil)
	return nil
}

// Link creates a hard link. It fails if the new name exists.
func (f *FS) Link(from, to string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(from)
	if err != nil {
		return err
	}
	dir, base, err := f.parent(to)
	if err != nil {
		return err
	}
	if dir.names[base] != nil {
		return &fs.PathError{Op: "link", Path: to, Err: fs.ErrExist}
	}
	if err := f.countAndInjectFault("link", to); err != nil {
		return err
	}
	dir.setEntry(base, n)
	return nil
}

// SameFile reports whether two names share a file.
func (f *FS) SameFile(a, b string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	x, _ := f.find(a)
	y, _ := f.find(b)
	return x != nil && x == y
}

// Remove removes a file.
func (f *FS) Remove(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, err := f.find(name); err != nil {
		return err
	}
	dir, base, err := f.parent(name)
	if err != nil {
		return err
	}
	if err := f.countAndInjectFault("remove", name); err != nil {
		return err
	}
	dir.setEntry(base, nil)
	return nil
}

// RemoveAll removes a directory and its content. It is atomic: no fault can be injected partway
// through.
func (f *FS) RemoveAll(dir string) error {
	err := f.Remove(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// SyncDir makes the entries of a directory durable.
func (f *FS) SyncDir(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(dir)
	if err != nil {
		return err
	}
	if err := f.countAndInjectFault("syncdir", dir); err != nil {
		return err
	}
	n.syncNames(len(n.changes))
	return nil
}

func (n *node) syncNames(count int) {
	for _, c := range n.changes[:count] {
		n.applyName(c)
	}
	n.changes = n.changes[count:]
}

func (n *node) applyName(c nameChange) {
	if c.to == nil {
		delete(n.durableName, c.name)
	} else {
		n.durableName[c.name] = c.to
	}
}

// Lock takes an exclusive lock, or returns persistence.ErrLocked.
func (f *FS) Lock(name string) (io.Closer, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.crashed {
		return nil, ErrCrashed
	}
	if f.locks[name] {
		return nil, persistence.ErrLocked
	}
	f.locks[name] = true
	return &lock{f, name}, nil
}

type lock struct {
	fs   *FS
	name string
}

func (l *lock) Close() error {
	l.fs.mu.Lock()
	defer l.fs.mu.Unlock()
	delete(l.fs.locks, l.name)
	return nil
}

type file struct {
	fs   *FS
	n    *node
	name string
}

func (f *file) OS() *os.File { return nil }
func (f *file) Close() error { return nil }

func (f *file) Size() (int64, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if f.fs.crashed {
		return 0, ErrCrashed
	}
	return int64(len(f.n.data)), nil
}

func (f *file) ReadAt(b []byte, pos int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if f.fs.crashed {
		return 0, ErrCrashed
	}
	if pos >= int64(len(f.n.data)) {
		return 0, io.EOF
	}
	n := copy(b, f.n.data[pos:])
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt makes a partial write and returns ENOSPC if SpaceLeft is too small.
func (f *file) WriteAt(b []byte, pos int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.fs.countAndInjectFault("write", f.name); err != nil {
		return 0, err
	}
	var short error
	if grow := pos + int64(len(b)) - int64(len(f.n.data)); f.fs.SpaceLeft >= 0 && grow > 0 {
		if grow > f.fs.SpaceLeft {
			b = b[:max(int64(len(b))-(grow-f.fs.SpaceLeft), 0)]
			grow = f.fs.SpaceLeft
			short = syscall.ENOSPC
		}
		f.fs.SpaceLeft -= grow
	}
	c := change{pos, append([]byte{}, b...)}
	f.n.writes = append(f.n.writes, c)
	f.n.data = c.apply(f.n.data)
	return len(b), short
}

func (c change) apply(data []byte) []byte {
	if c.data == nil {
		if c.pos <= int64(len(data)) {
			return data[:c.pos:c.pos]
		}
		return append(slices.Clip(data), make([]byte, c.pos-int64(len(data)))...)
	}
	end := int(c.pos) + len(c.data)
	if end > len(data) {
		data = append(data, make([]byte, end-len(data))...)
	}
	copy(data[c.pos:], c.data)
	return data
}

func (f *file) Truncate(size int64) error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.fs.countAndInjectFault("truncate", f.name); err != nil {
		return err
	}
	c := change{pos: size}
	f.n.writes = append(f.n.writes, c)
	f.n.data = c.apply(f.n.data)
	return nil
}

// Sync makes the file durable. After an injected sync error, the unsynced writes stay visible but
// never become durable, as on Linux.
func (f *file) Sync() error {
	if f.fs.OnSync != nil {
		f.fs.OnSync(f.name)
	}
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.fs.countAndInjectFault("sync", f.name); err != nil {
		if !errors.Is(err, ErrCrashed) {
			f.n.writes = nil
		}
		return err
	}
	// Apply the pending writes to the durable content. Copying f.n.data instead would be wrong,
	// because it may include writes that an earlier failed sync dropped.
	f.n.durable = append([]byte(nil), f.n.durable...)
	for _, w := range f.n.writes {
		f.n.durable = w.apply(f.n.durable)
	}
	f.n.writes = nil
	return nil
}
