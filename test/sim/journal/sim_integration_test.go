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
// needed and that the simulation can detect its absence. TestRulesHoldInRareSchedules covers the
// rules whose absence few random seeds expose.
func TestJournalSimulationDetectsInjectedBugs(t *testing.T) {
	for _, tc := range []struct {
		name  string
		fault faults
		shows string // A substring of the violation that the deliberate bug must cause.
	}{
		{"no generation", faults{noGeneration: true}, "took effect after it was reported"},
		{"no base", faults{noBase: true}, "built on a log that"},
		{"no checkpoint before a truncation", faults{noCheckpoint: true}, "\n not "},
		{"trim one too far", faults{trimTooFar: true}, "finds a hole"},
		{"copy at the wrong position", faults{wrongCopy: true}, "\n not "},
		{"every fresh replica is new", faults{alwaysNew: true}, "\n not "},
		{"stale checkpoint overwrites a newer one", faults{staleCheckpoint: true}, "\n not "},
		{"shards before the metadata", faults{oldMetadata: true}, "skips an operation"},
		{"baseline durable too late", faults{lateBaseline: true}, "doesn't settle"},
		{"the only replica is abandoned", faults{abandonOnlyReplica: true}, "doesn't settle"},
		{"failed replica does not pin the journal", faults{noPin: true}, "doesn't settle"},
		{"no rollback after a lost write", faults{noRollBack: true}, "to a log that ends at"},
		{"operations are carried over one trim only", faults{carryOnce: true}, "doesn't settle"},
		{"a slot is staged twice", faults{stageTwice: true}, "which it had acknowledged"},
		{"transfer from another generation", faults{stageAnyGeneration: true}, "which it had acknowledged"},
		{"acknowledgement before the sync", faults{acknowledgeUnsynced: true}, "which it had acknowledged"},
		{"tail is not saved", faults{noTail: true}, "which it had acknowledged"},
		{"second recovery overwrites the tail", faults{overwriteTail: true}, "which it had acknowledged"},
		{"tail is deleted early", faults{deleteTailEarly: true}, "which it had acknowledged"},
		{"replayed claim deletes the tail", faults{generationDeletesTail: true}, "which it had acknowledged"},
		{"log start above the checkpoint", faults{startAboveCheckpoint: true}, "which it had acknowledged"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			broken := 0
			for seed := range uint64(faultSeeds) {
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
			t.Fatalf("not detected in %d seeds; %d had other violations", faultSeeds, broken)
		})
	}
}
