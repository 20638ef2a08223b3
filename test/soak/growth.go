package soak

import "slices"

// growth reports whether the samples of a resource stay flat. It ignores their first quarter, in which
// caches and logs fill, and returns the medians of the second and the last quarter. Recoveries cause
// peaks, so it reports growth only if three in four late samples exceed the early median by more than a
// fifth plus slack. It needs at least four samples.
func growth(samples []float64, slack float64) (early, late float64, flat bool) {
	n := len(samples) / 4
	second, last := slices.Sorted(slices.Values(samples[n:2*n])), slices.Sorted(slices.Values(samples[len(samples)-n:]))
	return second[n/2], last[n/2], last[n/4] <= second[n/2]*1.2+slack
}
