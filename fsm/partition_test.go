package fsm_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// fixture connects a Partition to a coordinator shard. Reads and writes complete immediately
// unless deferWrites is set. Other outputs are recorded, and the test supplies their results.
type fixture struct {
	t           *testing.T
	part        *fsm.Partition
	shard       *mirrorstate.Shard
	env         fsm.Env
	epoch       int32
	desired     messages.Desired
	path        []string   // The states entered, in order.
	outputs     []string   // The names of the outputs, in order.
	last        fsm.Output // The most recent request for background work, such as Fetch or RunStep.
	timer       fsm.SetTimer
	deferWrites bool
	deferred    []fsm.PersistWrite
	empty       bool
	millis      int64
}

func newFixture(t *testing.T, desired messages.Desired) *fixture {
	t.Helper()
	r := &fixture{
		t: t, shard: mirrorstate.NewShard(1), env: fsm.Env{Policy: fsm.DefaultRetryPolicy(), Random: 0.5},
		epoch: 50, desired: desired,
	}
	r.restart()
	return r
}

// restart simulates a crash of the leader: the Partition is replaced, and the coordinator's state
// is kept.
func (f *fixture) restart() {
	f.part = fsm.NewPartition("m", testPartition, messages.NoOffset)
	f.outputs = nil
	f.deferred = nil
	f.timer = fsm.SetTimer{}
	f.millis++
	f.sendInput(fsm.Lead{Epoch: f.epoch, Desired: f.desired, NowMillis: f.millis})
}

func (f *fixture) sendInput(in fsm.Input) {
	f.t.Helper()
	for _, o := range f.part.Step(in, f.env) {
		f.handleOutput(o)
	}
}

func (f *fixture) handleOutput(o fsm.Output) {
	switch o := o.(type) {
	case fsm.ReadState:
		f.sendInput(fsm.Loaded{
			State: f.shard.Read("m", testPartition, messages.NoOffset, o.Epoch, o.Number), LogEmpty: f.empty,
			Ticket: f.shard.Ticket(),
		})
	case fsm.PersistWrite:
		if f.deferWrites {
			f.deferred = append(f.deferred, o)
			return
		}
		f.storeWrite(o)
	case fsm.Moved:
		f.path = append(f.path, o.To.String())
	case fsm.SetTimer:
		f.timer = o
		f.outputs = append(f.outputs, "timer")
	case fsm.StopTimer:
		f.timer = fsm.SetTimer{}
	case fsm.Align, fsm.AwaitReplicas, fsm.Fetch, fsm.Unfetch, fsm.RaiseEpoch, fsm.RunStep, fsm.OpenPartition:
		f.last = o
		f.outputs = append(f.outputs, outputName(o))
	case fsm.ClosePartition, fsm.Cancel, fsm.RefreshSource, fsm.Refused, fsm.Permanent, fsm.WriteRejected, fsm.Mismatch:
		f.outputs = append(f.outputs, outputName(o))
	}
}

func outputName(o fsm.Output) string {
	name := strings.TrimPrefix(fmt.Sprintf("%T", o), "fsm.")
	if s, ok := o.(fsm.RunStep); ok {
		name += " " + s.Step.String()
	}
	return name
}

func (f *fixture) storeWrite(o fsm.PersistWrite) {
	p := f.shard.Plan([]fsm.Write{o.Write})
	a := p.Results[0]
	if a.Err != nil {
		f.sendInput(fsm.WriteRefused{Number: o.Write.Number, Text: a.Err.Error()})
		return
	}
	f.shard.Commit(p)
	f.sendInput(fsm.Written{Number: o.Write.Number, Previous: a.Previous, Attempt: a.Attempt})
}

func (f *fixture) currentWork() uint32 { return f.part.CurrentWork() }

func (f *fixture) setDesired(desired messages.Desired) {
	f.desired = desired
	f.sendInput(fsm.DesiredChanged{Desired: desired})
}

func (f *fixture) completeTruncation() {
	f.sendInput(fsm.Truncated{Work: f.currentWork()})
	f.sendInput(fsm.Converged{Work: f.currentWork(), Convergence: fsm.Convergence{Assigned: 1}})
}

func (f *fixture) failCurrentWork(c fsm.Cause) {
	f.sendInput(fsm.Failed{Work: f.currentWork(), Cause: c, Text: "injected"})
}

func (f *fixture) fireRetryTimer() {
	f.t.Helper()
	require.NotZero(f.t, f.timer.Delay, "a timer is set")
	due := f.timer
	f.timer = fsm.SetTimer{}
	f.sendInput(fsm.RetryDue{Timer: due.Timer})
}

