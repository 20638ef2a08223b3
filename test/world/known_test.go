package world

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/protection"
	"kagami/test/virtual"
)

// knownFailure is a fault of the product that scenarios tolerate until it is fixed.
type knownFailure struct {
	name      string
	matches   func(violation) bool // as narrowly as the facts allow
	reproduce func(*world)
}

// knownFailures is the only place that excuses a violation. When you fix one, remove its entry and keep its
// reproduction as a test.
func knownFailures() []knownFailure {
	return []knownFailure{
		{
			name: "a switchover lets a group skip the records below the start position",
			matches: func(v violation) bool {
				if v.rule != ruleCommand || v.move == nil || !v.move.planned || v.topic != "" || v.team == nil {
					return false
				}
				below, _ := protection.Find(v.move.status.Findings, "below-start")
				return slices.Contains(below.Groups, v.team.group())
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
				w.wait(6 * time.Second)
				red.pauseCopier(untilRepaired)
				w.wait(5 * time.Second)
				w.protectFrom("latest")
				w.wait(5 * time.Second)
				(&move{to: w.b, teams: w.teams}).switchOver(false)
			},
		},
	}
}

// TestKnownFailuresStillOccur keeps the list free of fixed faults, and shows that the oracle detects them.
func TestKnownFailuresStillOccur(t *testing.T) {
	t.Parallel()
	for _, known := range knownFailures() {
		t.Run(known.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newWorld(t, 1)
				known.reproduce(w)
				require.True(t, w.sawKnown[known.name], "remove it from the known failures if it is fixed")
			})
		})
	}
}
