package partition

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// If the source's log start lies inside a batch, the fetcher restarts the local log at that batch
// and then appends it. That restart must not make the append fail, but a truncation by any other
// caller must.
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
			ctx, dir := t.Context(), t.TempDir()
			logs, err := persistence.Open(ctx, dir, persistence.Options{ClusterID: "c", NodeID: 1, Logger: zap.NewNop()})
			require.NoError(t, err)
			defer logs.Close()
			points, err := replica.OpenCheckpoints(persistence.OSFS{}, dir, zap.NewNop())
			require.NoError(t, err)
			defer points.Close()
			replica, err := replica.OpenMetadataReplica(ctx, 1, logs, points, zap.NewNop()) // any replica will do, and the metadata replica is the easiest to open
			require.NoError(t, err)
			defer replica.Close()
			require.NoError(t, replica.Claim(ctx, 3))
			_, err = replica.SetMode(ctx, messages.ModeMirroring)
			require.NoError(t, err)

			shared := &Manager{}
			shared.image.Store(metadata.EmptyImage())
			s := worker{manager: shared, replica: replica}.newSink(nil)
			s.State()
			_, err = s.RestartAt(ctx, 4, messages.Removal{Reason: messages.RemovalSourceGap, Detail: "log start 5 lies within a batch"})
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

			// If a group coordinator hangs and the topic is no longer mirrored, the log restart
			// gives up and leaves the log unchanged.
			shared.config.Clock = clock.Wall{}
			shared.config.ClampOffsets = func(ctx context.Context, _ messages.TopicPartition, _ int64) error {
				<-ctx.Done()
				return ctx.Err()
			}
			_, err = s.RestartAt(ctx, 0, messages.Removal{Reason: messages.RemovalSourceGap})
			require.ErrorIs(t, err, context.Canceled)
			require.Equal(t, got.End, replica.State().End)
		})
	}
}
