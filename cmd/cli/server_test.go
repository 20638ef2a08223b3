package cli

import (
	"context"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/persistence"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestDataDirectoryInUseIsRejected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, err := nodetest.TryStart(t, dir)
		require.ErrorIs(t, err, persistence.ErrLocked)
		require.ErrorContains(t, err, dir)
		var out, errs testkit.Output
		args := []string{"server"}
		for _, o := range nodetest.Settings(dir) {
			args = append(args, "--set", o)
		}
		require.Equal(t, exitFailed, run(t.Context(), args, &out, &errs))
		require.Contains(t, errs.String(), "in use by another process")
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 1, nil) // the first node still works
	})
}

func TestStopDuringStartupIsNotAFailure(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		args := []string{"server"}
		for _, o := range nodetest.Settings(t.TempDir()) {
			args = append(args, "--set", o)
		}
		ctx, stop := context.WithCancel(t.Context())
		stop()
		var out testkit.Output
		require.Equal(t, exitOK, run(ctx, args, &out, &out), out.String())
		require.Contains(t, out.String(), "stopped before it finished starting")
	})
}

func TestAcknowledgedRecordsSurviveKill(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	want := int64(0)
	for iteration := range 3 {
		c := startChild(t, dir)
		_, cl, adm := nodetest.Connect(t, c.kafka)
		if iteration == 0 {
			nodetest.CreateTopic(t, cl, "t", 1, 0, nil)
		}
		require.Equal(t, want, nodetest.EndOffset(t, adm, "t"))
		nodetest.Produce(t, cl, "t", 20)
		want += 20
		require.NoError(t, c.cmd.Process.Kill())
		c.exited <- <-c.exited
		cl.Close()
	}
	c := startChild(t, dir)
	require.NoError(t, c.cmd.Process.Signal(syscall.SIGTERM))
	err := <-c.exited
	c.exited <- err
	require.NoError(t, err, "SIGTERM must lead to exit code 0")
}

// After a crash, a writable partition gets a new leader epoch before the first write, so that a
// mirror that copied records lost in the crash can detect the divergence. A clean shutdown keeps
// the epoch.
func TestCrashBumpsLeaderEpochs(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	epoch := func(c *child) (out int32) {
		t.Helper()
		_, cl, adm := nodetest.Connect(t, c.kafka)
		defer cl.Close()
		testkit.Await(t, "metadata", func() error {
			list, err := adm.ListTopics(t.Context(), "t")
			if err != nil || list["t"].Err != nil {
				return fmt.Errorf("%w, %w", err, list["t"].Err)
			}
			out = list["t"].Partitions[0].LeaderEpoch
			return nil
		})
		nodetest.Produce(t, cl, "t", 3)
		o, err := kadm.NewClient(cl).ListEndOffsets(t.Context(), "t")
		require.NoError(t, err)
		end, _ := o.Lookup("t", 0)
		require.Equal(t, out, end.LeaderEpoch, "the epoch of the last batch")
		return out
	}
	c := startChild(t, dir)
	_, cl, _ := nodetest.Connect(t, c.kafka)
	nodetest.CreateTopic(t, cl, "t", 1, 3, nil)
	cl.Close()
	want := epoch(c)
	for iteration, crash := range []bool{true, false, true, true, false} {
		sig := syscall.SIGTERM
		if crash {
			sig = syscall.SIGKILL
			want = want + 1
		}
		require.NoError(t, c.cmd.Process.Signal(sig))
		c.exited <- <-c.exited
		c = startChild(t, dir)
		require.Equal(t, want, epoch(c), "iteration %d", iteration)
	}
}
