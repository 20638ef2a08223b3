//go:build !linux

package node

// diskBytes returns -1 (unknown) on platforms other than Linux.
func diskBytes(string) (total, usable int64) { return -1, -1 }
