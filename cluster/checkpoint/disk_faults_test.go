package checkpoint

import (
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/faultfs"
)

const faultDir = "/data"

func newFaultFS(t *testing.T) *faultfs.FS {
	t.Helper()
	fsys := faultfs.New()
	require.NoError(t, fsys.MkdirAll(faultDir))
	require.NoError(t, fsys.SyncDir("/"))
	return fsys
}

// A checkpoint write on a full disk fails without leaving partial records, and later writes
// succeed.
func TestCheckpointPutOnFullDiskLeavesNoPartialRecord(t *testing.T) {
	for left := int64(0); left < 3*recordSize; left += 9 {
		fsys := newFaultFS(t)
		c, err := Open(fsys, faultDir, zap.NewNop())
		require.NoError(t, err)
		require.NoError(t, c.Put(true, checkpointAt(1)))
		fsys.SpaceLeft = left
		// The write must fail even if some of the three records fit on the disk.
		require.ErrorIs(t, c.Put(true, checkpointAt(2), checkpointAt(3), checkpointAt(4)), messages.ErrStorage)
		fsys.SpaceLeft = -1
		require.NoError(t, c.Put(true, checkpointAt(5)), "left %d", left)
		require.NoError(t, c.Close())
		c, err = Open(fsys, faultDir, zap.NewNop())
		require.NoError(t, err)
		require.Len(t, c.untaken, 2, "left %d", left)
		for _, n := range []int{1, 5} {
			cp, ok := c.Take(checkpointAt(n).Key)
			require.True(t, ok)
			require.Equal(t, checkpointAt(n).State, cp.State)
		}
		require.NoError(t, c.Close())
	}
}

func TestCheckpointDeletionOnFullDiskIsRepeated(t *testing.T) {
	fsys := newFaultFS(t)
	c, err := Open(fsys, faultDir, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, c.Put(true, checkpointAt(1)))
	fsys.SpaceLeft = 0
	require.ErrorIs(t, c.Delete(checkpointAt(1).Key), messages.ErrStorage)
	fsys.SpaceLeft = -1
	require.NoError(t, c.Put(true, checkpointAt(2)))
	stored, err := Read(fsys, faultDir)
	require.NoError(t, err)
	require.NotContains(t, stored, checkpointAt(1).Key)
}

// After any failed disk operation, Renew restores exactly the checkpoints whose Put succeeded, and
// makes them durable.
func TestCheckpointRecoveryKeepsOnlySuccessfulPuts(t *testing.T) {
	renewed := 0
	run := func(at int) (effects int) {
		fsys := newFaultFS(t)
		rng := rand.New(rand.NewPCG(3, 4))
		c, err := Open(fsys, faultDir, zap.NewNop())
		require.NoError(t, err)
		opened := fsys.Effects()
		fsys.Fault = func(op faultfs.Op) error {
			if n := op.Number - opened; n == at || (n == at+1 && at%2 == 0) {
				return syscall.EIO
			}
			return nil
		}
		reported := map[messages.PartitionKey]int64{}
		for i := range int64(40) {
			cp := checkpointAt(rng.IntN(5))
			cp.State.LogEnd = i
			if i%16 == 15 {
				c.compactAt = 0
			}
			if err := c.Put(rng.IntN(2) == 0, cp); err == nil {
				reported[cp.Key] = i
			}
			if c.failed == nil {
				continue
			}
			renewed++
			require.ErrorIs(t, c.Put(false, cp), messages.ErrStorage)
			if c.Renew() != nil {
				require.NoError(t, c.Renew(), "at %d: the disk has recovered", at)
			}
		}
		fsys.Fault = nil
		require.NoError(t, c.Renew())
		require.NoError(t, c.Put(true), "at %d", at)
		effects = fsys.Effects() - opened
		c, err = Open(fsys.Restart(faultfs.LoseUnsynced, nil), faultDir, zap.NewNop())
		require.NoError(t, err)
		got := map[messages.PartitionKey]int64{}
		for key, cp := range c.untaken {
			got[key] = cp.State.LogEnd
		}
		require.Equal(t, reported, got, "at %d", at)
		return effects
	}
	total := run(1 << 30)
	for at := 1; at <= total; at++ {
		run(at)
	}
	require.Greater(t, renewed, 20)
}

// Sync must also make durable the checkpoints that a crashed process wrote without an fsync. A
// replica relies on that when it calls Sync and then deletes records below its checkpoint.
func TestCheckpointSyncCoversPutsOfACrashedProcess(t *testing.T) {
	fsys := newFaultFS(t)
	c, err := Open(fsys, faultDir, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, c.Put(false, checkpointAt(1)))
	fsys = fsys.Restart(faultfs.LoseNothing, nil)
	c, err = Open(fsys, faultDir, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, c.Sync())
	stored, err := Read(fsys.Restart(faultfs.LoseUnsynced, nil), faultDir)
	require.NoError(t, err)
	require.Contains(t, stored, checkpointAt(1).Key)
}
