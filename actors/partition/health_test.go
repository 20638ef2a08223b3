package partition

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
)

func TestHealthDetectsStaleAndStalledPartitions(t *testing.T) {
	const s = time.Second
	now := time.Unix(1_000_000, 0)
	refused := &fetch.ConnectionError{Err: &net.OpError{Op: "dial", Err: errors.New("refused")}}
	alert := &fetch.ConnectionError{Err: &net.OpError{Op: "remote error", Err: errors.New("tls: bad certificate")}}
	denied := &fetch.CodeError{Code: 29}
	moved := &fetch.CodeError{Code: 6}
	for _, tc := range []struct {
		name    string
		state   messages.State
		desired messages.Desired
		// Time since the source last responded, the log last advanced and the desired state last changed.
		seen, advanced, since time.Duration
		source                int64 // the source's end offset; the local log ends at 10
		err                   error

		wantLag                int64
		wantStale, wantStalled bool
		wantCause              string
		wantLevel              protection.Level
	}{
		{
			"idle", messages.StateMirroring, messages.DesiredActive, s, s, time.Hour, 10, nil, 0, false, false, "",
			protection.Protected,
		},
		{
			"still fresh", messages.StateMirroring, messages.DesiredActive, 15 * s, 15 * s, time.Hour, 12, nil, 2,
			false, false, "", protection.Protected,
		},
		{
			"hung leader", messages.StateMirroring, messages.DesiredActive, 16 * s, 16 * s, time.Hour, 10, nil, -1,
			true, false, "the source has not responded", protection.Protected,
		},
		{
			"leader hangs beyond the limit", messages.StateMirroring, messages.DesiredActive, 31 * s, 31 * s, time.Hour,
			10, nil, -1, true, false, "the source has not responded", protection.AtRisk,
		},
		{
			"killed source", messages.StateMirroring, messages.DesiredActive, 100 * s, 100 * s, time.Hour, 10,
			errors.New("refused"), -1, true, true, "refused", protection.AtRisk,
		},
		{
			"source leader change", messages.StateMirroring, messages.DesiredActive, 2 * s, 2 * s, time.Hour, 10,
			errors.New("moved"), 0, false, false, "moved", protection.Protected,
		},
		{
			"read denied", messages.StateMirroring, messages.DesiredActive, 6 * s, 6 * s, time.Hour, 10, denied, 0,
			false, false, denied.Error(), protection.AtRisk,
		},
		{
			"TLS alert", messages.StateMirroring, messages.DesiredActive, 6 * s, 6 * s, time.Hour, 10, alert, 0, false,
			false, alert.Error(), protection.AtRisk,
		},
		{
			"killed leader", messages.StateMirroring, messages.DesiredActive, 12 * s, 12 * s, time.Hour, 10, refused, 0,
			false, false, refused.Error(), protection.Protected,
		},
		{
			"leader is gone beyond the limit", messages.StateMirroring, messages.DesiredActive, 31 * s, 31 * s,
			time.Hour, 10, refused, -1, true, false, refused.Error(), protection.AtRisk,
		},
		{
			"slow election", messages.StateMirroring, messages.DesiredActive, 12 * s, 12 * s, time.Hour, 10, moved, 0,
			false, false, moved.Error(), protection.Protected,
		},
		{
			"epoch bump", messages.StateEpochFencing, messages.DesiredActive, s, s, time.Hour, 10, nil, -1, false,
			false, "", protection.Protected,
		},
		{
			"epoch bump with a large lag", messages.StateEpochFencing, messages.DesiredActive, s, s, time.Hour, 111,
			nil, -1, false, false, "", protection.CatchingUp,
		},
		{
			"start after a stop", messages.StateLogTruncation, messages.DesiredActive, s, s, s, 10, nil, -1, false,
			false, "", protection.CatchingUp,
		},
		{
			"large lag", messages.StateMirroring, messages.DesiredActive, s, s, time.Hour, 111, nil, 101, false, false,
			"", protection.CatchingUp,
		},
		{
			"no progress", messages.StateMirroring, messages.DesiredActive, s, 60 * s, time.Hour, 15, nil, 5, false,
			true, "the source responds but sends no records", protection.AtRisk,
		},
		{
			"just resumed", messages.StateMirroring, messages.DesiredActive, s, time.Hour, s, 15, nil, 5, false, false,
			"", protection.CatchingUp,
		},
		{
			"stuck start", messages.StateLogTruncation, messages.DesiredActive, time.Hour, time.Hour, 60 * s, 10, nil,
			-1, false, true, "the partition is still LOG_TRUNCATION", protection.AtRisk,
		},
		{
			"paused", messages.StatePaused, messages.DesiredPaused, time.Hour, time.Hour, time.Hour, 15, nil, -1, false,
			false, "", protection.AtRisk,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			st := Status{DesiredSince: now.Add(-tc.since)}
			st.State = tc.state
			st.Desired = tc.desired
			lag := fetch.LagSnapshot{AdvancedAt: now.Add(-tc.advanced), Progress: messages.Progress{
				SourceOffset: tc.source, SeenAt: now.Add(-tc.seen).UnixMilli(), End: 10,
				CoveredAt: now.Add(-tc.advanced).UnixMilli(),
			}}
			if tc.err != nil {
				lag.LastError = &fetch.LagError{At: now, Err: tc.err}
			}
			h := assessHealth(st, lag, 10, now)
			require.Equal(t, []any{tc.wantLag, tc.wantStale, tc.wantStalled, tc.wantCause}, []any{
				h.Lag, h.Stale, h.Stalled, h.Cause,
			})
			require.Equal(t, []any{tc.source - 10, tc.seen, tc.advanced}, []any{h.SeenLag, h.SeenAge, h.RPO})
			limits := protection.Limits{Lag: 100, RPO: 30 * s}
			require.Equal(t, tc.wantLevel, h.Protection(limits).Level)
			lag.Lag = -1
			require.Equal(t, tc.wantLevel, assessHealth(st, lag, 10, now).Protection(limits).Level,
				"a new fetcher has had no response yet")
			lag.Progress.CoveredAt = 0
			initial := assessHealth(st, lag, 10, now).Protection(limits)
			require.NotEqual(t, protection.Protected, initial.Level, "a copy that was never complete")
			require.Negative(t, initial.RPO)
		})
	}
}

