//go:build integration

package simjournal

import (
	"strings"
	"testing"
)

// faultSeeds limits the seeds tried to detect one injected fault.
const faultSeeds = 1000

func TestReplicasConvergeForManySeeds(t *testing.T) { runSeeds(t, 800) }

// Disabling any one safety rule must cause a violation in some seed. This shows that the rule is
// needed and that the simulation can detect its absence.
func TestJournalSimulationDetectsInjectedBugs(t *testing.T) {
	for _, tc := range []struct {
		name  string
		fault faults
		shows string // A fragment of the expected violation.
		from  uint64 // The first seed to try. Update it if the model changes.
	}{
		{"no generation", faults{noGeneration: true}, "took effect after it was reported", 0},
		{"no base", faults{noBase: true}, "built on a log that", 0},
		{"no base for a truncation", faults{noTruncationBase: true}, "timed out and then removed an append", 0},
		{"no checkpoint before a truncation", faults{noCheckpoint: true}, "\n not ", 0},
		{"trim one too far", faults{trimTooFar: true}, "finds a hole", 0},
		{"copy at the wrong position", faults{wrongCopy: true}, "\n not ", 0},
		{"every fresh replica is new", faults{alwaysNew: true}, "\n not ", 0},
		{"stale checkpoint overwrites a newer one", faults{staleCheckpoint: true}, "\n not ", 0},
		{"shards before the metadata", faults{oldMetadata: true}, "skips an operation", 0},
		{"old operations not buffered", faults{dropOldOperations: true}, "\n not ", 0},
		{"complete before the buffer is applied", faults{completeTooEarly: true}, "\n not ", 5500},
		{"baseline durable too late", faults{lateBaseline: true}, "to a log that ends at", 0},
		{"the only replica is abandoned", faults{abandonOnlyReplica: true}, "doesn't settle", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			broken := 0
			for seed := tc.from; seed < tc.from+faultSeeds; seed++ {
				w := runSeed(seed, tc.fault, simSteps, false)
				if w.violation == "" {
					continue
				}
				broken++
				if strings.Contains(w.violation, tc.shows) {
					t.Logf("seed %d (after %d other violations): %s", seed, broken-1, w.violation)
					return
				}
			}
			t.Fatalf("not detected in %d seeds starting at %d; %d had other violations", faultSeeds, tc.from, broken)
		})
	}
}
