package fsm

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/sample"
)

var update = flag.Bool("update", false, "rewrite golden files")

func checkGolden(t *testing.T, path, got string) {
	t.Helper()
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	if d := cmp.Diff(string(want), got); d != "" {
		t.Errorf("%s is not up to date (go test ./fsm -update): %s", path, d)
	}
}

func TestTransitionTableIsValid(t *testing.T) {
	require.NoError(t, validateTable(transitions))
}

func TestMalformedTransitionsFailValidation(t *testing.T) {
	good := Transition{
		Name: "x", From: states{sUnknown}, On: events{EventActive}, If: always, To: sTruncation,
		Persist: PersistState, Why: "w",
	}
	tests := map[string]struct {
		change func(*Transition)
		want   string
	}{
		"no reason":            {func(r *Transition) { r.Why = "" }, "doesn't say why"},
		"no guard":             {func(r *Transition) { r.If = Guard{} }, "no guard"},
		"unknown state":        {func(r *Transition) { r.To = 9 }, "unknown state"},
		"unknown event":        {func(r *Transition) { r.On = events{99} }, "unknown event"},
		"unknown effect":       {func(r *Transition) { r.Then = effects{99} }, "unknown effect"},
		"act too early":        {func(r *Transition) { r.Before = effects{StartTruncation} }, "before the record"},
		"not stored":           {func(r *Transition) { r.Persist = PersistNothing }, "stores nothing"},
		"paused to truncation": {func(r *Transition) { r.From = states{sPaused} }, "PAUSED never"},
		"stopped to fetch": {func(r *Transition) {
			r.From = states{sStopped}
			r.To = sMirroring
		}, "STOPPED never"},
		"unknown to stop":      {func(r *Transition) { r.To = sStopping }, "UNKNOWN never"},
		"duplicate transition": {func(r *Transition) { r.From = states{sUnknown, sUnknown} }, "duplicates"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			transition := good
			tt.change(&transition)
			err := validateTable([]Transition{transition})
			require.ErrorContains(t, err, tt.want)
		})
	}
}

// allFacts returns every combination of facts that guards can distinguish.
func allFacts() []Facts {
	var out []Facts
	for _, d := range []messages.Desired{
		messages.DesiredNone, messages.DesiredActive, messages.DesiredPaused, messages.DesiredStopped,
	} {
		for _, p := range messages.States() {
			for bits := range 1 << 7 {
				f := Facts{Desired: d, Previous: p, Attempts: 3, Limit: 10}
				f.LogEmpty = bits&1 != 0
				f.Converged = bits&2 != 0
				f.EpochRaised = bits&4 != 0
				f.ResetAcked = bits&8 != 0
				f.StopFailed = bits&16 != 0
				f.AllStopped = bits&32 != 0
				if bits&64 != 0 {
					f.Attempts = 10
				}
				out = append(out, f)
			}
		}
	}
	return out
}

// At most one transition may match any state, event and facts. The golden file lists the
// transitions that each pair of state and event can take.
func TestTransitionsAreUnambiguous(t *testing.T) {
	facts := allFacts()
	var got strings.Builder
	for _, from := range messages.States() {
		for on := EventActive; on <= EventReenter; on++ {
			taken := map[string]messages.State{}
			for _, f := range facts {
				var matching []string
				for i := range transitions {
					if transitions[i].matches(from, on, f) {
						matching = append(matching, transitions[i].Name)
					}
				}
				if len(matching) > 1 {
					t.Fatalf("%s %s %+v: transitions %v", from, on, f, matching)
				}
				if transition := expectedTransition(from, on, f); transition != nil {
					taken[transition.Name] = transition.To
				}
			}
			fmt.Fprintf(&got, "%-14s | %-15s |", from, on)
			if len(taken) == 0 {
				got.WriteString(" refused\n")
				continue
			}
			for i := range transitions {
				if to, ok := taken[transitions[i].Name]; ok {
					fmt.Fprintf(&got, " %s -> %s (%s);", transitions[i].Name, to, transitions[i].Persist)
				}
			}
			got.WriteString("\n")
		}
	}
	checkGolden(t, "testdata/pairs.txt", got.String())
}