// completeStop reports success for every step of a stop that has just begun. lastEpoch is the
// leader epoch of the last mirrored batch.
func (f *fixture) completeStop(lastEpoch int32) {
	f.sendInput(fsm.Sealed{Work: f.currentWork(), LastEpoch: lastEpoch, ResetEpoch: messages.NoEpoch})
	f.epoch++
	f.sendInput(fsm.Lead{Epoch: f.epoch, Desired: f.desired, NowMillis: f.millis})
	f.sendInput(fsm.StepDone{Work: f.currentWork(), Step: fsm.StepBump, Epoch: f.epoch})
	f.sendInput(fsm.StepDone{Work: f.currentWork(), Step: fsm.StepAbort})
	f.sendInput(fsm.StepDone{Work: f.currentWork(), Step: fsm.StepReset})
}

func (f *fixture) storedSummary() string {
	st := f.shard.Get("m", testPartition, messages.NoOffset)
	return fmt.Sprintf("%s prev=%d attempt=%d lme=%d", st.State, st.Previous, st.RetryAttempt, st.LastMirrorEpoch)
}

// storeAsOtherLeader stores a state at the coordinator without the partition's knowledge.
func (f *fixture) storeAsOtherLeader(state messages.State, epoch int32) {
	w := fsm.NewWrite("m", testPartition)
	w.State = state
	w.LeaderEpoch = epoch
	w.Number = 1
	plan := f.shard.Plan([]fsm.Write{w})
	require.Len(f.t, plan.Results, 1)
	f.shard.Commit(plan)
}

var testPartition = messages.TopicPartition{Topic: "t"}

func newMirroringFixture(t *testing.T) *fixture {
	t.Helper()
	r := newFixture(t, messages.DesiredActive)
	r.completeTruncation()
	require.Equal(t, messages.StateMirroring, r.part.State())
	r.path = nil
	r.outputs = nil
	return r
}

func TestNewPartitionTruncatesBeforeMirroring(t *testing.T) {
	r := newFixture(t, messages.DesiredActive)
	require.Equal(t, []string{"ClosePartition", "ClosePartition", "Align"}, r.outputs, "closed before anything is read")
	r.sendInput(fsm.Converged{Work: r.currentWork(), Convergence: fsm.Convergence{Assigned: 1}})
	require.Equal(t, messages.StateLogTruncation, r.part.State(), "convergence must not count before the truncation")
	r.completeTruncation()
	require.Equal(t, []string{"LOG_TRUNCATION", "MIRRORING"}, r.path)
	require.Equal(t, []string{"ClosePartition", "ClosePartition", "Align", "AwaitReplicas", "Fetch"}, r.outputs)
}

func TestStateIsPersistedBeforeFetchingStarts(t *testing.T) {
	r := newFixture(t, messages.DesiredActive)
	r.deferWrites = true
	r.completeTruncation()
	require.NotContains(t, r.outputs, "Fetch")
	require.Equal(t, messages.StateLogTruncation, r.part.State())
	r.storeWrite(r.deferred[0])
	require.Contains(t, r.outputs, "Fetch")
}

func TestRetryBackoffDoublesUntilAttemptsAreExhausted(t *testing.T) {
	r := newMirroringFixture(t)
	var delays []time.Duration
	for range 9 {
		r.failCurrentWork(fsm.CauseInternal)
		require.Equal(t, messages.StateFailed, r.part.State())
		delays = append(delays, r.timer.Delay)
		r.fireRetryTimer()
		require.Equal(t, messages.StateMirroring, r.part.State(), "never through LOG_TRUNCATION")
	}
	s := time.Second
	require.Equal(t, []time.Duration{2 * s, 4 * s, 8 * s, 16 * s, 32 * s, 64 * s, 128 * s, 256 * s, 300 * s}, delays)
	r.failCurrentWork(fsm.CauseInternal)
	require.Zero(t, r.timer.Delay)
	require.True(t, r.part.View().Permanent)
	require.Equal(t, "FAILED prev=2 attempt=10 lme=-1", r.storedSummary())
	r.restart()
	require.Zero(t, r.timer.Delay, "the failure stays permanent after a restart")

	t.Run("a raised limit makes it eligible again", func(t *testing.T) {
		r.env.Policy.MaxAttempts = 11
		r.sendInput(fsm.PolicyChanged{})
		require.Equal(t, 300*s, r.timer.Delay)
	})
}

