package partition

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"kagami/fetch"
	"kagami/messages"
)

// withDiskSlot runs f within the node's limit on concurrent disk operations.
func (w worker) withDiskSlot(ctx context.Context, f func() error) error {
	select {
	case w.manager.diskSlots <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-w.manager.diskSlots }()
	return f()
}

// The truncations of starting partitions share journal messages and syncs, so more at a time are faster. But they hold
// up the journal on every replica, and a node whose heartbeats take 2 s gives up its leaderships. The limit therefore
// grows only while the slowest replica needs less than truncationTimeMax, including the 250 ms between its reports.
const (
	truncationsMin    = 4
	truncationsMax    = 64
	truncationTimeMax = 750 * time.Millisecond
	// A replica that takes longer than followerWaitMax has given up its leaderships anyway.
	followerWaitMax      = 2 * time.Second
	followerPollInterval = 25 * time.Millisecond
)

// truncationSlots limits how many starting partitions of a node truncate their logs at a time.
type truncationSlots struct {
	taken chan struct{} // has an element for each running truncation, and for each withheld slot

	mu       sync.Mutex
	withheld int
	quick    int // counts the truncations that were quick
}

// newTruncationSlots leaves half of the node's disk slots for a failover, unless those are very few.
func newTruncationSlots(diskSlots int) *truncationSlots {
	s := &truncationSlots{taken: make(chan struct{}, max(truncationsMin, min(truncationsMax, diskSlots/2)))}
	for ; s.withheld < cap(s.taken)-truncationsMin; s.withheld++ {
		s.taken <- struct{}{}
	}
	return s
}

// release ends a truncation. Each slow one withholds its slot, and every fourth quick one frees a further slot.
func (s *truncationSlots) release(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	isSlow := took > truncationTimeMax
	if isSlow && s.withheld < cap(s.taken)-truncationsMin {
		s.withheld++
		return
	}
	<-s.taken
	if isSlow || s.withheld == 0 {
		return
	}
	if s.quick++; s.quick%4 == 0 {
		s.withheld--
		<-s.taken
	}
}

// truncateInTurn is Truncate for a starting partition.
func (s *replicaSink) truncateInTurn(
	ctx context.Context, offset int64, why messages.Removal,
) (truncation fetch.Truncation, err error) {
	err = s.withTruncationSlot(ctx, &s.removalTook, func() (err error) {
		truncation, err = s.Truncate(ctx, offset, why)
		return err
	})
	return truncation, err
}

// withTruncationSlot is like withDiskSlot. f stores in took how long it has waited for the local replica. The slot is
// kept until the others have followed, or a fast node would queue up work for a slow one.
func (w worker) withTruncationSlot(ctx context.Context, took *atomic.Int64, f func() error) error {
	select {
	case w.manager.truncationSlots.taken <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	err := w.withDiskSlot(ctx, f)
	w.manager.truncationSlots.release(time.Duration(took.Load()) + w.awaitFollowers(ctx))
	return err
}

// awaitFollowers returns how long it has waited for the replicas that are in sync to apply the latest truncation.
func (w worker) awaitFollowers(ctx context.Context) (waited time.Duration) {
	cfg := &w.manager.config
	if cfg.Convergence == nil {
		return 0
	}
	for began := cfg.Clock.Now(); waited < followerWaitMax; waited = cfg.Clock.Now().Sub(began) {
		c := cfg.Convergence(w.tp, waited)
		if c.InSyncTruncated >= c.InSync || cfg.Clock.Sleep(ctx, followerPollInterval) != nil {
			break
		}
	}
	return waited
}