func TestMachineMovesOnlyOnCommit(t *testing.T) {
	facts := allFacts()[:sample.Count(256)]
	for _, from := range messages.States() {
		for on := EventActive; on <= EventReenter; on++ {
			for _, f := range facts {
				m := NewMachine(from)
				tr, err := m.Propose(on, f)
				require.Equal(t, from, m.State(), "Propose must not change the state")
				transition := expectedTransition(from, on, f)
				if transition == nil {
					require.ErrorIs(t, err, ErrRefused)
					continue
				}
				require.NoError(t, err)
				require.Equal(t, transition.To, tr.To)
				m.Commit(tr)
				require.Equal(t, transition.To, m.State())
			}
		}
	}
}

func TestEventsSelectExpectedTransitions(t *testing.T) {
	active := messages.DesiredActive
	paused := messages.DesiredPaused
	stopped := messages.DesiredStopped
	tests := []struct {
		from       messages.State
		on         Event
		facts      Facts
		to         messages.State
		transition string
	}{
		{sUnknown, EventActive, Facts{}, sTruncation, "start"},
		{sUnknown, EventPaused, Facts{}, sTruncation, "start"},
		{sStopped, EventActive, Facts{}, sTruncation, "start-after-stop"},
		{sTruncation, EventAligned, Facts{}, sUnknown, ""},
		{sTruncation, EventAligned, Facts{Converged: true}, sMirroring, "finish-truncation"},
		{sTruncation, EventError, Facts{}, sFailed, "fail-truncation"},
		{sMirroring, EventEpochAhead, Facts{}, sFencing, "begin-epoch-bump"},
		{sFencing, EventEpochRaised, Facts{}, sUnknown, ""},
		{sFencing, EventEpochRaised, Facts{EpochRaised: true}, sMirroring, "finish-epoch-bump"},
		{sFencing, EventError, Facts{}, sFailed, "fail-epoch-bump"},
		{sMirroring, EventPaused, Facts{}, sPausing, "pause"},
		{sPausing, EventFetcherGone, Facts{}, sPaused, "finish-pause"},
		{sPaused, EventActive, Facts{}, sMirroring, "resume"},
		{sTruncation, EventStopped, Facts{}, sStopping, "stop"},
		{sFencing, EventStopped, Facts{}, sStopping, "stop"},
		{sMirroring, EventStopped, Facts{}, sStopping, "stop"},
		{sPausing, EventStopped, Facts{}, sStopping, "stop"},
		{sPaused, EventStopped, Facts{}, sStopping, "stop"},
		{sFailed, EventStopped, Facts{Previous: sMirroring}, sStopping, "stop-after-failure"},
		{sFailed, EventStopped, Facts{Previous: sStopping}, sUnknown, ""},
		{sFailed, EventStopped, Facts{Previous: sTruncation, StopFailed: true}, sUnknown, ""},
		{sStopping, EventStopDone, Facts{}, sUnknown, ""},
		{sStopping, EventStopDone, Facts{ResetAcked: true}, sStopped, "finish-stop"},
		{sStopping, EventError, Facts{}, sFailed, "fail-stop"},
		{sMirroring, EventError, Facts{}, sFailed, "fail"},
		{sStopped, EventError, Facts{}, sUnknown, ""},
		{sUnknown, EventError, Facts{}, sUnknown, ""},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sTruncation}, sTruncation, "retry-truncation"},
		{sFailed, EventRetry, Facts{Desired: paused, Previous: sTruncation}, sTruncation, "retry-truncation"},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sFencing}, sFencing, "retry-epoch-bump"},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sMirroring}, sMirroring, "retry-mirroring"},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sPaused}, sMirroring, "retry-mirroring"},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sUnknown}, sMirroring, "retry-mirroring"},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sPausing}, sPausing, "retry-unfinished-pause"},
		{sFailed, EventRetry, Facts{Desired: active, Previous: sStopping}, sStopping, "retry-unfinished-stop"},
		{sFailed, EventRetry, Facts{Desired: stopped, Previous: sStopping}, sStopping, "retry-stop"},
		{sFailed, EventRetry, Facts{Desired: paused, Previous: sMirroring}, sPausing, "retry-pause"},
		{sFailed, EventRetry, Facts{Desired: active, Attempts: 10, Limit: 10}, sFailed, "give-up"},
		{sMirroring, EventReenter, Facts{}, sMirroring, "reenter-mirroring"},
		{sStopped, EventMirrorDeleted, Facts{}, sUnknown, ""},
		{sUnknown, EventStopped, Facts{LogEmpty: true}, sStopped, "stop-empty-log"},
		{sUnknown, EventStopped, Facts{}, sStopping, "stop-without-state"},
		{sFailed, EventRecover, Facts{Attempts: 10, Limit: 10}, sFailed, "reset-attempts"},
		{sPaused, EventSourceChanged, Facts{}, sFailed, "hold"},
		{sStopping, EventSourceChanged, Facts{}, sUnknown, ""},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprintf("%s in %s", tt.on, tt.from), func(t *testing.T) {
			m := NewMachine(tt.from)
			tr, err := m.Propose(tt.on, tt.facts)
			if tt.transition == "" {
				require.ErrorIs(t, err, ErrRefused)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tt.to, tr.To)
			require.Equal(t, tt.transition, tr.Transition.Name)
		})
	}
}

