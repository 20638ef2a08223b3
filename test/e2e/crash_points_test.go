//go:build integration

package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// crashParallel is the number of concurrent runs. Runs spend most of their time waiting.
const crashParallel = 6

// crashCase selects the fault point (a named place in the server's code) at which the node is
// killed, and optionally a second one for after the restart.
type crashCase struct {
	point string // fault point of the first crash; "name:N" crashes the Nth time the node reaches it
	then  string // if set, the fault point at which the restarted node crashes again
}

func (c crashCase) String() string {
	if c.then != "" {
		return c.point + " then " + c.then
	}
	return c.point
}

func (c crashCase) envs() [][]string {
	envs := [][]string{{"KAGAMI_FAULT_POINT=" + c.point}}
	if c.then != "" {
		envs = append(envs, []string{"KAGAMI_FAULT_POINT=" + c.then})
	}
	return envs
}

// TestCrashAtFaultPointDoesNotChangeOutcome kills the node at a fault point, a named place in the
// code between two side effects. The outcome must be the same as without a crash. By default the
// test uses a sample of the fault points. To choose them, set KAGAMI_CRASHPOINTS to "all" or to a
// comma-separated list of name substrings.
func TestCrashAtFaultPointDoesNotChangeOutcome(t *testing.T) {
	for _, row := range []struct {
		crashScenario
		sample int // default number of crash cases to run; a third of them crash the node twice
	}{
		{scenarioLifecycle, 18},
		{scenarioFencing, 6},
		{scenarioPausing, 6},
		{scenarioEpochLookup, 6},
		{scenarioMidTruncation, 6},
		{scenarioTruncations, 9},
		{scenarioOtherCluster, 5},
		{scenarioFiles, 12},
		{scenarioAudit, 5},
	} {
		t.Run(row.name, func(t *testing.T) {
			base, points := runBaseline(t, &row.crashScenario)
			checkCrashCases(t, &row.crashScenario, base,
				chooseCases(points, row.sample, os.Getenv("KAGAMI_CRASHPOINTS")))
		})
	}
}

// baselineRuns caches the crash-free run of each scenario. It needs no lock, because the tests
// that use it are not parallel.
var baselineRuns = map[string]baselineRun{}

type baselineRun struct {
	end    crashOutcome
	points []string
}

// runBaseline runs a scenario without crashes. It returns the outcome, and the fault points that the
// node passed. A fault point is a place in the code at which a crash can be injected. Results are
// cached.
func runBaseline(t *testing.T, s *crashScenario) (end crashOutcome, points []string) {
	t.Helper()
	if r, ok := baselineRuns[s.name]; ok {
		return r.end, slices.Clone(r.points)
	}
	list := filepath.Join(t.TempDir(), "points")
	w, err := runScenario(t, s, []string{"KAGAMI_FAULT_LIST=" + list})
	require.NoError(t, err)
	require.Zero(t, w.crashes)
	require.NoError(t, w.compareWithBaseline(s, w.outcome))
	require.Contains(t, strings.Join(slices.Compact(slices.Clone(w.outcome.States)), " "),
		strings.Join(s.stateSequence, " "))
	b, err := os.ReadFile(list)
	require.NoError(t, err)
	points = strings.Split(strings.TrimSpace(string(b)), "\n")
	baselineRuns[s.name] = baselineRun{w.outcome, points}
	return w.outcome, slices.Clone(points)
}

// checkCrashCases runs the scenario once per crash case and compares each outcome with that of the
// crash-free run.
func checkCrashCases(t *testing.T, s *crashScenario, base crashOutcome, cases []crashCase) {
	t.Helper()
	missed := runCases(t, cases, func(c crashCase) (int, error) {
		w, err := runScenario(t, s, c.envs()...)
		if err == nil {
			err = w.compareWithBaseline(s, base)
		}
		if w == nil {
			return 0, err
		}
		return w.crashes, err
	})
	if len(cases) >= 8 {
		// Tolerate some runs that never reach their fault point, because batching varies between
		// runs.
		require.LessOrEqual(t, len(missed), len(cases)/3, "too many fault points of the baseline were not reached")
	}
}

// runCases calls run concurrently for each crash case and fails the test if run returns an error.
// It returns the cases in which the node never reached the place where it was to crash.
func runCases(t *testing.T, cases []crashCase, run func(c crashCase) (crashes int, err error)) (missed []string) {
	t.Helper()
	var work sync.WaitGroup
	var mu sync.Mutex
	failed := 0
	slots := make(chan struct{}, crashParallel)
	for _, c := range cases {
		slots <- struct{}{}
		work.Go(func() {
			defer func() { <-slots }()
			begun := time.Now()
			crashes, err := run(c)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil:
				failed++
				t.Errorf("crash at %s: %v\nrepeat it with KAGAMI_CRASHPOINTS=%q", c, err, c.point)
			case crashes == 0:
				missed = append(missed, c.String())
			case testing.Verbose():
				t.Logf("%s: %d crashes, %s", c, crashes, time.Since(begun).Round(time.Millisecond))
			}
		})
	}
	work.Wait()
	t.Logf("%d runs, %d failed, %d didn't reach their point: %v", len(cases), failed, len(missed), missed)
	return missed
}

// chooseCases selects crash cases from the fault points that the crash-free run passed. filter is
// the value of KAGAMI_CRASHPOINTS: "all", a list of name substrings, or empty for an evenly spaced
// sample of the given size. Some cases crash twice at the same point during a failover.
func chooseCases(points []string, sample int, filter string) []crashCase {
	stops := stopPoints(points)
	var cases []crashCase
	if filter == "" {
		for _, p := range sampleEvenly(points, sample-sample/3) {
			cases = append(cases, crashCase{point: p})
		}
		for _, p := range sampleEvenly(stops, sample/3) {
			cases = append(cases, crashCase{point: p, then: faultPointName(p)})
		}
		return cases
	}
	for _, p := range points {
		if isPointSelected(p, filter) {
			cases = append(cases, crashCase{point: p})
		}
	}
	for _, p := range stops {
		if isPointSelected(p, filter) {
			cases = append(cases, crashCase{point: p, then: faultPointName(p)})
		}
	}
	return cases
}

// isPointSelected reports whether filter is "all" or lists a substring of the fault point's name.
// The substrings are separated by commas.
func isPointSelected(point, filter string) bool {
	return filter == "all" || slices.ContainsFunc(strings.Split(filter, ","), func(part string) bool {
		return strings.Contains(point, part)
	})
}

func faultPointName(point string) string {
	name, _, _ := strings.Cut(point, ":")
	return name
}

// sampleEvenly returns n evenly spaced points.
func sampleEvenly(points []string, n int) (some []string) {
	n = min(n, len(points))
	for i := range n {
		some = append(some, points[(2*i+1)*len(points)/(2*n)])
	}
	return some
}

// stopPoints returns the fault points that the node passed during a stop, from storing STOPPING to
// storing STOPPED. It keeps only the points in the partition actor, the journal and the
// coordinator.
func stopPoints(points []string) (out []string) {
	begin := "partition.PersistWrite(" + messages.StateStopping.String() + ").before"
	end := "partition.PersistWrite(" + messages.StateStopped.String() + ").after"
	stopping := false
	for _, p := range points {
		name := faultPointName(p)
		stopping = stopping || name == begin
		if stopping && slices.ContainsFunc([]string{"partition.", "journal.data.", "coordinator."},
			func(prefix string) bool { return strings.HasPrefix(p, prefix) }) {
			out = append(out, p)
		}
		stopping = stopping && name != end
	}
	return out
}