func TestRetryPolicyAppliesJitterAndLimits(t *testing.T) {
	p := fsm.DefaultRetryPolicy()
	tests := map[string]struct {
		policy  fsm.RetryPolicy
		attempt int16
		random  float64
		want    time.Duration
	}{
		"first, low":        {p, 1, 0, 1600 * time.Millisecond},
		"first, high":       {p, 1, 1, 2400 * time.Millisecond},
		"reset counter":     {p, 0, 0.5, 2 * time.Second},
		"cap, high":         {p, 30, 1, 360 * time.Second},
		"no overflow":       {p, math.MaxInt16, 0.5, 300 * time.Second},
		"zero = defaults":   {fsm.RetryPolicy{}, 2, 0.5, 4 * time.Second},
		"max below initial": {fsm.RetryPolicy{Initial: time.Second, Max: time.Millisecond}, 1, 0.5, time.Millisecond},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.InDelta(t, float64(tt.want), float64(tt.policy.Delay(tt.attempt, tt.random)), 1000)
		})
	}
	require.False(t, p.Permanent(9))
	require.True(t, p.Permanent(10))
	require.False(t, fsm.RetryPolicy{MaxAttempts: 0}.Permanent(math.MaxInt16), "0 means unlimited")
}

func TestNewLeaderKeepsAttemptCount(t *testing.T) {
	r := newMirroringFixture(t)
	for range 3 {
		r.failCurrentWork(fsm.CauseInternal)
		r.fireRetryTimer()
	}
	r.failCurrentWork(fsm.CauseInternal)
	r.epoch++
	r.restart()
	require.Equal(t, 16*time.Second, r.timer.Delay, "the delay of attempt 4, from now")
	r.fireRetryTimer()
	r.failCurrentWork(fsm.CauseInternal)
	require.Equal(t, "FAILED prev=2 attempt=5 lme=-1", r.storedSummary())
}

func TestSuccessfulFetchClearsFailureHistory(t *testing.T) {
	r := newMirroringFixture(t)
	r.sendInput(fsm.Healthy{Work: r.currentWork()})
	require.Equal(t, "MIRRORING prev=0 attempt=0 lme=-1", r.storedSummary(), "nothing to clear, nothing written")
	r.failCurrentWork(fsm.CauseInternal)
	r.fireRetryTimer()
	require.Equal(t, "MIRRORING prev=7 attempt=1 lme=-1", r.storedSummary())
	r.sendInput(fsm.Healthy{Work: r.currentWork()})
	require.Equal(t, "MIRRORING prev=7 attempt=0 lme=-1", r.storedSummary())
	require.Equal(t, []string{"FAILED", "MIRRORING"}, r.path, "the health write is no transition")
}

func TestStopAndStartClearPermanentFailure(t *testing.T) {
	r := newMirroringFixture(t)
	r.env.Policy.MaxAttempts = 1
	r.failCurrentWork(fsm.CauseInternal)
	require.True(t, r.part.View().Permanent)
	r.path = nil
	r.setDesired(messages.DesiredStopped)
	r.completeStop(3)
	r.setDesired(messages.DesiredActive)
	r.completeTruncation()
	require.Equal(t, []string{"STOPPING", "STOPPED", "LOG_TRUNCATION", "MIRRORING"}, r.path)
	require.Equal(t, "MIRRORING prev=0 attempt=0 lme=3", r.storedSummary())
}

func TestFailedPartitionStopsImmediately(t *testing.T) {
	r := newMirroringFixture(t)
	r.failCurrentWork(fsm.CauseInternal)
	r.setDesired(messages.DesiredStopped)
	require.Zero(t, r.timer.Delay, "the retry timer is cancelled")
	r.completeStop(7)
	require.Equal(t, []string{"FAILED", "STOPPING", "STOPPED"}, r.path)
	require.Equal(t, "STOPPED prev=5 attempt=0 lme=7", r.storedSummary())
	require.Equal(t, "OpenPartition", r.outputs[len(r.outputs)-1])
}

func TestPauseAndResumeWithoutTruncation(t *testing.T) {
	r := newMirroringFixture(t)
	r.setDesired(messages.DesiredPaused)
	require.Equal(t, messages.StatePausing, r.part.State())
	r.sendInput(fsm.FetcherGone{Work: r.currentWork()})
	require.Equal(t, messages.StatePaused, r.part.State())
	r.outputs = nil
	r.setDesired(messages.DesiredActive)
	require.Equal(t, []string{"Fetch"}, r.outputs, "no truncation")
}

