package handback

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"kagami/cluster/disk"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// watchInterval is how often every node asks the controller about the standing targets.
const watchInterval = 500 * time.Millisecond

// Targets holds what a node has last heard about the standing targets. The zero value has heard nothing. Its methods are
// safe for concurrent use, and do not block.
type Targets struct {
	byMirror sync.Map // of seenTarget
}

type seenTarget struct {
	targetStatus
	at  time.Time // of the status, or of the first attempt to get one
	err error     // of the last attempt
}

// seen returns what is known about h. If that is nothing, its time is now.
func (ts *Targets) seen(h *metadata.Handback, now time.Time) seenTarget {
	stored, _ := ts.byMirror.Load(h.Mirror)
	if seen, ok := stored.(seenTarget); ok && seen.ID == h.ID {
		return seen
	}
	return seenTarget{targetStatus: targetStatus{ID: h.ID}, at: now}
}

// Lacks returns the offset from which a standing target may lack a partition's records, or math.MaxInt64. Tombstones and
// transaction markers from there on must be kept, or the target would never apply them.
func (ts *Targets) Lacks(image *metadata.Image, tp messages.TopicPartition) int64 {
	t := image.Topic(tp.Topic)
	if t == nil || t.Handback == "" {
		return math.MaxInt64
	}
	h := image.Handback(t.Handback)
	if !h.Feeds() || h.TargetTopic(t).Stage != messages.TargetFed {
		return math.MaxInt64
	}
	if committed := ts.seen(h, time.Time{}).Committed[tp.Topic]; int(tp.Partition) < len(committed) {
		return committed[tp.Partition]
	}
	return 0
}

// RetainFrom returns the offset from which a partition's records are kept for a standing target, or math.MaxInt64.
// Otherwise the target could get a log start beyond its groups' offsets, and they would skip work after a promotion.
// Nothing is kept while a disk is nearly full, so that a target that is down cannot stop the mirror.
func (ts *Targets) RetainFrom(image *metadata.Image, tp messages.TopicPartition, disks func() []disk.Usage) int64 {
	if lacks := ts.Lacks(image, tp); lacks < math.MaxInt64 && !nearReserve(disks()) {
		return lacks
	}
	return math.MaxInt64
}

// nearReserve reports whether a disk has at most twice the space at which mirroring stops.
func nearReserve(disks []disk.Usage) bool {
	return slices.ContainsFunc(disks, func(u disk.Usage) bool { return u.Size > 0 && u.Free <= 2*u.MirrorReserve })
}

// watchTargets keeps s.Targets up to date until ctx ends.
func (s *Service) watchTargets(ctx context.Context) {
	for clock.Tick(ctx, s.Clock, watchInterval) == nil {
		image := s.Store.Image()
		for _, h := range image.Handbacks() {
			if !h.Standing || h.Phase.Ended() {
				s.Targets.byMirror.Delete(h.Mirror)
				continue
			}
			seen := s.Targets.seen(h, s.Clock.Now())
			bounded, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
			status, err := callNode(bounded, s, targetCall, image.Controller(), h.Mirror)
			cancel()
			seen.err = err
			if err == nil && status.ID == h.ID {
				seen.targetStatus, seen.at = status, s.Clock.Now()
			}
			s.Targets.byMirror.Store(h.Mirror, seen)
		}
	}
}
