package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// coverage counts the seeds that reached each situation, to show that the simulation exercises
// what it is meant to test.
type coverage struct{ seeds map[string]int }

func newCoverage() *coverage { return &coverage{seeds: map[string]int{}} }

func (cov *coverage) add(w *simulation) {
	reached := map[string]bool{}
	for _, c := range w.clusters {
		for p := range simPartitions {
			cov.collectSituations(c, p, reached)
		}
	}
	for what := range reached {
		cov.seeds[what]++
	}
}

// collectSituations reads a partition's __mirror_state records and marks in reached each situation
// that the partition went through, such as a state transition.
func (cov *coverage) collectSituations(c *cluster, p int, reached map[string]bool) {
	was := messages.StateUnknown
	stops := 0
	for _, r := range c.log {
		if r.Kind != mirrorstate.RecordState || r.Partition != topicOf(p) {
			continue
		}
		to := r.State.State
		if to != was {
			reached[was.String()+" -> "+to.String()] = true
		}
		if to == messages.StateStopped && was != to {
			stops++
			reached[fmt.Sprintf("%s stopped %d times", c.name, min(stops, 3))] = true
		}
		if r.State.TruncatedRecords > 0 {
			reached["truncation on "+c.name] = true
		}
		if r.State.GapTo > 0 {
			reached["gap on "+c.name] = true
		}
		was = to
	}
	if c.image[p].desired == messages.DesiredActive && c.source.image[p].desired == messages.DesiredStopped {
		reached["failback to "+c.name] = true
	}
}

// String lists each situation with its number of seeds.
func (cov *coverage) String() string {
	var b strings.Builder
	for _, what := range slices.Sorted(maps.Keys(cov.seeds)) {
		fmt.Fprintf(&b, "\n%6d  %s", cov.seeds[what], what)
	}
	return b.String()
}

// requireComplete fails the test unless the seeds together reached every stored state transition,
// failbacks in both directions, truncations and an offset gap. It checks nothing if fewer than 1000
// seeds ran.
func (cov *coverage) requireComplete(t *testing.T, seeds int) {
	t.Helper()
	if seeds < 1000 {
		return
	}
	for _, from := range messages.States() {
		for _, to := range messages.States() {
			if from != to && fsm.CanTransition(from, to) && cov.seeds[from.String()+" -> "+to.String()] == 0 {
				t.Errorf("no seed went %s -> %s", from, to)
			}
		}
	}
	for _, what := range []string{
		"a stopped 2 times", "b stopped 3 times", "failback to a", "failback to b", "truncation on a",
		"truncation on b", "gap on b",
	} {
		if cov.seeds[what] == 0 {
			t.Errorf("no seed: %s", what)
		}
	}
}
