package nodetest

import (
	"io/fs"
	"path/filepath"
	"sync/atomic"
)

// defaultDiskBytes is the size of a Disk that has not been resized.
const defaultDiskBytes = 1 << 40

// Disk is the disk space that a node sees, in place of that of the test machine. The node's writes
// still succeed when it is full, so it tests how the node avoids a full disk. The zero value is a
// large disk that stays empty. It is safe for concurrent use.
type Disk struct {
	size atomic.Int64 // 0 unless resized
	full atomic.Bool
}

// Fill makes the node see no free space, as if another program had used it up.
func (d *Disk) Fill() { d.full.Store(true) }

// Free reverses Fill.
func (d *Disk) Free() { d.full.Store(false) }

// Resize gives the disk a size in bytes, against which the files in the data directory count.
func (d *Disk) Resize(bytes int64) { d.size.Store(bytes) }

// Space implements node.Config.DiskSpace.
func (d *Disk) Space(dir string) (total, usable int64) {
	total = defaultDiskBytes
	usable = defaultDiskBytes
	if size := d.size.Load(); size > 0 {
		total = size
		usable = max(0, size-fileBytes(dir))
	}
	if d.full.Load() {
		usable = 0
	}
	return total, usable
}

// fileBytes returns the size of the files below dir. It skips files that are deleted meanwhile.
func fileBytes(dir string) (bytes int64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			if info, err := entry.Info(); err == nil {
				bytes += info.Size()
			}
		}
		return nil
	})
	return bytes
}