// After a crash at any step the stop completes, and a last mirror epoch that was already stored is
// not computed again.
func TestStopResumesAfterCrashAtEachStep(t *testing.T) {
	for killAfter := range 6 {
		t.Run(fmt.Sprintf("after step %d", killAfter), func(t *testing.T) {
			r := newMirroringFixture(t)
			r.setDesired(messages.DesiredStopped)
			log := fsm.Sealed{LastEpoch: 7, ResetEpoch: messages.NoEpoch}
			steps := []func(){
				func() {},
				// This step requests the write of the last mirror epoch. The next step completes
				// that write.
				func() { r.deferWrites = true; log.Work = r.currentWork(); r.sendInput(log); r.deferWrites = false },
				func() {
					if len(r.deferred) > 0 {
						r.storeWrite(r.deferred[0])
						r.deferred = nil
					}
				},
				func() {
					r.epoch++
					r.sendInput(fsm.Lead{Epoch: r.epoch, Desired: r.desired, NowMillis: r.millis})
					r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepBump, Epoch: r.epoch})
				},
				func() { r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepAbort}) },
				func() {
					r.deferWrites = true
					r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepReset})
					r.deferWrites = false
					log.ResetEpoch = r.epoch
				},
			}
			for i := 0; i <= killAfter; i++ {
				steps[i]()
			}
			r.restart()
			require.Equal(t, []string{"ClosePartition", "ClosePartition", "RunStep detach"}, r.outputs,
				"the stop resumes at its first step")
			log.Work = r.currentWork()
			if killAfter >= 2 {
				log.LastEpoch = 99 // Report a different epoch, to check that the stored one is not overwritten.
				if killAfter == 5 {
					log.LastEpoch = 7
				}
			}
			before := r.epoch
			r.sendInput(log)
			if log.ResetEpoch == messages.NoEpoch {
				r.epoch++
				r.sendInput(fsm.Lead{Epoch: r.epoch, Desired: r.desired, NowMillis: r.millis})
				r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepBump, Epoch: r.epoch})
				r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepAbort})
				r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepReset})
			} else {
				require.Equal(t, before, r.epoch, "no second bump")
			}
			require.Equal(t, "STOPPED prev=5 attempt=0 lme=7", r.storedSummary())
		})
	}
}

func TestHigherBatchEpochTriggersBump(t *testing.T) {
	r := newMirroringFixture(t)
	r.sendInput(fsm.EpochAhead{Work: r.currentWork(), BatchEpoch: 9})
	require.Equal(t, messages.StateEpochFencing, r.part.State())
	require.Equal(t, []string{"Unfetch", "RaiseEpoch"}, r.outputs)
	require.Equal(t, int32(9), r.last.(fsm.RaiseEpoch).BatchEpoch)
	r.sendInput(fsm.Raised{Work: r.currentWork(), Epoch: 19, Min: 19})
	require.Equal(t, messages.StateEpochFencing, r.part.State(), "must be above the minimum")
	r.sendInput(fsm.Raised{Work: r.currentWork(), Epoch: 20, Min: 19})
	require.Equal(t, messages.StateMirroring, r.part.State())
	require.Equal(t, "Fetch", r.outputs[len(r.outputs)-1])
	target, err := fsm.BumpTarget(9)
	require.NoError(t, err)
	require.Equal(t, int32(19), target)
	_, err = fsm.BumpTarget(math.MaxInt32 - 5)
	require.Error(t, err)

	t.Run("a failed bump is retried in EPOCH_FENCING", func(t *testing.T) {
		r.sendInput(fsm.EpochAhead{Work: r.currentWork(), BatchEpoch: 30})
		r.failCurrentWork(fsm.CauseInternal)
		r.fireRetryTimer()
		require.Equal(t, messages.StateEpochFencing, r.part.State())
	})
}

func TestConvergenceRequiresTruncatedReplicas(t *testing.T) {
	tests := map[string]struct {
		c    fsm.Convergence
		want bool
	}{
		"one replica": {fsm.Convergence{Assigned: 1, InSync: 1, MinInSync: 2}, true},
		"follower not truncated": {
			fsm.Convergence{Assigned: 3, InSync: 3, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 2}, false,
		},
		"entire ISR truncated": {
			fsm.Convergence{Assigned: 3, InSync: 2, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 2}, true,
		},
		"ISR below minimum": {
			fsm.Convergence{Assigned: 3, InSync: 1, InSyncTruncated: 1, AssignedTruncated: 1, MinInSync: 2}, false,
		},
		"unclean, one replica missing": {
			fsm.Convergence{
				Assigned: 3, InSync: 2, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 2, Unclean: true,
			}, false,
		},
		"unclean, all": {
			fsm.Convergence{
				Assigned: 3, InSync: 3, InSyncTruncated: 3, AssignedTruncated: 3, MinInSync: 2, Unclean: true,
			}, true,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, tt.c.Done()) })
	}
}

