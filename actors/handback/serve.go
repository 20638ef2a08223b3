package handback

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// silenceMax is how long a running broker of the target may go without fetching a partition, for
// example after a disk failure, before it counts as down.
const silenceMax = handback.LagMax

// position describes the log of one of the target's brokers, as of its latest Fetch request.
type position struct {
	target.Registration
	leaderEpoch int32
	offset      int64
	seen        time.Time
	// lostPrefix is true if the broker lacks old records that the target's other brokers keep, and this
	// cluster no longer has those records either.
	lostPrefix bool
	// onCopy is true if the broker has no records left to truncate before it copies this cluster's.
	onCopy bool
	// final is true if an abort has stopped the copying, so that offset will not grow.
	final bool
}

// Logs serves a handback's partitions to the target's brokers. It implements broker.GuestLogs.
type Logs struct {
	r       *run
	changed atomic.Pointer[chan struct{}]
	// throttledUntil is the time, in Unix nanoseconds, before which the throttle allows no reads.
	throttledUntil atomic.Int64
	throttle       atomic.Int64           // the rate, in bytes per second, for which throttledUntil was computed
	rejection      atomic.Pointer[string] // why the listener last rejected a connection
}

func newLogs(r *run) *Logs {
	l := &Logs{r: r}
	l.changed.Store(new(make(chan struct{})))
	return l
}

// Changed returns a channel that is closed when Read may give a different result.
func (l *Logs) Changed() <-chan struct{} { return *l.changed.Load() }

// Rejected notes why the listener has rejected a connection, to explain a broker that does not fetch.
func (l *Logs) Rejected(reason error) { setText(&l.rejection, reason) }

func (l *Logs) notify() { close(*l.changed.Swap(new(make(chan struct{})))) }

// Offsets returns the log start offset, the log end offset and the leader epoch of a partition, as
// presented to the target's brokers. It fails until copying has begun.
func (l *Logs) Offsets(tp messages.TopicPartition) (start, end int64, epoch int32, _ error) {
	if l.r != nil && l.r.feed != nil {
		return l.r.feed.offsets(tp)
	}
	if l.r == nil || l.r.parts[tp] == nil {
		return 0, 0, 0, messages.ErrNotLeader
	}
	p, local := l.r.handback().Partitions[tp], l.r.parts[tp].local.Load()
	if !p.Touched() || local == nil {
		return 0, 0, 0, messages.ErrNotLeader
	}
	end = local.End
	if p.End != messages.NoOffset {
		end = p.End
	}
	return min(local.Start, end), end, p.Epoch, nil
}

// Read serves one partition of a Fetch request from one of the target's brokers, and records how far
// that broker's log reaches.
func (l *Logs) Read(ctx context.Context, f messages.FollowerFetch) (messages.FollowerRead, error) {
	r := l.r
	if r == nil || r.session.Load() == nil { // a lingering listener serves only clients
		return messages.FollowerRead{}, messages.ErrNotLeader
	}
	tp, h := messages.TopicPartition{Topic: r.view.TopicName(f.TopicID), Partition: f.Partition}, r.handback()
	if r.feed != nil {
		return r.feed.read(ctx, h, tp, f)
	}
	p, part := h.Partitions[tp], r.parts[tp]
	now, _ := r.view.Partition(tp)
	if !slices.Contains(p.Replicas, f.Broker) || h.Topic(tp.Topic).TargetID != f.TopicID || now.Leader != r.guest.BrokerID || now.LeaderEpoch != f.LeaderEpoch ||
		r.view.Brokers()[f.Broker].Epoch != f.BrokerEpoch {
		return messages.FollowerRead{}, messages.ErrNotLeader
	}
	at := position{
		Registration: target.Registration{BrokerID: f.Broker, Epoch: f.BrokerEpoch}, leaderEpoch: f.LeaderEpoch, offset: f.Offset,
		seen: r.Clock.Now(), final: p.State == messages.PartitionAborting || p.State == messages.PartitionAborted,
	}
	idle := messages.FollowerRead{HighWatermark: f.Offset} // a response that leaves the follower's log unchanged
	if !p.Touched() {
		part.hosts.Store(f.Broker, at)
		idle.HighWatermark = min(f.Offset, p.TargetEnd)
		return idle, nil
	}
	start, end, _, err := l.Offsets(tp)
	// A broker that needs no further records is served even if the local partition is unavailable. An
	// abort therefore works after that partition is lost.
	if err != nil && !at.final && f.Offset != p.End {
		return idle, err
	}
	epoch, mustTruncate := handback.MustTruncate(p, handback.Position{Offset: f.Offset, LastEpoch: f.LastEpoch}, start)
	at.onCopy, at.lostPrefix = !mustTruncate, f.Offset < start && p.TargetStart < start && start < p.CopyFrom
	part.hosts.Store(f.Broker, at)
	switch {
	case mustTruncate:
		return messages.FollowerRead{Truncate: true, DivergingEpoch: epoch, TruncateTo: p.CopyFrom}, nil
	case err != nil || at.final || at.lostPrefix || p.State == messages.PartitionFailed:
		return idle, nil //nolint:nilerr // the broker needs no local records
	case f.Offset < start:
		return idle, persistence.ErrOffsetOutOfRange // the follower then restarts its log at the local log start
	}
	read := messages.FollowerRead{HighWatermark: end}
	if start >= p.CopyFrom {
		// Pass on the local log start only if it has reached the copied range. Below that range, the
		// target keeps its own records, because its retention may be longer than this cluster's.
		read.LogStart = start
	}
	if f.Offset < end && (f.MaxBytes > 0 || f.AtLeastOne) {
		read.Batches, read.Release, err = l.readThrottled(ctx, h, p, f, end)
		setText(&part.readErr, err)
	}
	return read, err
}

