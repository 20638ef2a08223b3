package world

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/virtual"
)

// knownFailure is a fault of the product that scenarios tolerate until it is fixed.
type knownFailure struct {
	name      string
	matches   func(violation) bool // as narrowly as the facts allow
	reproduce func(*world)
}

// knownFailures excuses the violations that are faults. When you fix one, remove its entry and keep its
// reproduction as a test.
func knownFailures() []knownFailure { return []knownFailure{} }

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
