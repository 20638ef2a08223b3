package fetch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFetchWindowAdaptsToLatencyWithinLimits(t *testing.T) {
	const base, limit = 1 << 20, 32 << 20
	far := 100 * time.Millisecond
	near := time.Millisecond
	w := window{limit: limit, scale: 1}
	require.EqualValues(t, base, w.size(base))
	w.adjust(windowSample{bounded: true, wait: near, elapsed: 2 * near})
	require.EqualValues(t, base, w.size(base), "low latency does not grow the window")
	for range 4 {
		w.adjust(windowSample{bounded: true, wait: far, elapsed: far + 10*time.Millisecond})
	}
	require.EqualValues(t, 16*base, w.size(base), "most of the time is spent waiting")
	w.adjust(windowSample{bounded: true, wait: far, elapsed: latencyShare * far})
	require.EqualValues(t, 16*base, w.size(base), "the link is saturated")
	for range 40 {
		w.adjust(windowSample{bounded: true, wait: far, elapsed: 2 * far})
	}
	require.EqualValues(t, limit, w.size(base), "never above the limit")
	require.EqualValues(t, 2*limit, w.size(2*limit), "never below the configured size")
	for range 40 {
		w.adjust(windowSample{bounded: false, wait: far, elapsed: far})
	}
	require.EqualValues(t, base, w.size(base), "small responses shrink the window")

	w.adjust(windowSample{bounded: true, wait: time.Second, elapsed: 5 * time.Second})
	require.EqualValues(t, base, w.size(base), "the link is thin")

	off := window{scale: 1}
	off.adjust(windowSample{bounded: true, wait: far, elapsed: far})
	require.EqualValues(t, base, off.size(base), "disabled")
}

func TestFetchWindowGrowsOnlyIfLinkIsBottleneck(t *testing.T) {
	for _, row := range []struct {
		name           string
		bytes, backlog int64
		want           int32
	}{
		{"appends keep up", 8 << 20, 0, 8},
		{"the previous response is being appended", 8 << 20, 8 << 20, 4},
		{"appends fall behind", 8 << 20, 20 << 20, 2},
		{"the response is at the limit", 31 << 20, 0, 4},
	} {
		w := window{limit: 32 << 20, scale: 4}
		w.adjust(windowSample{
			bounded: true, wait: time.Second, elapsed: time.Second, bytes: row.bytes, backlog: row.backlog,
		})
		require.Equal(t, row.want, w.scale, row.name)
	}
}
