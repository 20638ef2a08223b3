package partition

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/messages"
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

func TestTruncationKeepsItsSlotUntilTheFollowersHaveApplied(t *testing.T) {
	const local = 10 * time.Millisecond
	for name, tc := range map[string]struct {
		follower, wantWait time.Duration
		wantSlots          int
	}{
		"quick":   {follower: 0, wantWait: 0, wantSlots: truncationsMin + 1},
		"slow":    {follower: time.Second, wantWait: time.Second, wantSlots: truncationsMin},
		"hanging": {follower: time.Hour, wantWait: followerWaitMax, wantSlots: truncationsMin},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slots := newTruncationSlots(truncationsMax)
				w := worker{manager: &Manager{diskSlots: make(chan struct{}, 1), truncationSlots: slots}}
				w.manager.config.Clock = clock.Wall{}
				w.manager.config.Convergence = func(_ messages.TopicPartition, waited time.Duration) fsm.Convergence {
					require.Empty(t, w.manager.diskSlots, "a stop may need the disk slot")
					if waited < tc.follower {
						return fsm.Convergence{InSync: 3, InSyncTruncated: 2}
					}
					return fsm.Convergence{InSync: 3, InSyncTruncated: 3}
				}
				var took atomic.Int64
				took.Store(int64(local))
				for range 4 { // so many quick ones free a slot
					began := time.Now()
					require.NoError(t, w.withTruncationSlot(t.Context(), &took, func() error { return nil }))
					require.Equal(t, tc.wantWait, time.Since(began))
				}
				require.Equal(t, tc.wantSlots, cap(slots.taken)-len(slots.taken))
			})
		})
	}
}
