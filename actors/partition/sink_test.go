package partition

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// newMirroringSink returns a sink for an empty replica of tp0 that is in mirroring mode.
func newMirroringSink(t *testing.T) (*replicaSink, *replica.Replica) {
	t.Helper()
	ctx := t.Context()
	dir := t.TempDir()
	logs, err := persistence.Open(ctx, dir, persistence.Options{ClusterID: "c", NodeID: 1, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = logs.Close() })
	points, err := checkpoint.Open(persistence.OSFS{}, dir, zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(func() { _ = points.Close() })
	// Any replica will do, and the metadata replica is the easiest to open.
	r, err := replica.OpenMetadataReplica(ctx, 1, logs, points, zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })
	require.NoError(t, r.Claim(ctx, 3))
	_, err = r.SetMode(ctx, messages.ModeMirroring)
	require.NoError(t, err)

	shared := &Manager{config: Config{Clock: clock.Wall{}}}
	shared.image.Store(freshImage(t, messages.DesiredActive))
	s := worker{
		manager: shared, replica: r, tp: tp0, lag: fetch.NewLag(), transactions: &transactionWatch{},
		rewinds: &rewindWatch{},
	}.newSink(nil)
	s.State()
	return s, r
}

// If the source's log start offset lies inside a batch, the fetcher restarts the local log at that
// batch and then appends the batch. The append must succeed after the fetcher's own restart, but
// must fail if another caller has truncated the log in between.
func TestSinkAcceptsAppendOnlyAfterItsOwnLogRestart(t *testing.T) {
	rows := []struct {
		name     string
		truncate bool // another caller truncates between the restart and the append
		fails    bool
	}{
		{name: "alone"},
		{name: "concurrent truncation", truncate: true, fails: true},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			ctx := t.Context()
			s, replica := newMirroringSink(t)
			_, err := s.RestartAt(ctx, 4, messages.Removal{
				Reason: messages.RemovalSourceGap, Detail: "log start 5 lies within a batch",
			})
			require.NoError(t, err)
			if row.truncate {
				_, _, err = replica.RestartAt(ctx, 4, messages.Removal{Reason: messages.RemovalSourceGap})
				require.NoError(t, err)
			}
			got, err := s.AppendMirror(ctx, 4, sourceBatch(4, 3, false))
			if row.fails {
				require.ErrorIs(t, err, messages.ErrNotLeader)
				return
			}
			require.NoError(t, err)
			require.Equal(t, replica.State().End, got.End)
		})
	}
}

// A hanging group coordinator must not block a failover. Before the sink restarts the log, it asks
// the coordinator to lower the committed offsets. Once the topic is stopped or deleted, the sink
// must give up that request and leave the log unchanged.
func TestStopAbortsOffsetClamping(t *testing.T) {
	for name, image := range map[string]*metadata.Image{
		"topic stopped": freshImage(t, messages.DesiredStopped),
		"topic deleted": metadata.EmptyImage(),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, replica := newMirroringSink(t)
				_, err := s.AppendMirror(t.Context(), 0, sourceBatch(0, 3, false))
				require.NoError(t, err)
				s.manager.config.Clock = clock.Wall{}
				s.manager.config.ClampOffsets = func(ctx context.Context, _ groups.Clamp) error {
					select {
					case <-ctx.Done():
						t.Error("clamping was aborted while the topic was still mirrored")
					case <-time.After(10 * clampStopGrace):
					}
					s.manager.image.Store(image)
					<-ctx.Done()
					return ctx.Err()
				}
				ctx, cancel := context.WithTimeout(t.Context(), 20*clampStopGrace)
				defer cancel()
				_, err = s.RestartAt(ctx, 0, messages.Removal{Reason: messages.RemovalSourceGap})
				require.ErrorIs(t, err, context.Canceled)
				require.EqualValues(t, 1, replica.State().End)
			})
		})
	}
}