func TestClientWritesAreAdmittedOnlyWhenStopped(t *testing.T) {
	r := newMirroringFixture(t)
	r.setDesired(messages.DesiredStopped)
	require.NotContains(t, r.outputs, "OpenPartition")
	r.completeStop(3)
	require.Equal(t, "OpenPartition", r.outputs[len(r.outputs)-1])
	r.outputs = nil
	r.deferWrites = true
	r.setDesired(messages.DesiredActive)
	require.Equal(t, []string{"ClosePartition", "Cancel"}, r.outputs)
	require.Equal(t, messages.StateStopped, r.part.State())
}

func TestPauseBeforeStartStillTruncates(t *testing.T) {
	r := newFixture(t, messages.DesiredPaused)
	r.completeTruncation()
	r.sendInput(fsm.FetcherGone{Work: r.currentWork()})
	require.Equal(t, []string{"LOG_TRUNCATION", "MIRRORING", "PAUSING", "PAUSED"}, r.path)
}

// A stop bumps the leader epoch even if it already exceeds the last mirror epoch.
func TestStopAlwaysBumpsEpoch(t *testing.T) {
	r := newMirroringFixture(t)
	r.setDesired(messages.DesiredStopped)
	r.sendInput(fsm.Sealed{Work: r.currentWork(), LastEpoch: 2, ResetEpoch: messages.NoEpoch})
	step := r.last.(fsm.RunStep)
	require.Equal(t, fsm.StepBump, step.Step)
	require.Equal(t, int32(2), step.Min)
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepBump, Epoch: 2})
	require.Equal(t, fsm.StepBump, r.last.(fsm.RunStep).Step, "the bump repeats until it exceeds the last mirror epoch")
}

func TestFailedTruncationIsRetriedBeforePause(t *testing.T) {
	r := newFixture(t, messages.DesiredActive)
	r.failCurrentWork(fsm.CauseConnection)
	r.path = nil
	r.setDesired(messages.DesiredPaused)
	require.Equal(t, messages.StateFailed, r.part.State(), "the pause waits for the retry timer")
	r.fireRetryTimer()
	r.completeTruncation()
	r.sendInput(fsm.FetcherGone{Work: r.currentWork()})
	require.Equal(t, []string{"LOG_TRUNCATION", "MIRRORING", "PAUSING", "PAUSED"}, r.path)
}

func TestRecoverResetsAttempts(t *testing.T) {
	r := newMirroringFixture(t)
	r.env.Policy.MaxAttempts = 1
	r.failCurrentWork(fsm.CauseInternal)
	r.outputs = nil
	r.sendInput(fsm.Recover{By: messages.Requester{Principal: "User:op"}})
	require.Equal(t, messages.StateMirroring, r.part.State())
	require.Equal(t, []string{"Fetch"}, r.outputs)
	require.Equal(t, "MIRRORING prev=7 attempt=0 lme=-1", r.storedSummary())
	r.outputs = nil
	r.sendInput(fsm.Recover{})
	require.Empty(t, r.outputs)
}

func TestPartitionStaysFailedUntilOriginalSourceReturns(t *testing.T) {
	r := newMirroringFixture(t)
	r.deferWrites = true
	r.sendInput(fsm.Fault{Hold: messages.HoldSourceChanged, Text: "want A, got B"})
	require.Equal(t, []string{"Cancel", "Unfetch"}, r.outputs, "before the record is stored")
	r.deferWrites = false
	r.storeWrite(r.deferred[0])
	require.Equal(t, messages.StateFailed, r.part.State())
	require.Zero(t, r.timer.Delay)
	require.Equal(t, "want A, got B", r.shard.Get("m", testPartition, messages.NoOffset).Error)
	r.sendInput(fsm.Fault{Hold: messages.HoldSourceChanged, Text: "want A, got B"})
	r.sendInput(fsm.Refreshed{OK: false})
	require.Equal(t, messages.StateFailed, r.part.State())
	r.sendInput(fsm.Refreshed{OK: true})
	require.Equal(t, messages.StateMirroring, r.part.State())

	t.Run("paused", func(t *testing.T) {
		r.setDesired(messages.DesiredPaused)
		r.sendInput(fsm.FetcherGone{Work: r.currentWork()})
		r.sendInput(fsm.Fault{Hold: messages.HoldSourceChanged, Text: "x"})
		r.sendInput(fsm.Refreshed{OK: true})
		r.sendInput(fsm.FetcherGone{Work: r.currentWork()})
		require.Equal(t, messages.StatePaused, r.part.State())
	})
	t.Run("cancels the retry timer of a failed partition", func(t *testing.T) {
		r.setDesired(messages.DesiredActive)
		r.failCurrentWork(fsm.CauseInternal)
		require.NotZero(t, r.timer.Delay)
		r.sendInput(fsm.Fault{Hold: messages.HoldSourceChanged, Text: "x"})
		require.Zero(t, r.timer.Delay)
	})
}

