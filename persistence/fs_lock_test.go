package persistence

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestLockIsReleasedAlthoughAChildHasItsDescriptor(t *testing.T) {
	name := filepath.Join(t.TempDir(), lockFile)
	lock, err := OSFS{}.Lock(name)
	require.NoError(t, err)
	inherited, err := unix.Dup(int(lock.(fileLock).file.Fd()))
	require.NoError(t, err)
	require.NoError(t, lock.Close())

	lock, err = OSFS{}.Lock(name)
	require.NoError(t, err)
	require.NoError(t, lock.Close())
	require.NoError(t, unix.Close(inherited))
}
