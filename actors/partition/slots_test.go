package partition

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
)

func TestTruncationsRunTogetherOnlyWhileTheyAreQuick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const diskSlots = truncationsMax
		w := worker{manager: &Manager{
			diskSlots:       make(chan struct{}, diskSlots),
			truncationSlots: newTruncationSlots(diskSlots),
		}}
		var running, duration atomic.Int64
		truncate := func() error {
			running.Add(1)
			defer running.Add(-1)
			return clock.Wall{}.Sleep(t.Context(), time.Duration(duration.Load()))
		}
		runningAfter := func(each time.Duration) int {
			duration.Store(int64(each))
			require.NoError(t, clock.Wall{}.Sleep(t.Context(), 20*each+time.Millisecond))
			synctest.Wait()
			return int(running.Load())
		}
		duration.Store(int64(2 * truncationTimeMax))
		for range 100 * diskSlots {
			go func() { _ = w.withTruncationSlot(t.Context(), &duration, truncate) }()
		}

		require.Equal(t, truncationsMin, runningAfter(2*truncationTimeMax))
		require.Equal(t, diskSlots/2, runningAfter(truncationTimeMax))
		require.Len(t, w.manager.diskSlots, diskSlots/2, "the other slots are left for a stop")
		require.Equal(t, truncationsMin, runningAfter(2*truncationTimeMax))
	})
}