func TestRestoredProgressIsCheckedAgainstTheLog(t *testing.T) {
	replica := logReplica{log: fillLog(t, diskLog(t), 0, [3]int64{0, 19, 0})}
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
		w := worker{manager: &Manager{config: Config{Clock: clock.Wall{}}}, replica: replica, lag: fetch.NewLag()}
		tc.stored.Version = 1
		tc.stored.CompleteAt = later
		w.lag.Restore(tc.stored)
		require.Zero(t, w.progressFor(messages.StateMirroring).StoppedAt, name)
		w.reconcileProgress(20)
		require.Equal(t, tc.want, w.lag.Snapshot().Progress.CompleteAt, name)
	}
}

func TestDamagedPartitionIsAtRisk(t *testing.T) {
	h := Health{state: messages.StateMirroring, desired: messages.DesiredActive, coveredAt: 1}
	require.Equal(t, protection.Protected, h.Protection(protection.Limits{}).Level)
	h.Damaged = true
	p := h.Protection(protection.Limits{})
	require.Equal(t, protection.AtRisk, p.Level)
	require.Negative(t, p.RPO)
	require.Negative(t, p.Lag)
}

func TestFetchErrorFromBeforeTheStartIsNoRisk(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	st := Status{DesiredSince: now}
	st.State = messages.StateMirroring
	st.Desired = messages.DesiredActive
	lag := fetch.LagSnapshot{Lag: -1, LastError: &fetch.LagError{At: now.Add(-time.Hour), Err: errors.New("reset")}}
	require.Equal(t, protection.CatchingUp, assessHealth(st, lag, 0, now).Protection(protection.Limits{}).Level)
	lag.LastError.At = now
	require.Equal(t, protection.AtRisk, assessHealth(st, lag, 0, now).Protection(protection.Limits{}).Level)
}
