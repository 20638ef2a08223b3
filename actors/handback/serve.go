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

// silenceMax is how long a running host may go without fetching a partition, for example after a disk
// failure, before it counts as down. It equals the default of replica.lag.time.max.ms.
const silenceMax = 30 * time.Second

// position is what a host's latest Fetch request has revealed.
type position struct {
	target.Registration
	leaderEpoch int32
	offset      int64
	seen        time.Time
	// lostPrefix is true if the host has lost records that the other hosts keep and this cluster lacks.
	lostPrefix bool
	// onCopy is true if the host's log is a prefix of the copy.
	onCopy bool
	// final is true if the guest has stopped serving records, so that offset will not grow.
	final bool
}

// Logs serves a handback's partitions to the hosts. It implements broker.GuestLogs.
type Logs struct {
	r       *run
	changed atomic.Pointer[chan struct{}]
	// throttledUntil is the time, in Unix nanoseconds, before which the throttle allows no reads.
	throttledUntil atomic.Int64
}

func newLogs(r *run) *Logs {
	l := &Logs{r: r}
	l.changed.Store(new(make(chan struct{})))
	return l
}

// Changed returns a channel that is closed when Read may give a different result.
func (l *Logs) Changed() <-chan struct{} { return *l.changed.Load() }

func (l *Logs) notify() { close(*l.changed.Swap(new(make(chan struct{})))) }

// Offsets returns the log start offset, the log end offset and the leader epoch of a partition's copy.
func (l *Logs) Offsets(tp messages.TopicPartition) (start, end int64, epoch int32, _ error) {
	if l.r == nil || l.r.parts[tp] == nil {
		return 0, 0, 0, messages.ErrNotLeader
	}
	p, local := l.r.handback().Partitions[tp], l.r.parts[tp].local.Load()
	if !p.Touched() || local == nil {
		return 0, 0, 0, messages.ErrNotLeader
	}
	if end = local.End; p.End != messages.NoOffset {
		end = p.End
	}
	return min(local.Start, end), end, p.Epoch, nil
}

// Read serves one partition of a host's Fetch request, and records the host's position.
func (l *Logs) Read(ctx context.Context, f messages.FollowerFetch) (messages.FollowerRead, error) {
	r := l.r
	if r == nil {
		return messages.FollowerRead{}, messages.ErrNotLeader
	}
	tp, h := messages.TopicPartition{Topic: r.view.TopicName(f.TopicID), Partition: f.Partition}, r.handback()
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
	idle := messages.FollowerRead{HighWatermark: f.Offset} // changes nothing on the host
	if !p.Touched() {
		part.hosts.Store(f.Broker, at)
		idle.HighWatermark = min(f.Offset, p.TargetEnd)
		return idle, nil
	}
	start, end, _, err := l.Offsets(tp)
	if err != nil {
		return idle, err
	}
	epoch, mustTruncate := handback.MustTruncate(p, handback.Position{Offset: f.Offset, LastEpoch: f.LastEpoch}, start)
	at.onCopy, at.lostPrefix = !mustTruncate, f.Offset < start && p.TargetStart < start && start < p.CopyFrom
	part.hosts.Store(f.Broker, at)
	switch {
	case mustTruncate:
		return messages.FollowerRead{Truncate: true, DivergingEpoch: epoch, TruncateTo: p.CopyFrom}, nil
	case at.final || at.lostPrefix || p.State == messages.PartitionFailed:
		return idle, nil
	case f.Offset < start:
		return idle, persistence.ErrOffsetOutOfRange // the host restarts its log at the local log start
	}
	read := messages.FollowerRead{HighWatermark: end}
	if start >= p.CopyFrom {
		// Otherwise the hosts keep their own log start. Their retention may be longer than this cluster's.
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

// throttleDelay returns how long the next transfer must wait. The throttle does not apply while
// writes are fenced.
func (l *Logs) throttleDelay(h *metadata.Handback) time.Duration {
	if h.ThrottleBytes == 0 || h.Phase == messages.HandbackDraining {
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
	// Waiting hosts are woken only once per pollInterval, so keep the unused allowance of that long.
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

// hostStates describes the hosts of a partition that the guest leads.
type hostStates struct {
	// fetching holds the hosts that are fetching from the guest.
	fetching []position
	// absent describes a host that cannot take part, or is nil. Such a host catches up from the next
	// leader.
	absent error
}

// hostsOf returns the state of a partition's hosts. It fails while a host may still be about to fetch.
func (r *run) hostsOf(p messages.HandbackPartition, now target.Partition) (hosts hostStates, _ error) {
	s, brokers := r.session.Load(), r.view.Brokers()
	if s == nil {
		return hosts, errPending
	}
	silentSince := r.Clock.Now().Add(-silenceMax)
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
			return hosts, fmt.Errorf("broker %d has not yet fetched from the guest at %s", host, s.address)
		default:
			hosts.absent = fmt.Errorf("broker %d does not fetch from the guest at %s; see the logs of that broker and of node %d", host, s.address, r.Node)
		}
	}
	return hosts, nil
}

// copied returns the offset that all live hosts have reached, or NoOffset if that is unknown.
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
