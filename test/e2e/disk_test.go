//go:build integration

package e2e

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSickDiskFailsAndKeepsSyncedData(t *testing.T) {
	t.Parallel()
	size := diskCluster(t).DiskBytes
	dir := filepath.Join(t.TempDir(), "disk")
	disk, err := MountDisk(dir, size)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, disk.Close()) })
	write := func(name string) error {
		f, err := os.OpenFile(filepath.Join(dir, name), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o600)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.Write(make([]byte, 1<<20))
		return err
	}
	require.NoError(t, disk.Fill())
	require.ErrorIs(t, write("full"), syscall.ENOSPC)
	require.NoError(t, disk.Heal())
	require.NoError(t, write("synced"))

	require.NoError(t, disk.Fail())
	require.ErrorIs(t, write("failed"), syscall.EIO)
	require.NoError(t, disk.Remount())
	require.FileExists(t, filepath.Join(dir, "synced"))
	require.NoError(t, write("repaired"))

	require.NoError(t, disk.Hang())
	require.NoError(t, disk.Close())
	require.NoFileExists(t, filepath.Join(dir, "synced"))
	require.ErrorContains(t, disk.Freeze(), "is not a mount point")
}
