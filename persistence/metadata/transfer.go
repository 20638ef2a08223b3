package metadata

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"kagami/messages"
	"kagami/persistence"
)

// EncodeSnapshot returns the file name and content of a snapshot of img, for transfer to another node.
func EncodeSnapshot(img *Image, nowMillis int64) (name string, content []byte, err error) {
	var b bytes.Buffer
	if err := encodeSnapshot(&b, img, img.ControllerEpoch(), nowMillis); err != nil {
		return "", nil, fmt.Errorf("encode snapshot: %w", err)
	}
	return snapshotName(img.Offset()+1, img.ControllerEpoch()), b.Bytes(), nil
}

// newestSnapshot returns the newest valid snapshot in dir. The error wraps persistence.ErrNotFound
// if there is none.
func newestSnapshot(fsys persistence.FS, dir string) (name string, content []byte, err error) {
	names, err := listSnapshots(fsys, dir)
	if err != nil {
		return "", nil, err
	}
	for _, name := range names {
		path := filepath.Join(dir, name)
		content, err := fsys.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the snapshot was deleted after the directory was listed
		}
		if err != nil {
			return "", nil, fmt.Errorf("read snapshot %s: %w", name, err)
		}
		offset, _, _ := parseSnapshotName(name)
		if _, err := replaySnapshot(path, content, offset); err == nil {
			return name, content, nil
		}
	}
	return "", nil, fmt.Errorf("newest snapshot in %s: %w", dir, persistence.ErrNotFound)
}

// PutSnapshot validates a snapshot from another node, stores it durably in dir and returns its end
// offset. The error wraps persistence.ErrCorrupt if the snapshot is invalid.
func PutSnapshot(fsys persistence.FS, dir, name string, content []byte) (end int64, err error) {
	end, _, ok := parseSnapshotName(name)
	if !ok || filepath.Base(name) != name {
		return 0, fmt.Errorf("%w: %q is not a snapshot name", persistence.ErrCorrupt, name)
	}
	path := filepath.Join(dir, name)
	if _, err := replaySnapshot(path, content, end); err != nil {
		return 0, fmt.Errorf("check snapshot %s: %w", name, err)
	}
	return end, putFile(fsys, path, content)
}

func putFile(fsys persistence.FS, path string, content []byte) error {
	tmp := path + partSuffix
	f, err := fsys.OpenFile(tmp, true)
	if err != nil {
		return fmt.Errorf("create %s: %w", tmp, err)
	}
	_, err = f.WriteAt(content, 0)
	if err = errors.Join(err, f.Truncate(int64(len(content))), f.Sync(), f.Close()); err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", tmp, err), fsys.Remove(tmp))
	}
	if err := errors.Join(fsys.Rename(tmp, path), fsys.SyncDir(filepath.Dir(path))); err != nil {
		return fmt.Errorf("put %s: %w", path, err)
	}
	return nil
}

// SnapshotsReach reports whether the newest valid snapshot in dir ends at or after logStart, so
// that it can replace the records deleted from the log. It is always true if logStart is 0.
func SnapshotsReach(fsys persistence.FS, dir string, logStart int64) (bool, error) {
	if logStart == 0 {
		return true, nil
	}
	name, _, err := newestSnapshot(fsys, dir)
	switch {
	case errors.Is(err, persistence.ErrNotFound):
		return false, nil
	case err != nil:
		return false, err
	}
	offset, _, _ := parseSnapshotName(name)
	return offset >= logStart && offset != messages.NoOffset, nil
}

// WriteSnapshot durably stores a snapshot of img in dir, for tools that write a log without a [Store].
func WriteSnapshot(fsys persistence.FS, dir string, img *Image, nowMillis int64) error {
	epoch := img.ControllerEpoch()
	return writeSnapshotFile(fsys, filepath.Join(dir, snapshotName(img.Offset()+1, epoch)), img, epoch, nowMillis)
}

// EncodeChange returns c as one batch. The caller assigns its base offset and leader epoch.
func EncodeChange(c Change, nowMillis int64) ([]byte, error) { return appendBatch(nil, c, nowMillis) }
