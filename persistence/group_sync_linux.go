package persistence

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// canSyncAll reports whether syncfs returns write errors, which it does since Linux 5.8.
func canSyncAll() bool {
	var name unix.Utsname
	if unix.Uname(&name) != nil {
		return false
	}
	var major, minor int
	if n, _ := fmt.Sscanf(unix.ByteSliceToString(name.Release[:]), "%d.%d", &major, &minor); n != 2 {
		return false
	}
	return major > 5 || (major == 5 && minor >= 8)
}

// syncAll makes everything on the file system of f durable.
func syncAll(f *os.File) error {
	for {
		err := unix.Syncfs(int(f.Fd()))
		if !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("syncfs", err)
		}
	}
}

// sameFileSystem returns a function that reports whether a file is on root's file system. A log
// directory may be a mount point or a symbolic link to another disk.
func sameFileSystem(root *os.File) (func(name string) bool, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(root.Fd()), &st); err != nil {
		return nil, err
	}
	return func(name string) bool {
		var other unix.Stat_t
		return unix.Stat(name, &other) == nil && other.Dev == st.Dev
	}, nil
}