func TestPermanentFailureRecoversAfterOutage(t *testing.T) {
	permanent := func(t *testing.T, c fsm.Cause) *fixture {
		t.Helper()
		r := newMirroringFixture(t)
		r.env.Policy.MaxAttempts = 2
		r.failCurrentWork(c)
		r.fireRetryTimer()
		r.failCurrentWork(c)
		require.True(t, r.part.View().Permanent)
		r.path = nil
		return r
	}
	t.Run("connection", func(t *testing.T) {
		r := permanent(t, fsm.CauseConnection)
		require.Contains(t, r.outputs, "RefreshSource")
		r.sendInput(fsm.Refreshed{OK: false})
		require.Equal(t, messages.StateFailed, r.part.State())
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, "MIRRORING prev=7 attempt=0 lme=-1", r.storedSummary())
	})
	t.Run("the coordinator moved in the outage", func(t *testing.T) {
		r := permanent(t, fsm.CauseConnection)
		r.deferWrites = true
		r.sendInput(fsm.Refreshed{OK: true})
		r.deferWrites = false
		r.sendInput(fsm.WriteRefused{Number: r.deferred[0].Write.Number, Text: "another coordinator"})
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateMirroring, r.part.State())
	})
	t.Run("retries are left", func(t *testing.T) {
		r := newMirroringFixture(t)
		r.failCurrentWork(fsm.CauseConnection)
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateFailed, r.part.State(), "without an outage, the backoff applies")
		r.sendInput(fsm.Refreshed{OK: false})
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateMirroring, r.part.State())
	})
	t.Run("a hold outlasts an outage", func(t *testing.T) {
		r := newMirroringFixture(t)
		r.sendInput(fsm.Fault{Hold: messages.HoldTopicMismatch, Text: "x"})
		r.restart()
		r.sendInput(fsm.Refreshed{OK: false})
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateFailed, r.part.State())
	})
	t.Run("other causes stay failed", func(t *testing.T) {
		r := permanent(t, fsm.CauseInternal)
		r.sendInput(fsm.Refreshed{OK: false})
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateFailed, r.part.State())
	})
	t.Run("restarted in the outage", func(t *testing.T) {
		r := permanent(t, fsm.CauseInternal)
		r.restart()
		r.sendInput(fsm.Refreshed{OK: false})
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateMirroring, r.part.State())
	})
	t.Run("restarted without an outage", func(t *testing.T) {
		r := permanent(t, fsm.CauseInternal)
		r.restart()
		r.sendInput(fsm.Refreshed{OK: true})
		r.sendInput(fsm.Refreshed{OK: false})
		r.sendInput(fsm.Refreshed{OK: true})
		require.Equal(t, messages.StateFailed, r.part.State())
	})
}

func TestStopDuringTruncationKeepsLastMirrorEpoch(t *testing.T) {
	r := newMirroringFixture(t)
	r.setDesired(messages.DesiredStopped)
	r.completeStop(4)
	r.setDesired(messages.DesiredActive)
	r.setDesired(messages.DesiredStopped)
	require.Equal(t, messages.StateStopping, r.part.State())
	r.restart()
	r.completeStop(9)
	require.Equal(t, "STOPPED prev=5 attempt=0 lme=4", r.storedSummary())
}

// A later start compares the stored epoch with the source's. With the epoch from before the stop, it would take the
// records that clients have written since for those that a failback may remove.
func TestStoppedStateHasTheNewEpochEvenIfTheMetadataIsLate(t *testing.T) {
	r := newMirroringFixture(t)
	r.setDesired(messages.DesiredStopped)
	r.sendInput(fsm.Sealed{Work: r.currentWork(), LastEpoch: 4, ResetEpoch: messages.NoEpoch})
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepBump, Epoch: r.epoch + 1000})
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepAbort})
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepReset})
	stored := r.shard.Get("m", testPartition, messages.NoOffset)
	require.Equal(t, messages.StateStopped, stored.State)
	require.Equal(t, r.epoch+1000, stored.LeaderEpoch)
}

