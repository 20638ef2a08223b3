// Package sample reduces the repetition in a test under go test -short, which "make test" uses. Without that flag, as
// in "make test-full" and the landing gate, every function here selects everything.
//
// Use it for further seeds, crash points and variants of one scenario, and never for the only test of a feature. The
// selection is the same in every run. It is apart from package testkit, so that tests of pure code link no Kafka
// client.
package sample

import (
	"cmp"
	"maps"
	"slices"
	"testing"
)

// Stride returns the step of a loop over crash points or positions: 1, or 11 in a short run. A prime rarely falls into
// step with a sequence that repeats.
func Stride() int {
	if testing.Short() {
		return 11
	}
	return 1
}

// Count returns how many seeds or repetitions to run: full, or a tenth of that, rounded up, in a short run.
func Count[N ~int | ~uint64](full N) N {
	if testing.Short() {
		return (full + 9) / 10
	}
	return full
}

// Values returns the variants of a scenario, or only the first in a short run. There must be at least one.
func Values[V any](variants []V) []V {
	if testing.Short() {
		return variants[:1]
	}
	return variants
}

// Rows is like [Values] for a map. A short run gets the row with the lowest key.
func Rows[K cmp.Ordered, V any](variants map[K]V) map[K]V {
	if testing.Short() {
		first := slices.Min(slices.Collect(maps.Keys(variants)))
		return map[K]V{first: variants[first]}
	}
	return variants
}

// Skip leaves a test out of a short run. coveredBy names a test that checks the same feature there.
func Skip(tb testing.TB, coveredBy string) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("make test-full runs this test; a short run has " + coveredBy)
	}
}
