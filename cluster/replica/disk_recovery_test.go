package replica

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/test/testkit"
)

// A single-node replica keeps all acknowledged records when its disk fails and recovers.
func TestSingleNodeReplicaRecoversFromFailedFsync(t *testing.T) {
	fsys := newFaultFS(t)
	ctx := t.Context()
	g, err := openFaultFixture(ctx, fsys)
	require.NoError(t, err)
	require.NoError(t, g.r.Claim(ctx, 1))
	put := func(value string) error {
		_, err := g.r.produce(ctx, batch.Single(1, nil, []byte(value)),
			persistence.ClientAppend{LeaderEpoch: messages.NoEpoch})
		return err
	}
	require.NoError(t, put("a"))
	require.NoError(t, put("b"))
	fsys.Fault = func(op faultfs.Op) error {
		if strings.HasPrefix(op.Kind, "sync") {
			return syscall.EIO
		}
		return nil
	}
	require.ErrorIs(t, g.r.Flush(ctx), persistence.ErrStorage)
	require.ErrorIs(t, put("refused"), persistence.ErrStorage)
	require.Error(t, g.r.recoverLog(), "the disk is still failing")
	require.ErrorIs(t, put("refused"), persistence.ErrStorage)
	fsys.Fault = nil
	require.NoError(t, g.r.recoverLog())
	require.NoError(t, put("c"))
	require.NoError(t, g.r.Flush(ctx))
	want := g.r.State()
	require.EqualValues(t, 3, want.End)
	g, err = openFaultFixture(ctx, fsys.Restart(faultfs.LoseUnsynced, nil))
	require.NoError(t, err)
	require.EqualValues(t, 3, g.r.State().End)
	g.close()
}

// failingFS is the real file system with injectable fsync failures.
type failingFS struct {
	persistence.OSFS
	unsynced *atomic.Pointer[string] // fsync fails for paths that contain this string
}

func (f failingFS) OpenFile(name string, create bool) (persistence.File, error) {
	file, err := f.OSFS.OpenFile(name, create)
	return failingFile{file, name, f.unsynced}, err
}

type failingFile struct {
	persistence.File
	name     string
	unsynced *atomic.Pointer[string]
}

func (f failingFile) Sync() error {
	if part := f.unsynced.Load(); part != nil && strings.Contains(f.name, *part) {
		return syscall.EIO
	}
	return f.File.Sync()
}

// A replica whose fsync failed gets back in sync without a restart, even if it is the only replica.
// In the cases with damage=true, the unsynced end of its log is also corrupted and must be restored
// from the journal or a peer.
func TestReplicatedLogRecoversFromFailedFsync(t *testing.T) {
	t.Parallel()
	for _, damage := range []bool{false, true} {
		for _, name := range []string{"t", "only"} {
			t.Run(fmt.Sprintf("%s/damage=%t", name, damage), func(t *testing.T) {
				s := &testCluster{t: t, unsynced: new(atomic.Pointer[string])}
				s.startNodes(1, 2)
				n := s.nodes[1]
				s.createTopic("t", 7, 1, 2)
				s.createTopic("only", 8, 1)
				n.awaitLeader(name)
				n.append(name, "durable")
				n.advanceAndCheckpoint()
				// A large append bypasses the journal, so a replay cannot restore its batches.
				n.append(name, largeValue("s"))
				n.append(name, "in doubt")
				part := "/" + name + "-0/"
				s.unsynced.Store(&part)
				n.advanceAndCheckpoint()
				require.False(t, n.get(name).order.ready())
				want := n.logBytes(name)
				if damage {
					file := n.dir + part + "00000000000000000000.log"
					b, err := os.ReadFile(file)
					require.NoError(t, err)
					b[len(b)-1] ^= 1
					f, err := os.OpenFile(file, os.O_WRONLY, 0)
					require.NoError(t, err)
					_, err = f.WriteAt(b[len(b)-1:], int64(len(b)-1))
					require.NoError(t, errors.Join(err, f.Close()))
				}
				n.advanceAndCheckpoint()
				require.False(t, n.get(name).order.ready(), "the disk is still failing")
				s.unsynced.Store(nil)
				testkit.Eventually(t, n.get(name).order.ready)
				require.Equal(t, want, n.logBytes(name))
				n.awaitLeader(name)
				n.append(name, "more")
				n.advanceAndCheckpoint()
				if name == "t" {
					s.awaitEqual(1, "t")
				}
				n.kill()
				n.start()
				n.awaitLeader(name)
				require.EqualValues(t, 4, n.get(name).State().End)
			})
		}
	}
}
