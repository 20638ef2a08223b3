package process

import "syscall"

// DiskSpace returns the total and usable bytes of the file system that holds dir, or -1 if
// unknown.
func DiskSpace(dir string) (total, usable int64) {
	var s syscall.Statfs_t
	if err := syscall.Statfs(dir, &s); err != nil {
		return -1, -1
	}
	return int64(s.Blocks) * s.Bsize, int64(s.Bavail) * s.Bsize
}
