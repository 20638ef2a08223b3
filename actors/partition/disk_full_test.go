package partition

import (
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/messages"
	"kagami/persistence"
	"kagami/test/testkit"
)

// fillingFS runs out of space as soon as a segment of t-0 is truncated.
type fillingFS struct {
	persistence.OSFS
	armed, full atomic.Bool
}

func (f *fillingFS) OpenFile(name string, create bool) (persistence.File, error) {
	mine := strings.Contains(name, string(filepath.Separator)+"t-0"+string(filepath.Separator))
	if mine && create && f.full.Load() {
		return nil, syscall.ENOSPC
	}
	file, err := f.OSFS.OpenFile(name, create)
	if err == nil && mine && strings.HasSuffix(name, ".log") {
		file = fillingFile{file, f}
	}
	return file, err
}

type fillingFile struct {
	persistence.File
	fs *fillingFS
}

func (f fillingFile) Truncate(size int64) error {
	if f.fs.armed.Load() {
		f.fs.full.Store(true)
	}
	return f.File.Truncate(size)
}

// If the disk fills up during LOG_TRUNCATION, the partition becomes FAILED but stays readable.
// Once space is available it recovers without a restart, and the truncation is counted once.
func TestPartitionRecoversFromFullDiskDuringTruncation(t *testing.T) {
	for _, by := range []string{"retry", "recover"} {
		t.Run(by, func(t *testing.T) {
			fsys := &fillingFS{}
			n := newNodeOn(t, fsys, t.TempDir(), freshImage(t, messages.DesiredActive))
			a := n.awaitFetching()
			for off := range int64(3) {
				a.Sink.State()
				_, err := a.Sink.AppendMirror(t.Context(), off, sourceBatch(off, 3, false))
				require.NoError(t, err)
			}
			n.setDesired(messages.DesiredStopped)
			n.awaitState(messages.StateStopped)
			testkit.Eventually(t, func() bool { return produce(n) == nil }, "writable")
			end := n.replica().Log().End()

			if by == "retry" {
				n.attempts.Store(0)
			}
			fsys.armed.Store(true)
			n.source.set(func(s *fakeSource) { s.lastMirrorEpoch = 3 })
			n.setDesired(messages.DesiredActive)
			testkit.Eventually(t, func() bool { return n.status().State == messages.StateFailed }, "FAILED")
			require.Contains(t, n.status().Error, "no space left on device")
			require.ErrorIs(t, produce(n), messages.ErrReadOnlyTopic)
			if by == "recover" {
				testkit.Eventually(t, func() bool { return n.status().RetryAttempt >= 3 }, "retries exhausted")
			}
			c, err := n.replica().Log().Read(0, 1<<20, 3, true)
			require.NoError(t, err)
			require.EqualValues(t, 3, c.NextOffset)
			c.Release()

			fsys.armed.Store(false)
			fsys.full.Store(false)
			if by == "recover" {
				testkit.Eventually(t, func() bool {
					_, err := n.partitions.Recover(t.Context(), fsm.Recover{}, "m", "t")
					return err == nil && n.status().State != messages.StateFailed
				}, "recovered")
			}
			n.awaitFetching()
			require.EqualValues(t, 3, n.replica().Log().End())
			testkit.Eventually(t, func() bool { return n.status().TruncatedRecords == end-3 }, "counted")
			require.NoError(t, n.replica().Flush(t.Context()))
			a = n.awaitFetching()
			a.Sink.State()
			_, err = a.Sink.AppendMirror(t.Context(), 3, sourceBatch(3, 3, false))
			require.NoError(t, err)
			require.EqualValues(t, end-3, n.status().TruncatedRecords, "once")
		})
	}
}
