package fsm_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/messages"
)

func TestForcedRecoveryIsStoredUntilItsHoldIsResolved(t *testing.T) {
	force := fsm.Recover{By: messages.Requester{Principal: "User:op"}, Force: true}
	forced := messages.ForcedRecovery{Hold: messages.HoldSourceDiverged, Principal: "User:op"}
	hold := func(f *fixture, h messages.Hold) { f.sendInput(fsm.Failed{Work: f.currentWork(), Hold: h, Text: "x"}) }
	for name, row := range map[string]struct {
		then  func(*fixture)
		lasts bool
	}{
		"nothing": {func(*fixture) {}, true},
		"a truncation": {
			func(f *fixture) { f.sendInput(fsm.LossObserved{Truncation: fsm.Truncation{From: 1, To: 2}}) }, true,
		},
		"a failure": {func(f *fixture) { f.failCurrentWork(fsm.CauseInternal) }, true},
		"an epoch bump": {
			func(f *fixture) { f.sendInput(fsm.EpochAhead{Work: f.currentWork(), BatchEpoch: 60}) }, true,
		},
		"a fetch":       {func(f *fixture) { f.sendInput(fsm.Healthy{Work: f.currentWork()}) }, false},
		"the same hold": {func(f *fixture) { hold(f, messages.HoldSourceDiverged) }, false},
		"another hold":  {func(f *fixture) { f.sendInput(fsm.Fault{Hold: messages.HoldSourceChanged}) }, false},
		"a pause":       {func(f *fixture) { f.setDesired(messages.DesiredPaused) }, false},
		"a stop":        {func(f *fixture) { f.setDesired(messages.DesiredStopped) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirroringFixture(t)
			hold(f, messages.HoldSourceDiverged)
			f.sendInput(force)
			row.then(f)
			f.restart()
			require.Equal(t, map[bool]messages.ForcedRecovery{true: forced}[row.lasts], f.part.View().Forced)
		})
	}
	t.Run("the leader changes between the two writes", func(t *testing.T) {
		f := newMirroringFixture(t)
		hold(f, messages.HoldSourceDiverged)
		f.deferWrites = true
		f.sendInput(force)
		f.storeWrite(f.deferred[0])
		f.deferWrites = false
		f.restart()
		require.Equal(t, messages.StateMirroring, f.part.State())
		require.Equal(t, forced, f.part.View().Forced)
	})
	t.Run("there is no hold", func(t *testing.T) {
		f := newMirroringFixture(t)
		f.failCurrentWork(fsm.CauseConnection)
		f.sendInput(force)
		require.Zero(t, f.part.View().Forced)
	})
}

func TestNewLeaderRecoversFromAnOutageThatItHasNotSeen(t *testing.T) {
	for name, row := range map[string]struct {
		failure  fsm.Failed
		attempts int32
		want     messages.State
	}{
		"no attempts left": {fsm.Failed{Cause: fsm.CauseConnection}, 1, messages.StateMirroring},
		"attempts left":    {fsm.Failed{Cause: fsm.CauseConnection}, 5, messages.StateMirroring},
		"another cause":    {fsm.Failed{Cause: fsm.CauseInternal}, 1, messages.StateFailed},
		"a hold": {
			fsm.Failed{Cause: fsm.CauseConnection, Hold: messages.HoldSourceDiverged}, 1, messages.StateFailed,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirroringFixture(t)
			f.env.Policy.MaxAttempts, row.failure.Work = row.attempts, f.currentWork()
			f.sendInput(row.failure)
			f.restart()
			f.sendInput(fsm.Refreshed{OK: true})
			require.Equal(t, row.want, f.part.State())
		})
	}
}

// A failed stop is retried with backoff up to the attempt limit, and --recover resumes it. The
// limit also applies to a stop from LOG_TRUNCATION, although the coordinator does not count the
// attempts in that case.
func TestFailedStopIsRetriedUpToLimit(t *testing.T) {
	for _, from := range []string{"MIRRORING", "LOG_TRUNCATION"} {
		t.Run(from, func(t *testing.T) {
			r := newFixture(t, messages.DesiredActive)
			if from == "MIRRORING" {
				r.completeTruncation()
			}
			r.setDesired(messages.DesiredStopped)
			r.env.Policy.MaxAttempts = 3
			for n := range 3 {
				require.Equal(t, messages.StateStopping, r.part.State())
				r.failCurrentWork(fsm.CauseInternal)
				require.Equal(t, messages.StateFailed, r.part.State(), "the retry waits for its timer")
				if n < 2 {
					require.Equal(t, time.Duration(2<<n)*time.Second, r.timer.Delay)
					r.fireRetryTimer()
				}
			}
			require.True(t, r.part.View().Permanent)
			r.sendInput(fsm.Recover{})
			require.Equal(t, messages.StateStopping, r.part.State())
			r.completeStop(6)
			require.Equal(t, messages.StateStopped, r.part.State())
		})
	}
}