func TestStopWithoutStoredStateWritesNoLastMirrorEpoch(t *testing.T) {
	t.Run("empty log", func(t *testing.T) {
		r := &fixture{
			t: t, shard: mirrorstate.NewShard(1), env: fsm.Env{Policy: fsm.DefaultRetryPolicy()}, epoch: 50,
			desired: messages.DesiredStopped, empty: true,
		}
		r.restart()
		require.Equal(t, []string{"STOPPED"}, r.path)
	})
	t.Run("data in the log", func(t *testing.T) {
		r := newFixture(t, messages.DesiredStopped)
		r.completeStop(3)
		require.Equal(t, []string{"STOPPING", "STOPPED"}, r.path)
		// Local clients may have written the log, so the stop must not store the log's last epoch as
		// the last mirror epoch.
		require.Equal(t, messages.NoEpoch, r.shard.Get("m", testPartition, messages.NoOffset).LastMirrorEpoch)
	})
	t.Run("a stored last mirror epoch is kept", func(t *testing.T) {
		r := newFixture(t, messages.DesiredActive)
		require.NoError(t, r.shard.Apply(mirrorstate.Record{
			Kind: mirrorstate.RecordEpochs, Mirror: "m", Epochs: map[messages.TopicPartition]int32{testPartition: 2},
		}))
		// The coordinator loses the partition states.
		require.NoError(t, r.shard.Apply(mirrorstate.Record{Kind: mirrorstate.RecordStatesTombstone, Mirror: "m"}))
		r.desired = messages.DesiredStopped
		r.restart()
		r.completeStop(3)
		require.Equal(t, "STOPPED", r.path[len(r.path)-1])
		require.Equal(t, int32(2), r.shard.Get("m", testPartition, messages.NoOffset).LastMirrorEpoch)
	})
}

// A leader reports a log truncation, but a new coordinator rejects the write. The leader then reads
// a state that lacks the truncation, and must report the truncation again.
func TestTruncationTotalsSurviveRejectedWrite(t *testing.T) {
	r := newMirroringFixture(t)
	r.deferWrites = true
	r.sendInput(fsm.LossObserved{Truncation: fsm.Truncation{From: 5, To: 9, Records: 4, Bytes: 40}})
	r.sendInput(fsm.LossObserved{Gap: fsm.Gap{From: 9, To: 12, AtMillis: 1}})
	require.Len(t, r.deferred, 1)
	r.deferWrites = false
	lost := r.deferred[0].Write.Number
	r.sendInput(fsm.WriteRefused{Number: lost, Text: "another coordinator"})
	s := r.shard.Get("m", testPartition, messages.NoOffset)
	require.Equal(t, [3]int64{4, 5, 9}, [3]int64{s.TruncatedRecords, s.TruncatedFrom, s.TruncatedTo})
	require.Equal(t, [2]int64{9, 12}, [2]int64{s.GapFrom, s.GapTo})

	// After a restart, the replica's total of 6 truncated records replaces the coordinator's total
	// of 4.
	r.part = fsm.NewPartition("m", testPartition, messages.NoOffset)
	r.millis++
	r.part.Step(fsm.Lead{Epoch: r.epoch, Desired: r.desired, NowMillis: r.millis}, r.env)
	// Truncating one more record raises the total to 7.
	r.sendInput(fsm.LossObserved{Truncation: fsm.Truncation{From: 2, To: 3, Records: 1}})
	r.sendInput(fsm.Loaded{State: s, Ticket: r.shard.Ticket(), Truncations: fsm.Truncation{From: 4, To: 5, Records: 6}})
	s = r.shard.Get("m", testPartition, messages.NoOffset)
	require.Equal(t, int64(7), s.TruncatedRecords)
}

// A truncation reported during a stop must not write a second STOPPING record, which would remove
// the last mirror epoch that was just stored.
func TestDiagnosticsKeepLastMirrorEpoch(t *testing.T) {
	r := newMirroringFixture(t)
	r.setDesired(messages.DesiredStopped)
	r.sendInput(fsm.Sealed{Work: r.currentWork(), LastEpoch: 7, ResetEpoch: messages.NoEpoch})
	r.sendInput(fsm.LossObserved{Truncation: fsm.Truncation{From: 5, To: 9, Records: 4, Bytes: 40}})
	require.Equal(t, int32(7), r.shard.Get("m", testPartition, messages.NoOffset).LastMirrorEpoch)

	// Even if the coordinator receives diagnostics in STOPPING, it must keep the epoch.
	w := fsm.NewWrite("m", testPartition)
	w.Diagnostics.TruncatedRecords = 9
	w.Diagnostics.TruncatedFrom = 0
	w.Diagnostics.TruncatedTo = 9
	for _, state := range []messages.State{messages.StateUnknown, messages.StateStopping} {
		w.State = state
		r.shard.Commit(r.shard.Plan([]fsm.Write{w}))
		require.Equal(t, int32(7), r.shard.Get("m", testPartition, messages.NoOffset).LastMirrorEpoch)
	}

	r.epoch++
	r.sendInput(fsm.Lead{Epoch: r.epoch, Desired: r.desired, NowMillis: r.millis})
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepBump, Epoch: r.epoch})
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepAbort})
	r.sendInput(fsm.StepDone{Work: r.currentWork(), Step: fsm.StepReset})
	s := r.shard.Get("m", testPartition, messages.NoOffset)
	require.Equal(t, messages.StateStopped, s.State)
	require.Equal(t, int64(4), s.TruncatedRecords)
	require.Equal(t, int32(7), s.LastMirrorEpoch)
}

