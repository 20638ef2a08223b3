package persistence_test

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
	"kagami/test/sample"
)

// runRenew applies random log operations while failureCount consecutive file system operations
// fail, starting with number firstFailure. It repairs the log with Renew, continues, and checks
// that all flushed batches survive a power loss. It returns the number of file system operations
// and whether any log operation failed.
func runRenew(t *testing.T, seed uint64, firstFailure, failureCount int) (effects int, failed bool) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 11))
	fsys := faultfs.New()
	h := &history{t: t, rng: rng, script: logtest.NewScript(rng), stop: syscall.EIO}
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	h.log = l
	opened := fsys.Effects()
	fsys.Fault = func(op faultfs.Op) error {
		if op.Number >= opened+firstFailure && op.Number < opened+firstFailure+failureCount {
			return syscall.EIO
		}
		return nil
	}
	for range 20 {
		if h.step(randomOperation(rng)) {
			continue
		}
		failed = true
		for try := 0; ; try++ {
			if err := l.Renew(); err == nil {
				break
			}
			require.Less(t, try, failureCount, "Renew must succeed once the disk works again")
		}
		fsys.Fault = nil
		if h.redo != nil {
			require.NoError(t, h.redo(), h.what)
			h.before = h.now
		}
		h.check(l, faultfs.LoseNothing)
		if h.lost {
			return fsys.Effects() - opened, failed
		}
		h.before = h.now
		require.True(t, h.step(5), "the renewed log must accept writes")
	}
	fsys.Fault = nil
	require.NoError(t, l.Renew(), "Renew must also clear a failure that no call reported")
	require.NoError(t, l.Flush())
	h.durable, h.written, h.before = h.now.end(), h.now.end(), h.now
	h.what = "a flush"
	effects = fsys.Effects() - opened
	_, l, err = openCrashTestLog(t, fsys.Restart(faultfs.LoseUnsynced, nil))
	require.NoError(t, err)
	h.check(l, faultfs.LoseUnsynced)
	return effects, failed
}

// TestRenewKeepsBatchesAfterAnyDiskError fails each file system operation in turn. Renew must keep
// all acknowledged batches and make them durable, even though the simulated disk, like Linux, never
// persists the writes that preceded a failed sync.
func TestRenewKeepsBatchesAfterAnyDiskError(t *testing.T) {
	failures := 0
	for seed := range *crashSeeds {
		total, _ := runRenew(t, seed, 1<<30, 0)
		for at := 1; at <= total; at += sample.Stride() {
			for _, many := range []int{1, 4} {
				ok := t.Run(fmt.Sprintf("seed=%d/at=%d/many=%d", seed, at, many), func(t *testing.T) {
					if _, failed := runRenew(t, seed, at, many); failed {
						failures++
					}
				})
				if !ok {
					return
				}
			}
		}
	}
	require.Greater(t, failures, 50/sample.Stride())
}

func TestRenewTruncatesCorruptUnsyncedBatch(t *testing.T) {
	fsys := faultfs.New()
	h := &history{t: t, rng: rand.New(rand.NewPCG(1, 1)), stop: syscall.EIO}
	h.script = logtest.NewScript(h.rng)
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	h.log = l
	require.True(t, h.step(5))
	require.NoError(t, l.Flush())
	durable := l.End()
	require.True(t, h.step(5))
	fsys.Fault = func(op faultfs.Op) error {
		if op.Kind == "sync" {
			return syscall.EIO
		}
		return nil
	}
	require.ErrorIs(t, l.Flush(), persistence.ErrStorage)
	require.ErrorIs(t, l.Renew(), persistence.ErrStorage)
	fsys.Fault = nil
	size := l.SizeBytes()
	require.NoError(t, fsys.Flip("/data/t-0/00000000000000000000.log", size-1, 1))
	require.NoError(t, l.Renew())
	require.GreaterOrEqual(t, l.End(), durable)
	require.Less(t, l.SizeBytes(), size)
	require.Equal(t, l.End(), l.RecoveryPoint())
}

// End returns the end offset of a cleanly closed log before the log is loaded, so its first use must not truncate it.
func TestRenewLoadsAReplicatedLogThatFailedOnItsFirstUse(t *testing.T) {
	fsys, _, batches, _ := fuzzLog(t, true)
	const lastSegment = 64
	require.NoError(t, fsys.Flip("/data/t-0/00000000000000000064.log", 7, 1))
	require.NoError(t, fsys.Shorten("/data/t-0/00000000000000000080.snapshot", 10))
	m, l := openReplicatedLog(t, fsys)
	defer m.Close()
	_, err := l.Read(0, 1, l.End(), true)
	require.ErrorIs(t, err, persistence.ErrCorrupt)
	require.EqualValues(t, 80, l.End())

	require.ErrorIs(t, m.Repair(crashTP, func(int64) ([]byte, error) {
		return nil, syscall.ENOTCONN
	}), syscall.ENOTCONN)
	require.ErrorIs(t, m.Repair(crashTP, func(int64) ([]byte, error) { return batches[0], nil }),
		persistence.ErrDifferentBatches)
	require.NoError(t, l.Renew())
	require.EqualValues(t, lastSegment, l.End())
	checkReadableBatches(t, l, batches, lastSegment)
	requirePreserved(t, fsys, []string{"/data/t-0/00000000000000000064.log"})
}
