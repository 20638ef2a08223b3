package partition

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestWaitingTruncationsLeaveDiskSlotsForAStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const diskSlots = 2 * truncationsMax
		w := worker{manager: &Manager{
			diskSlots:       make(chan struct{}, diskSlots),
			truncationSlots: make(chan struct{}, truncationsMax),
		}}
		var running atomic.Int32
		awaitCoordinator := func() error {
			running.Add(1)
			<-t.Context().Done()
			return nil
		}
		for range diskSlots {
			go func() { _ = w.withTruncationSlot(t.Context(), awaitCoordinator) }()
		}
		synctest.Wait()
		require.EqualValues(t, truncationsMax, running.Load())
		require.NoError(t, w.withDiskSlot(t.Context(), func() error { return nil }))
	})
}
