package soak

import "slices"

// growth reports whether the samples of a resource stay flat instead of growing. It ignores the
// first quarter of the samples, during which caches and logs fill up. early and late are the
// medians of the second and the last quarter. To tolerate peaks during recoveries, flat is false
// only if three quarters of the last quarter's samples exceed 1.2*early + slack. growth needs at
// least four samples.
func growth(samples []float64, slack float64) (early, late float64, flat bool) {
	n := len(samples) / 4
	second := slices.Sorted(slices.Values(samples[n : 2*n]))
	last := slices.Sorted(slices.Values(samples[len(samples)-n:]))
	return second[n/2], last[n/2], last[n/4] <= second[n/2]*1.2+slack
}
