package persistence

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"kagami/internal/invariant"
)

// FS abstracts the file system so that tests can inject faults (see package faultfs). Errors for
// missing files wrap [fs.ErrNotExist]. All methods are safe for concurrent use.
//
// Durability follows POSIX. Written bytes are durable after File.Sync. Creations, renames and
// removals are durable after SyncDir of the parent directory.
type FS interface {
	// OpenFile opens a file for reading and writing, and creates it if create is set.
	OpenFile(name string, create bool) (File, error)
	ReadFile(name string) ([]byte, error)
	Stat(name string) (FileInfo, error)
	// ReadDir lists a directory in no particular order.
	ReadDir(dir string) ([]FileInfo, error)
	MkdirAll(dir string) error
	Rename(from, to string) error
	// Link creates a hard link.
	Link(from, to string) error
	SameFile(a, b string) bool
	Remove(name string) error
	RemoveAll(dir string) error
	SyncDir(dir string) error
	// Lock takes an exclusive lock that is released when the process exits. It returns ErrLocked
	// if the lock is already held.
	Lock(name string) (io.Closer, error)
}

// File is an open file.
type File interface {
	io.ReaderAt
	io.WriterAt
	Size() (int64, error)
	Truncate(size int64) error
	// Sync makes content and size durable.
	Sync() error
	Close() error
	// OS returns the underlying file for use with sendfile, or nil if there is none.
	OS() *os.File
}

// FileInfo is a directory entry. ReadDir may leave Size and ModMillis zero.
type FileInfo struct {
	Name      string // last element of the path
	Size      int64
	ModMillis int64 // modification time in Unix milliseconds; 0 if unknown
	Dir       bool
}

// OSFS implements [FS] with the operating system's file system.
type OSFS struct{}

type osFile struct{ *os.File }

func (f osFile) OS() *os.File { return f.File }
func (f osFile) Size() (int64, error) {
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

func (f osFile) WriteAt(b []byte, at int64) (int, error) {
	if invariant.FaultPoints {
		return writeInHalves(f.File, b, at)
	}
	return f.File.WriteAt(b, at)
}

func (f osFile) Truncate(size int64) error {
	triggerFileFaultPoint("truncate", f.Name(), "before")
	err := f.File.Truncate(size)
	triggerFileFaultPoint("truncate", f.Name(), "after")
	return err
}

func (f osFile) Sync() error {
	triggerFileFaultPoint("sync", f.Name(), "before")
	return f.File.Sync()
}

// OpenFile calls os.OpenFile for reading and writing.
func (OSFS) OpenFile(name string, create bool) (File, error) {
	// O_NONBLOCK has no effect on a regular file, but saves package os four calls that set and clear it.
	flag := os.O_RDWR | syscall.O_NONBLOCK
	if create {
		flag |= os.O_CREATE
	}
	f, err := os.OpenFile(name, flag, 0o600)
	if err != nil {
		return nil, err
	}
	if create {
		triggerFileFaultPoint("open", name, "after")
	}
	return osFile{f}, nil
}

// ReadFile calls os.ReadFile.
func (OSFS) ReadFile(name string) ([]byte, error) { return os.ReadFile(name) }

// Stat calls os.Stat.
func (OSFS) Stat(name string) (FileInfo, error) {
	st, err := os.Stat(name)
	if err != nil {
		return FileInfo{}, err
	}
	return FileInfo{Name: st.Name(), Size: st.Size(), ModMillis: st.ModTime().UnixMilli(), Dir: st.IsDir()}, nil
}

// ReadDir fills in only Name and Dir, which avoids a stat call per entry.
func (OSFS) ReadDir(dir string) ([]FileInfo, error) {
	list, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	out := make([]FileInfo, len(list))
	for i, e := range list {
		out[i] = FileInfo{Name: e.Name(), Dir: e.IsDir()}
	}
	return out, nil
}

// MkdirAll calls os.MkdirAll.
func (OSFS) MkdirAll(dir string) error {
	err := os.MkdirAll(dir, 0o700)
	triggerFileFaultPoint("mkdir", dir, "after")
	return err
}

// Rename calls os.Rename.
func (OSFS) Rename(from, to string) error {
	triggerFileFaultPoint("rename", to, "before")
	err := os.Rename(from, to)
	triggerFileFaultPoint("rename", to, "after")
	return err
}

// Link calls os.Link.
func (OSFS) Link(from, to string) error { return os.Link(from, to) }

// SameFile calls os.SameFile for two names.
func (OSFS) SameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

// Remove calls os.Remove.
func (OSFS) Remove(name string) error {
	triggerFileFaultPoint("remove", name, "before")
	err := os.Remove(name)
	triggerFileFaultPoint("remove", name, "after")
	return err
}

// RemoveAll calls os.RemoveAll.
func (OSFS) RemoveAll(dir string) error { return os.RemoveAll(dir) }

// SyncDir makes the entries of dir durable.
func (OSFS) SyncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	err = f.Sync()
	return errors.Join(err, f.Close())
}