func (l *Logs) readThrottled(ctx context.Context, h *metadata.Handback, p messages.HandbackPartition, f messages.FollowerFetch, end int64) ([]byte, func(), error) {
	if l.throttleDelay(h) > 0 {
		return nil, nil, nil
	}
	// A follower rejects an append that is larger than a segment.
	maxBytes := min(f.MaxBytes, cmp.Or(h.Topic(p.Topic).SegmentBytes, math.MaxInt32))
	batches, release, err := l.r.readCopy(ctx, p, readRequest{Offset: f.Offset, End: end, MaxBytes: maxBytes, AtLeastOne: f.AtLeastOne})
	l.charge(h, len(batches))
	return batches, release, err
}

// throttleDelay returns how long the next read of records must wait. The throttle does not apply
// while both clusters reject writes.
func (l *Logs) throttleDelay(h *metadata.Handback) time.Duration {
	if l.throttle.Swap(h.ThrottleBytes) != h.ThrottleBytes || h.ThrottleBytes == 0 || h.Phase == messages.HandbackDraining {
		l.throttledUntil.Store(0)
		return 0
	}
	return time.Unix(0, l.throttledUntil.Load()).Sub(l.r.Clock.Now())
}

// charge counts transferred bytes against the throttle.
func (l *Logs) charge(h *metadata.Handback, bytes int) {
	if h.ThrottleBytes == 0 {
		return
	}
	// A waiting fetch may be woken only once per pollInterval. To still reach the configured rate, let
	// unused allowance accumulate, but for at most two such intervals.
	if old, floor := l.throttledUntil.Load(), l.r.Clock.Now().Add(-2*pollInterval).UnixNano(); old < floor {
		l.throttledUntil.CompareAndSwap(old, floor)
	}
	l.throttledUntil.Add(int64(float64(bytes) / float64(h.ThrottleBytes) * float64(time.Second)))
}

// readCopy returns batches of a partition as the target stores them. The caller must call release
// unless there is an error.
func (r *run) readCopy(ctx context.Context, p messages.HandbackPartition, req readRequest) (_ []byte, release func(), _ error) {
	req.TopicPartition, req.Reader = p.TopicPartition(), p.Reader
	batches, release, err := r.readAnywhere(ctx, req)
	if err == nil {
		if batches, err = handback.Rewrite(p, batches); err != nil {
			release()
		}
	}
	if err != nil {
		return nil, nil, fmt.Errorf("read offset %d on this cluster: %w", req.Offset, err)
	}
	return batches, release, nil
}

// hostStates describes the target's own brokers that replicate a partition from the temporary broker.
type hostStates struct {
	// fetching holds the brokers that are fetching from the temporary broker.
	fetching []position
	// absent describes a broker that is down or cannot copy the partition, or is nil. That broker
	// catches up later from the partition's next leader.
	absent error
}

// hostsOf returns the state of a partition's replicas on the target's own brokers. It fails if a
// running broker has not fetched in the current leader epoch and silenceMax has not yet passed.
func (r *run) hostsOf(p messages.HandbackPartition, now target.Partition) (hosts hostStates, _ error) {
	s, brokers := r.session.Load(), r.view.Brokers()
	if s == nil {
		return hosts, errPending
	}
	silentSince, rejection := r.Clock.Now().Add(-silenceMax), text(&r.logs.rejection)
	if rejection != "" {
		rejection = ", which last rejected a connection because " + rejection
	}
	for _, host := range p.Replicas {
		stored, _ := r.parts[p.TopicPartition()].hosts.Load(host)
		at, _ := stored.(position)
		heard := at.seen.After(silentSince)
		switch {
		case !brokers[host].Live():
			hosts.absent = fmt.Errorf("broker %d is down", host)
		case heard && at.Registration == brokers[host].Registration && at.leaderEpoch == now.LeaderEpoch && at.lostPrefix:
			hosts.absent = fmt.Errorf("broker %d has lost old records that only the other brokers have", host)
		case heard && at.Registration == brokers[host].Registration && at.leaderEpoch == now.LeaderEpoch:
			hosts.fetching = append(hosts.fetching, at)
		case heard || s.offlineAt.Load() > silentSince.UnixNano():
			return hosts, fmt.Errorf("broker %d has not yet fetched from the guest at %s%s", host, s.address, rejection)
		default:
			hosts.absent = blockedf("broker %d does not fetch from the guest at %s%s; see docs/how-to/hand-back.md#troubleshooting", host, s.address, rejection)
		}
	}
	return hosts, nil
}

// copied returns the offset that all fetching brokers of the target have reached, or NoOffset if that
// is unknown.
func (r *run) copied(p messages.HandbackPartition) int64 {
	if p.State == messages.PartitionHandedOver {
		return p.End
	}
	now, _ := r.view.Partition(p.TopicPartition())
	states, err := r.hostsOf(p, now)
	hosts := states.fetching
	if err != nil || len(hosts) == 0 || now.Leader != r.guest.BrokerID || slices.ContainsFunc(hosts, func(at position) bool { return !at.onCopy }) {
		return messages.NoOffset
	}
	return slices.MinFunc(hosts, compareOffsets).offset
}

func compareOffsets(a, b position) int { return cmp.Compare(a.offset, b.offset) }
