package actors

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
)

func TestPartitionHealth(t *testing.T) {
	const s = time.Second
	now := time.Unix(1_000_000, 0)
	for _, tc := range []struct {
		name                  string
		state                 messages.State
		desired               messages.Desired
		seen, advanced, since time.Duration // ages
		source                int64         // the local log ends at 10
		err                   error

		wantLag                int64
		wantStale, wantStalled bool
		wantCause              string
	}{
		{"idle", messages.StateMirroring, messages.DesiredActive, s, s, time.Hour, 10, nil, 0, false, false, ""},
		{"still fresh", messages.StateMirroring, messages.DesiredActive, 15 * s, 15 * s, time.Hour, 12, nil, 2, false, false, ""},
		{"hung source", messages.StateMirroring, messages.DesiredActive, 16 * s, 16 * s, time.Hour, 10, nil, -1, true, false, "the source has not responded"},
		{"killed source", messages.StateMirroring, messages.DesiredActive, 100 * s, 100 * s, time.Hour, 10, errors.New("refused"), -1, true, true, "refused"},
		{"no progress", messages.StateMirroring, messages.DesiredActive, s, 60 * s, time.Hour, 15, nil, 5, false, true, "the source responds but sends no records"},
		{"just resumed", messages.StateMirroring, messages.DesiredActive, s, time.Hour, s, 15, nil, 5, false, false, ""},
		{"stuck start", messages.StateLogTruncation, messages.DesiredActive, time.Hour, time.Hour, 60 * s, 10, nil, -1, false, true, "the partition is still LOG_TRUNCATION"},
		{"paused", messages.StatePaused, messages.DesiredPaused, time.Hour, time.Hour, time.Hour, 15, nil, -1, false, false, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			st := PartitionStatus{DesiredSince: now.Add(-tc.since)}
			st.State, st.Desired = tc.state, tc.desired
			lag := fetch.LagSnapshot{AdvancedAt: now.Add(-tc.advanced), Progress: messages.Progress{
				SourceOffset: tc.source, SeenAt: now.Add(-tc.seen).UnixMilli(), End: 10, CompleteAt: now.Add(-tc.advanced).UnixMilli(),
			}}
			if tc.err != nil {
				lag.LastError = &fetch.LagError{Err: tc.err}
			}
			h := assess(st, lag, 10, now)
			require.Equal(t, []any{tc.wantLag, tc.wantStale, tc.wantStalled, tc.wantCause}, []any{h.Lag, h.Stale, h.Stalled, h.Cause})
			require.Equal(t, []any{tc.source - 10, tc.seen, tc.advanced}, []any{h.SeenLag, h.SeenAge, h.RPO})
		})
	}
}

// completeCopy mirrors the 20 records of t-0, then takes the source down.
func completeCopy(t *testing.T) (n *mirrorNode, progress func(*mirrorNode) messages.Progress) {
	t.Helper()
	src := stubSource(t, 1, 1)
	n = startMirrorNode(t, t.TempDir())
	n.create(src)
	n.begin(src, "t")
	n.awaitIn(messages.StateMirroring, tpOf("t", 0))
	progress = func(n *mirrorNode) messages.Progress { return n.Partitions.Get(tpOf("t", 0)).Lag().Snapshot().Progress }
	require.Eventually(t, func() bool { return progress(n).CompleteAt != 0 }, time.Minute, time.Millisecond)
	src.Broker(0).Down()
	return n, progress
}

func TestProgressSurvivesRestartAndStop(t *testing.T) {
	n, progress := completeCopy(t)
	before := progress(n)
	require.NoError(t, n.stop())
	down := time.Now()

	n = startMirrorNode(t, n.dir)
	n.halt("t")
	n.awaitIn(messages.StateStopped, tpOf("t", 0))
	stopped := progress(n)
	require.WithinRange(t, time.UnixMilli(stopped.CompleteAt), time.UnixMilli(before.CompleteAt), down)
	require.Equal(t, []int64{0, 21}, []int64{stopped.Lag(), stopped.LocalWritesFrom})
	require.NoError(t, n.stop())

	require.NoError(t, os.WriteFile(n.config.ProgressFile, []byte("damaged"), 0o600))
	n = startMirrorNode(t, n.dir)
	n.awaitIn(messages.StateStopped, tpOf("t", 0))
	require.Equal(t, stopped, progress(n))
}

func TestRestoredProgressIsCheckedAgainstTheLog(t *testing.T) {
	n, _ := completeCopy(t)
	replica := n.Partitions.Get(tpOf("t", 0)).replica
	newest, _, err := replica.Log().MaxTimestamp()
	require.NoError(t, err)
	later := newest.Timestamp + 1000
	for name, tc := range map[string]struct {
		stored messages.Progress
		want   int64
	}{
		"log grew":      {messages.Progress{End: 15}, later},
		"tail was lost": {messages.Progress{End: 25}, newest.Timestamp},
		"drill":         {messages.Progress{End: 20, StoppedAt: later, LocalWritesFrom: 21}, later},
		"failback":      {messages.Progress{End: 10, StoppedAt: later, LocalWritesFrom: 11}, 0},
	} {
		w := partitionWorker{shared: n.Partitions, replica: replica, lag: fetch.NewLag()}
		tc.stored.Version, tc.stored.CompleteAt = 1, later
		w.lag.Restore(tc.stored)
		require.Zero(t, w.progressFor(messages.StateMirroring).StoppedAt, name)
		w.reconcileProgress(20)
		require.Equal(t, tc.want, w.lag.Snapshot().Progress.CompleteAt, name)
	}
}