func TestMachineAcceptsEventsAfterARefusal(t *testing.T) {
	m := NewMachine(sStopped)
	for _, on := range []Event{EventAligned, EventMirrorDeleted} {
		_, err := m.Propose(on, Facts{})
		require.ErrorIs(t, err, ErrRefused)
	}
	change, err := m.Propose(EventActive, Facts{})
	require.NoError(t, err)
	require.Equal(t, sTruncation, change.To)
}

func TestPartitionReleasesStateMachineWhenIdle(t *testing.T) {
	p := NewPartition("m", messages.TopicPartition{Topic: "t"}, messages.NoOffset)
	p.Step(Lead{Epoch: 1, Desired: messages.DesiredActive}, Env{})
	p.Step(Loaded{State: messages.UnknownPartitionState()}, Env{})
	machine := p.machine.active
	require.Equal(t, "UNKNOWN", machine.Current(), "the new state is not persisted yet")

	p.Step(Written{Number: p.writeNumber}, Env{})
	require.Equal(t, "LOG_TRUNCATION", machine.Current())

	p.Step(Truncated{Work: p.work}, Env{})
	p.Step(Converged{Work: p.work}, Env{})
	p.Step(Written{Number: p.writeNumber}, Env{})
	require.Equal(t, "MIRRORING", machine.Current())
	require.Nil(t, p.machine.active)
	require.Equal(t, sMirroring, p.State())
}

func (tr *Transition) matches(from messages.State, on Event, f Facts) bool {
	return slices.Contains(tr.From, from) && slices.Contains(tr.On, on) && tr.If.Holds(f)
}

// expectedTransition searches the table directly, as an independent check of Machine.
func expectedTransition(from messages.State, on Event, f Facts) *Transition {
	for i := range transitions {
		if transitions[i].matches(from, on, f) {
			return &transitions[i]
		}
	}
	return nil
}

// The golden file has one line per desired and stored state, and one column per Reason.
func TestEvaluateSelectsEventForEveryDesiredAndStoredState(t *testing.T) {
	var got strings.Builder
	for _, d := range []messages.Desired{
		messages.DesiredStopped, messages.DesiredPaused, messages.DesiredActive, messages.DesiredNone,
	} {
		for _, s := range messages.States() {
			for _, fromStop := range []bool{false, true} {
				if fromStop && s != sFailed {
					continue
				}
				name := s.String()
				if fromStop {
					name += " from stop"
				}
				fmt.Fprintf(&got, "%-8s | %-18s |", d, name)
				for _, reason := range []Reason{ReasonLeader, ReasonDesired, ReasonRead, ReasonDone} {
					what := "-"
					if e, ok := Evaluate(d, s, fromStop, reason); ok {
						what = e.String()
						// Evaluate must only return events that the table accepts.
						f := Facts{Desired: d, Previous: sMirroring, StopFailed: fromStop}
						require.NotNil(t, expectedTransition(s, e, f), "%s in %s", e, s)
					}
					fmt.Fprintf(&got, " %-15s |", what)
				}
				got.WriteString("\n")
			}
		}
	}
	checkGolden(t, "testdata/desired.txt", got.String())
}

func BenchmarkPropose(b *testing.B) {
	m := NewMachine(sMirroring)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := m.Propose(EventPaused, Facts{}); err != nil {
			b.Fatal(err)
		}
	}
}
