//go:build !linux

package process

// DiskSpace returns -1 (unknown) on platforms other than Linux.
func DiskSpace(string) (total, usable int64) { return -1, -1 }
