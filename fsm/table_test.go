package fsm

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/messages"
)

var update = flag.Bool("update", false, "rewrite golden files")

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := "testdata/" + name
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	if d := cmp.Diff(string(want), got); d != "" {
		t.Errorf("%s is not up to date (go test ./fsm -update): %s", path, d)
	}
}

func TestValidate(t *testing.T) {
	require.NoError(t, Validate())
}

func TestValidateFindsFaults(t *testing.T) {
	good := Transition{Name: "x", From: states{sUnknown}, On: events{EventActive}, If: always, To: sTruncation, Persist: PersistState, Why: "w"}
	tests := map[string]struct {
		change func(*Transition)
		want   string
	}{
		"no reason":        {func(r *Transition) { r.Why = "" }, "doesn't say why"},
		"no guard":         {func(r *Transition) { r.If = Guard{} }, "no guard"},
		"unknown state":    {func(r *Transition) { r.To = 9 }, "unknown state"},
		"unknown event":    {func(r *Transition) { r.On = events{99} }, "unknown event"},
		"unknown effect":   {func(r *Transition) { r.Then = effects{99} }, "unknown effect"},
		"act too early":    {func(r *Transition) { r.Before = effects{StartTruncation} }, "before the record"},
		"not stored":       {func(r *Transition) { r.Persist = PersistNothing }, "stores nothing"},
		"paused to cut":    {func(r *Transition) { r.From = states{sPaused} }, "PAUSED never"},
		"stopped to fetch": {func(r *Transition) { r.From, r.To = states{sStopped}, sMirroring }, "STOPPED never"},
		"unknown to stop":  {func(r *Transition) { r.To = sStopping }, "UNKNOWN never"},
		"row twice":        {func(r *Transition) { r.From = states{sUnknown, sUnknown} }, "repeats row"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			row := good
			tt.change(&row)
			err := validate([]Transition{row})
			require.ErrorContains(t, err, tt.want)
		})
	}
}

// allFacts is every combination of facts that a guard can tell apart.
func allFacts() []Facts {
	var out []Facts
	for _, d := range []messages.Desired{messages.DesiredNone, messages.DesiredActive, messages.DesiredPaused, messages.DesiredStopped} {
		for _, p := range messages.States() {
			for bits := range 1 << 7 {
				f := Facts{Desired: d, Previous: p, Attempts: 3, Limit: 10}
				f.LogEmpty, f.Converged, f.EpochRaised = bits&1 != 0, bits&2 != 0, bits&4 != 0
				f.ResetAcked, f.StopFailed, f.AllStopped = bits&8 != 0, bits&16 != 0, bits&32 != 0
				if bits&64 != 0 {
					f.Attempts = 10
				}
				out = append(out, f)
			}
		}
	}
	return out
}

// TestD01EveryStateEveryEvent: for every pair under all facts there is at most
// one row, the machine agrees with it, and everything else is refused and moves
// nothing. Which rows a pair can take is the golden file.
func TestD01EveryStateEveryEvent(t *testing.T) {
	facts := allFacts()
	var got strings.Builder
	for _, from := range messages.States() {
		for _, on := range Events() {
			taken := map[string]messages.State{}
			for _, f := range facts {
				var matching []string
				for i := range transitions {
					if transitions[i].matches(from, on, f) {
						matching = append(matching, transitions[i].Name)
					}
				}
				require.LessOrEqual(t, len(matching), 1, "%s %s %+v: rows %v", from, on, f, matching)
				if row := find(from, on, f); row != nil {
					taken[row.Name] = row.To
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
	golden(t, "pairs.txt", got.String())
}

func TestD01MachineAsksAndStays(t *testing.T) {
	for _, from := range messages.States() {
		for _, on := range Events() {
			for _, f := range allFacts()[:256] {
				m := NewMachine(from)
				tr, err := m.Ask(on, f)
				require.Equal(t, from, m.State(), "a question moves nothing")
				row := find(from, on, f)
				if row == nil {
					require.ErrorIs(t, err, ErrRefused)
					continue
				}
				require.NoError(t, err)
				require.Equal(t, row.To, tr.To)
				m.Set(tr.To)
				require.Equal(t, row.To, m.State())
			}
		}
	}
}

// TestD01Rows are the pairs of states.md in its own words.
func TestD01Rows(t *testing.T) {
	active, paused, stopped := messages.DesiredActive, messages.DesiredPaused, messages.DesiredStopped
	tests := []struct {
		from  messages.State
		on    Event
		facts Facts
		to    messages.State // StateUnknown: refused
		row   string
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
			tr, err := m.Ask(tt.on, tt.facts)
			if tt.row == "" {
				require.ErrorIs(t, err, ErrRefused)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tt.to, tr.To)
			require.Equal(t, tt.row, tr.Transition.Name)
		})
	}
}

func TestLooplabRefusesUnlisted(t *testing.T) {
	r := newRunner()
	_, err := r.ask(sPaused, &transitions[1], EventActive)
	require.ErrorIs(t, err, ErrRefused)
	// The runner isn't jammed by it.
	to, err := r.ask(sStopped, &transitions[1], EventActive)
	require.NoError(t, err)
	require.Equal(t, sTruncation, to)
	require.False(t, errors.Is(err, ErrRefused))
}

func TestDiagram(t *testing.T) {
	golden(t, "states.mmd", Mermaid())
	golden(t, "table.md", Markdown())
}

// TestDesiredVersusStored is every wish x state x reason; the golden file is the
// table of states.md with one column per reason.
func TestDesiredVersusStored(t *testing.T) {
	var got strings.Builder
	for _, d := range []messages.Desired{messages.DesiredStopped, messages.DesiredPaused, messages.DesiredActive, messages.DesiredNone} {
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
				for _, why := range []Reason{ReasonLeader, ReasonDesired, ReasonRead, ReasonDone} {
					what := "-"
					if e, ok := Evaluate(d, s, fromStop, why); ok {
						what = e.String()
						// Whatever the wish asks for has a row.
						f := Facts{Desired: d, Previous: sMirroring, StopFailed: fromStop}
						require.NotNil(t, find(s, e, f), "%s in %s", e, s)
					}
					fmt.Fprintf(&got, " %-15s |", what)
				}
				got.WriteString("\n")
			}
		}
	}
	golden(t, "desired.txt", got.String())
}

func BenchmarkAsk(b *testing.B) {
	m := NewMachine(sMirroring)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := m.Ask(EventPaused, Facts{}); err != nil {
			b.Fatal(err)
		}
	}
}
