//go:build unix

package process

import "syscall"

// openFilesLimit is RLIMIT_NOFILE, which the Go runtime has raised to the hard limit.
func openFilesLimit() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return filesUnlimited
	}
	return int(min(limit.Cur, filesUnlimited))
}
