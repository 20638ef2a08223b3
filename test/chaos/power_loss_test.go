//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka/proxy"
)

// The source loses records that were mirrored but not yet flushed to its disk, and reuses their
// offsets. The destination must stop fetching and keep its records until an operator forces a
// recovery. Its log must then equal the source's.
func TestSourcePowerLossNeedsForcedRecovery(t *testing.T) {
	t.Parallel()
	for name, more := range map[string]int{"fewer records than before": 5, "more records than before": 60} {
		t.Run(name, func(t *testing.T) {
			a := startCluster(t, "A", nil)
			b := startCluster(t, "B", nil)
			w := newFixtureFor(t, b, a)
			require.NoError(t, w.newTopic("t", 1))
			put := func(from, count int) {
				t.Helper()
				require.NoError(t, e2e.Produce(t.Context(), a.node.Bootstrap(), "t-0", e2e.Records{
					Count: count, From: from, PerFlush: 1,
				}, batchFitsSegment))
			}
			put(0, 20)
			w.poll(settleWithin, "mirror", w.createMirror)
			w.mirrorAll()
			w.recoverAndCheckInvariants()

			old := filepath.Join(t.TempDir(), "old")
			w.copyDir(a.node.DataDir(), old)
			put(1000, 30)
			w.recoverAndCheckInvariants()
			w.setNetworkFault(proxy.BlackHole)
			w.kill(a)
			require.NoError(t, os.RemoveAll(a.node.DataDir()))
			w.copyDir(old, a.node.DataDir())
			w.ensureRunning(a)
			put(2000, more)
			w.setNetworkFault(proxy.Open)
			w.poll(settleWithin, "held", func(ctx context.Context) error {
				ps, err := w.partitions(ctx)
				if p := ps["t-0"][0]; err == nil && (p.Hold != messages.HoldSourceDiverged || p.LogEnd != 50) {
					err = fmt.Errorf("%+v", p)
				}
				return err
			})
			res, err := b.adm.ForceRecoverMirrorTopics(t.Context(), mirror, []string{"t-0"})
			require.NoError(t, errors.Join(err, res.Err()))
			w.poll(settleWithin, "the source's bytes", func(ctx context.Context) error {
				return e2e.Compare(ctx, a.side, b.side, "t-0", true)
			})
			w.shutDown()
		})
	}
}

// copyDir copies a data directory. It retries because cp fails if a running node
// renames or deletes a file during the copy.
func (fix *fixture) copyDir(from, to string) {
	fix.t.Helper()
	fix.poll(settleWithin, "copy "+from, func(ctx context.Context) error {
		return errors.Join(os.RemoveAll(to), exec.CommandContext(ctx, "cp", "-a", from, to).Run())
	})
}
