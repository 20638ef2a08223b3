package fsm_test

import (
	"testing"

	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// FuzzTable feeds a partition arbitrary inputs, including stale and impossible ones. It checks
// that at most one write is in flight, that every state change is in the table, that no work
// starts before its state is persisted, and that the coordinator never rejects a write from the
// only leader.
func FuzzTable(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10})
	f.Add([]byte{0, 2, 3, 22, 8, 9, 21, 8, 4, 20, 8})
	f.Add([]byte{0, 2, 3, 24, 10, 12, 8, 13, 8, 14, 15, 8})
	f.Fuzz(func(t *testing.T, script []byte) {
		p := fsm.NewPartition("m", testPartition, messages.NoOffset)
		s := mirrorstate.NewShard(1)
		env := fsm.Env{Policy: fsm.RetryPolicy{MaxAttempts: 3}, Random: 0.5}
		var inFlight []fsm.Write
		var timer uint32
		epoch := int32(5)
		state := p.State()
		take := func(outs []fsm.Output, persisted bool) {
			for _, o := range outs {
				switch o := o.(type) {
				case fsm.PersistWrite:
					inFlight = append(inFlight, o.Write)
				case fsm.Moved:
					if o.From != state || !fsm.CanTransition(o.From, o.To) || !persisted {
						t.Fatalf("moved %s -> %s in %s", o.From, o.To, state)
					}
					state = o.To
				case fsm.SetTimer:
					timer = o.Timer
				case fsm.Align, fsm.Fetch, fsm.RaiseEpoch, fsm.OpenPartition:
					if len(inFlight) > 0 {
						t.Fatalf("%T before the write is stored", o)
					}
				}
			}
			if len(inFlight) > 1 {
				t.Fatal("two writes in flight")
			}
			state = p.State()
		}
		for _, b := range script {
			in := fuzzInput(b, p, timer, &epoch)
			switch {
			case b%32 == 8 && len(inFlight) > 0:
				plan := s.Plan(inFlight)
				if err := plan.Results[0].Err; err != nil {
					t.Fatalf("refused: %v", err)
				}
				s.Commit(plan)
				w := inFlight[0]
				inFlight = nil
				take(p.Step(fsm.Written{
					Number: w.Number, Previous: plan.Results[0].Previous, Attempt: plan.Results[0].Attempt,
				}, env), true)
				continue
			case b%32 == 0 || b%32 == 1:
				take(p.Step(in, env), false)
				state = p.State()
				inFlight = nil
				take(p.Step(fsm.Loaded{
					State:  s.Read("m", testPartition, messages.NoOffset, p.View().LeaderEpoch, p.LastWriteNumber()),
					Ticket: 1,
				}, env), false)
				continue
			}
			take(p.Step(in, env), false)
		}
	})
}

// fuzzInput decodes one byte into an input. Bytes above 128 produce an outdated Work number, which
// makes the input look like the late result of cancelled work.
func fuzzInput(b byte, p *fsm.Partition, timer uint32, epoch *int32) fsm.Input {
	work := p.CurrentWork()
	if b > 128 {
		work--
	}
	switch b % 32 {
	case 0:
		p.Step(fsm.Resign{}, fsm.Env{})
		return fsm.Lead{Epoch: *epoch, Desired: messages.DesiredActive}
	case 1:
		p.Step(fsm.Resign{}, fsm.Env{})
		return fsm.Lead{Epoch: *epoch, Desired: messages.DesiredStopped}
	case 2:
		return fsm.Truncated{Work: work, Truncation: fsm.Truncation{From: 1, To: 3, Records: 2}}
	case 3:
		return fsm.Converged{Work: work, Convergence: fsm.Convergence{Assigned: 1}}
	case 4:
		return fsm.Failed{Work: work, Cause: fsm.CauseConnection, Text: "x"}
	case 5:
		return fsm.Healthy{Work: work}
	case 6:
		return fsm.EpochAhead{Work: work, BatchEpoch: 9}
	case 7:
		return fsm.Raised{Work: work, Epoch: 20, Min: 19}
	case 9:
		return fsm.FetcherGone{Work: work}
	case 10:
		return fsm.Sealed{Work: work, LastEpoch: 3, ResetEpoch: messages.NoEpoch}
	case 11:
		return fsm.Sealed{Work: work, LastEpoch: 3, ResetEpoch: 9}
	case 12:
		return fsm.StepDone{Work: work, Step: fsm.StepBump, Epoch: 6}
	case 13:
		return fsm.StepDone{Work: work, Step: fsm.StepAbort}
	case 14:
		return fsm.StepDone{Work: work, Step: fsm.StepReset}
	case 15:
		return fsm.RetryDue{Timer: timer}
	case 16:
		return fsm.Recover{}
	case 17:
		return fsm.Fault{Hold: messages.HoldSourceChanged, Text: "x"}
	case 18:
		return fsm.Refreshed{OK: true}
	case 19:
		return fsm.Refreshed{OK: b > 128}
	case 20:
		return fsm.DesiredChanged{Desired: messages.DesiredActive}
	case 21:
		return fsm.DesiredChanged{Desired: messages.DesiredPaused}
	case 22:
		return fsm.DesiredChanged{Desired: messages.DesiredStopped}
	case 23:
		return fsm.LossObserved{Truncation: fsm.Truncation{From: 1, To: 2, Records: 1}, Gap: fsm.Gap{From: 2, To: 3}}
	case 24:
		return fsm.Reconnect{}
	case 25:
		return fsm.PolicyChanged{}
	case 26:
		return fsm.Fault{Hold: messages.HoldTopicMismatch, Text: "x"}
	case 27:
		return fsm.FaultCleared{}
	case 28:
		return fsm.Failed{Work: work, Cause: fsm.CauseInternal, Text: "x"}
	default:
		*epoch++
		return fsm.Lead{Epoch: *epoch, Desired: p.View().Desired}
	}
}