func TestStaleResultsAreDropped(t *testing.T) {
	r := newMirroringFixture(t)
	old := r.currentWork()
	r.setDesired(messages.DesiredPaused)
	r.sendInput(fsm.FetcherGone{Work: r.currentWork()})
	r.setDesired(messages.DesiredActive)
	r.path = nil
	r.outputs = nil
	r.sendInput(fsm.Failed{Work: old, Cause: fsm.CauseInternal})
	r.sendInput(fsm.EpochAhead{Work: old, BatchEpoch: 99})
	r.sendInput(fsm.FetcherGone{Work: old})
	r.sendInput(fsm.RetryDue{Timer: 1})
	r.sendInput(fsm.Written{Number: 1})
	require.Empty(t, r.path)
	require.Empty(t, r.outputs)
	require.Equal(t, uint64(5), r.part.View().Stale)
}

func TestInputsWaitForPendingWrite(t *testing.T) {
	r := newMirroringFixture(t)
	r.failCurrentWork(fsm.CauseInternal)
	r.fireRetryTimer()
	r.path = nil
	r.deferWrites = true
	r.sendInput(fsm.Healthy{Work: r.currentWork()})
	r.sendInput(fsm.LossObserved{
		Truncation: fsm.Truncation{From: 8, To: 10, Records: 2}, Gap: fsm.Gap{From: 50, To: 100, AtMillis: 1},
	})
	r.failCurrentWork(fsm.CauseInternal)
	r.setDesired(messages.DesiredStopped)
	require.Len(t, r.deferred, 1, "one write at a time")
	r.deferWrites = false
	r.storeWrite(r.deferred[0])
	// The partition stops. The fetch error, which arrived during the pending write, is dropped.
	require.Equal(t, []string{"STOPPING"}, r.path)
	st := r.shard.Get("m", testPartition, messages.NoOffset)
	require.Equal(t, int64(2), st.TruncatedRecords)
	require.Equal(t, int64(50), st.GapFrom)
}

func TestFencedLeaderStops(t *testing.T) {
	r := newMirroringFixture(t)
	r.storeAsOtherLeader(messages.StateFailed, 90)
	r.deferWrites = true
	r.failCurrentWork(fsm.CauseInternal)
	r.sendInput(fsm.WriteRefused{Number: r.deferred[0].Write.Number, FencedEpoch: true})
	require.Equal(t, []string{"Cancel", "WriteRejected", "Cancel", "ClosePartition", "Unfetch"}, r.outputs)
	require.Equal(t, messages.StateUnknown, r.part.State())
}

func TestRejectedWriteReloadsState(t *testing.T) {
	r := newMirroringFixture(t)
	r.storeAsOtherLeader(messages.StatePausing, messages.NoEpoch)
	r.storeAsOtherLeader(messages.StatePaused, messages.NoEpoch)
	r.path = nil
	r.sendInput(fsm.EpochAhead{Work: r.currentWork(), BatchEpoch: 9})
	require.Equal(t, []string{"MIRRORING"}, r.path, "read again, and resumed from what is stored")
}

func TestReconnectRestartsFetcherAndResignStopsIt(t *testing.T) {
	r := newMirroringFixture(t)
	r.sendInput(fsm.Reconnect{})
	require.Equal(t, []string{"ClosePartition", "Fetch"}, r.outputs)
	r.outputs = nil
	r.sendInput(fsm.Resign{})
	require.Equal(t, []string{"Cancel", "ClosePartition", "Unfetch"}, r.outputs)
	r.outputs = nil
	r.sendInput(fsm.Failed{Work: r.currentWork()})
	r.sendInput(fsm.Recover{})
	r.sendInput(fsm.Resign{})
	require.Empty(t, r.outputs)
}
