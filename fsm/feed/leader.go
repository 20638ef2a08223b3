package feed

import (
	"math"
	"slices"
	"time"
)

// LagMax is how long a broker of a target stays in the ISR without catching up. It equals the default of
// replica.lag.time.max.ms.
const LagMax = 30 * time.Second

// Leader keeps the high watermark and the ISR of a partition on the target, for one leader epoch of the guest. The
// local log counts for neither. A broker is in sync if it keeps up with the target's other brokers, however far the
// local log is ahead. A Leader is not safe for concurrent use.
type Leader struct {
	highWatermark int64
	joinAt        int64 // the lowest offset at which a broker may join the ISR
	began         time.Time
	followers     map[int32]follower
	// joining lists the brokers whose addition to the ISR has been requested. The controller may add them at any
	// moment, for as long as the partition epoch is joiningEpoch.
	joining      []int32
	joiningEpoch int32
}

type follower struct {
	brokerEpoch int64
	offset      int64
	// goal is the offset that this broker must reach to count as caught up. It is the highest offset that any broker
	// had at caughtUpAt, when this broker reached its previous goal.
	goal       int64
	caughtUpAt time.Time
}

// ISR is the controller's state of a partition, without the guest.
type ISR struct {
	PartitionEpoch int32
	Members        []int32
	// Live holds the broker epoch of each replica that is eligible for the ISR, by broker ID.
	Live map[int32]int64
}

// NewLeader returns the state at the start of a leader epoch. All members of the ISR have the records below
// highWatermark. A broker joins the ISR only once it also has the records below joinAt.
func NewLeader(highWatermark, joinAt int64, now time.Time) *Leader {
	return &Leader{highWatermark: highWatermark, joinAt: joinAt, began: now, followers: map[int32]follower{}}
}

// HighWatermark returns the offset below which every broker that can be elected has the records.
func (l *Leader) HighWatermark() int64 { return l.highWatermark }

// Fetched notes the log end of a broker whose log does not diverge.
func (l *Leader) Fetched(broker int32, offset int64, isr ISR, now time.Time) {
	f := l.followers[broker]
	if f.brokerEpoch != isr.Live[broker] {
		f = follower{brokerEpoch: isr.Live[broker]}
	}

	f.offset = offset
	if offset >= f.goal {
		f.caughtUpAt = now
		for _, other := range l.followers {
			f.goal = max(f.goal, other.offset)
		}
	}
	l.followers[broker] = f
	l.advance(isr)
}

func (l *Leader) advance(isr ISR) {
	if len(isr.Members) == 0 || isr.PartitionEpoch < l.joiningEpoch { // an older ISR may lack a member
		return
	}

	lowest := int64(math.MaxInt64)
	for _, broker := range append(slices.Clip(isr.Members), l.stillJoining(isr)...) {
		lowest = min(lowest, l.followers[broker].offset)
	}
	l.highWatermark = max(l.highWatermark, lowest)
}

// stillJoining returns the brokers that an earlier request may still add. The controller rejects a request with an old
// partition epoch, or with a broker that is not live.
func (l *Leader) stillJoining(isr ISR) []int32 {
	if isr.PartitionEpoch > l.joiningEpoch {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(l.joining), func(broker int32) bool {
		epoch, live := isr.Live[broker]
		return !live || epoch != l.followers[broker].brokerEpoch
	})
}

// NextISR returns the sorted members that the ISR should have, and whether the guest must request that. It never
// removes the last member, because no broker could then lead without the guest. localEnd is the end of the local log.
func (l *Leader) NextISR(isr ISR, localEnd int64, now time.Time) (members []int32, changed bool) {
	l.joinAt = min(l.joinAt, localEnd)
	l.advance(isr)
	joining := l.stillJoining(isr)

	for broker, epoch := range isr.Live {
		f, fetched := l.followers[broker]
		keepsUp := fetched && f.brokerEpoch == epoch && now.Sub(f.caughtUpAt) < LagMax
		hasRecords := f.offset >= max(l.highWatermark, l.joinAt)
		switch {
		case slices.Contains(isr.Members, broker):
			if keepsUp || now.Sub(l.began) < LagMax {
				members = append(members, broker)
			}
		case keepsUp && hasRecords && !slices.Contains(joining, broker):
			joining = append(joining, broker)
		}
	}

	l.joining = joining
	l.joiningEpoch = isr.PartitionEpoch
	changed = len(members) < len(isr.Members) || len(joining) > 0
	members = append(members, joining...)
	slices.Sort(members)
	return members, changed && len(members) > 0
}

// HasHeardAll reports whether every member of the ISR has fetched, and so has truncated what it must not keep.
func (l *Leader) HasHeardAll(isr ISR) bool {
	return !slices.ContainsFunc(isr.Members, func(broker int32) bool {
		_, fetched := l.followers[broker]
		return !fetched
	})
}

// Silent reports whether no broker has kept up for LagMax.
func (l *Leader) Silent(now time.Time) bool {
	for _, f := range l.followers {
		if now.Sub(f.caughtUpAt) < LagMax {
			return false
		}
	}
	return now.Sub(l.began) >= LagMax
}