// Lock creates the file if necessary and locks it with flock.
func (OSFS) Lock(name string) (io.Closer, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = ErrLocked
		}
		return nil, errors.Join(err, f.Close())
	}
	return fileLock{f}, nil
}

type fileLock struct{ file *os.File }

// Close unlocks the file explicitly. A child process shares the lock from its fork until its exec, and would keep it.
func (l fileLock) Close() error {
	return errors.Join(unix.Flock(int(l.file.Fd()), unix.LOCK_UN), l.file.Close())
}

// ReplaceFile atomically and durably replaces the content of a file. An error wraps ErrStorage.
func ReplaceFile(fsys FS, name string, data []byte) error {
	return writeFileAtomic(fsys, name, data, true)
}

// writeFileAtomic replaces a file through a rename, so readers see either the old or the new
// content. That guarantee holds across a power loss only if sync is set.
func writeFileAtomic(fsys FS, name string, data []byte, sync bool) error {
	tmp := name + ".tmp"
	if err := writeFile(fsys, tmp, sync, withBytes(data)); err != nil {
		return storageError("write", name, &retriableWriteError{err}) // only the temporary file was affected
	}
	if err := fsys.Rename(tmp, name); err != nil || !sync {
		return storageError("write", name, err)
	}
	return syncDir(fsys, filepath.Dir(name))
}

// WriteFile creates or empties a file, writes data to it and syncs it. It does not sync the directory.
func WriteFile(fsys FS, name string, data []byte) error {
	return writeFile(fsys, name, true, withBytes(data))
}

// writeFile creates or empties a file, and has fill write its content.
func writeFile(fsys FS, name string, sync bool, fill func(io.Writer) error) error {
	f, err := fsys.OpenFile(name, true)
	if err != nil {
		return err
	}
	if err = f.Truncate(0); err == nil {
		err = fill(io.NewOffsetWriter(f, 0))
	}
	if err == nil && sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// withBytes returns a function for writeFile that writes b.
func withBytes(b []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	}
}

func syncFile(fsys FS, name string) error {
	f, err := fsys.OpenFile(name, true)
	if err == nil {
		err = errors.Join(f.Sync(), f.Close())
	}
	return storageError("sync", name, err)
}

func syncDir(fsys FS, dir string) error { return storageError("sync", dir, fsys.SyncDir(dir)) }

// listNames returns the names of a directory's entries, sorted. Files that are named after an offset are
// thus in offset order.
func listNames(fsys FS, dir string) (names []string, err error) {
	entries, err := fsys.ReadDir(dir)
	for _, e := range entries {
		names = append(names, e.Name)
	}
	slices.Sort(names)
	return names, storageError("list", dir, err)
}

func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func exists(fsys FS, name string) bool {
	_, err := fsys.Stat(name)
	return err == nil
}

// createFile writes a new file without syncing it.
func createFile(fsys FS, name string, data []byte) error {
	f, err := fsys.OpenFile(name, true)
	if err != nil {
		return storageError("create", name, err)
	}
	if len(data) > 0 {
		_, err = f.WriteAt(data, 0)
	}
	return storageError("write", name, errors.Join(err, f.Close()))
}
