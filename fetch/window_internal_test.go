package fetch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFetchWindowAdaptsToLatencyWithinLimits(t *testing.T) {
	const base, limit = 1 << 20, 32 << 20
	far, near := 100*time.Millisecond, time.Millisecond
	w := window{limit: limit, scale: 1}
	require.EqualValues(t, base, w.size(base))
	w.adjust(true, near, 2*near)
	require.EqualValues(t, base, w.size(base), "low latency does not grow the window")
	for range 4 {
		w.adjust(true, far, far+10*time.Millisecond)
	}
	require.EqualValues(t, 16*base, w.size(base), "most of the time is spent waiting")
	w.adjust(true, far, latencyShare*far)
	require.EqualValues(t, 16*base, w.size(base), "the link is saturated")
	for range 40 {
		w.adjust(true, far, 2*far)
	}
	require.EqualValues(t, limit, w.size(base), "never above the limit")
	require.EqualValues(t, 2*limit, w.size(2*limit), "never below the configured size")
	for range 40 {
		w.adjust(false, far, far)
	}
	require.EqualValues(t, base, w.size(base), "small responses shrink the window")

	off := window{scale: 1}
	off.adjust(true, far, far)
	require.EqualValues(t, base, off.size(base), "disabled")
}
