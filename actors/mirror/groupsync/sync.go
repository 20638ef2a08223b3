package groupsync

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/cluster/bus"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// Each offset sync begins with a small request that checks whether the source is reachable. If
	// the latest check failed, the final sync before a failover repeats the check with
	// finalReachabilityTimeout plus a round trip, so that a dead source barely delays the failover.
	reachabilityTimeout      = 5 * time.Second
	finalReachabilityTimeout = 300 * time.Millisecond
	// offsetSyncTick is how often the offset sync checks whether offsets may take effect, its configured
	// interval has changed, or this node has become the mirror's coordinator.
	offsetSyncTick = 250 * time.Millisecond
	// finalRoundTimeout limits the wait for the round that follows the last sync before a stop. The limit grows by
	// finalRoundTrips network round trips, which allow for the running round, the next round and a fetch.
	finalRoundTimeout, finalRoundTrips = time.Second, 5
	// startChunkSize is the maximum number of topics per command.
	startChunkSize = 500
	// The offset sync pauses between runs for long enough to keep its reads from the source below
	// these rates.
	syncGroupsPerSecond  = 2000
	syncOffsetsPerSecond = 20_000
)

// Sync schedules the copying of one mirror's group offsets; copy.go does the
// copying. It has its own goroutine and source connection, so slow config or ACL requests do not
// delay it. Offsets that it reads take effect once the gate's horizon has passed the read.
type Sync struct {
	mirror string
	host   syncrun.Host
	clock  clock.Clock
	gate   *Gate
	store  chan *offsetStore // has one element; see withStore
	// template holds the source metadata and other inputs that each offset sync copies when it
	// starts. Every successful metadata refresh replaces the template. It is nil until the first
	// refresh on the current connection.
	template atomic.Pointer[syncer]
	// Sending a channel on requests starts an offset sync immediately. That channel is closed when
	// the sync ends.
	requests    chan chan struct{}
	unreachable atomic.Bool  // set if the source did not respond during the latest offset sync
	roundTrip   atomic.Int64 // the latency of the last successful reachability check, in nanoseconds
	// freshness records when offsets were last synced. It is nil while this node does not
	// coordinate the mirror.
	freshness atomic.Pointer[offsetFreshness]
	lastWhole atomic.Pointer[Progress] // the times of the latest wholeSync; its Horizon is unset
	cleared   *offsetFreshness         // the freshness that clearPending last processed; only Run uses it
}

// NewSync returns the offset sync of the gate's mirror.
func NewSync(gate *Gate) *Sync {
	o := &Sync{
		mirror: gate.shared.Mirror, host: gate.shared.Host, clock: gate.shared.Clock, gate: gate,
		store: make(chan *offsetStore, 1), requests: make(chan chan struct{}),
	}
	o.store <- newOffsetStore(0)
	return o
}

// Refreshed supplies the result of a successful metadata refresh. leftOut holds the offset at which mirroring started,
// for each partition in which the source still has earlier records.
func (o *Sync) Refreshed(run syncrun.Run, leftOut map[messages.TopicPartition]int64) {
	o.template.Store(&syncer{Run: run, bus: o.gate.bus, leftOut: leftOut})
}

// Disconnected suspends the sync until the next call of Refreshed.
func (o *Sync) Disconnected() { o.template.Store(nil) }

// syncer reads and stores offsets during one sync.
type syncer struct {
	syncrun.Run
	bus     *bus.Bus
	leftOut map[messages.TopicPartition]int64
	// epoch is the coordinator's leader epoch at the time when the offsets to be stored were read.
	epoch int32
}

// withStore calls f with exclusive use of the store, unless ctx ends first. The store is never held
// during a request to the source, so a dead source does not delay f.
func (o *Sync) withStore(ctx context.Context, f func(*offsetStore)) {
	select {
	case st := <-o.store:
		f(st)
		o.gate.heldGroups.Store(new(st.held.groupNames(heldGroupsShown)))
		o.gate.shared.Findings.Set(string(protection.KindFirstOffsets), st.describeUnplaced(o.clock.Now())...)
		o.store <- st
	case <-ctx.Done():
	}
}

// forget resets the reader and the store, which discards all offsets that were read so far.
func (o *Sync) forget(ctx context.Context, r *offsetReader) {
	*r = offsetReader{epoch: coordinatorEpoch(o.gate.shared), schedule: newGroupSchedule()}
	o.withStore(ctx, func(st *offsetStore) { *st = *newOffsetStore(r.epoch) })
}

// offsetFreshness records the last offset sync without errors that has taken effect. It is immutable.
type offsetFreshness struct {
	// mirror is the start time of the mirror's last successful offset sync. Before the first sync,
	// it is the time at which this node became the mirror's coordinator.
	mirror time.Time
	topics map[string]topicSync // by topic name
}

// topicSync describes the last successful offset sync that included all of a topic's partitions.
type topicSync struct {
	topic *metadata.Topic // the topic's metadata when the sync began
	began time.Time
	// current is set if this is also the mirror's last successful sync, and no partition was still
	// catching up during the sync.
	current bool
	// everyGroup is set unless a group kept its own offsets, because it has members here.
	everyGroup bool
}

// lastSync returns the last sync of t. It returns false if there is none, or if t has since been
// deleted and created again, which deletes its offsets. f and t may be nil.
func (f *offsetFreshness) lastSync(t *metadata.Topic) (topicSync, bool) {
	if f == nil || t == nil {
		return topicSync{}, false
	}
	last, ok := f.topics[t.Name]
	return last, ok && last.topic.CreatedAt == t.CreatedAt
}

// Run syncs group offsets periodically and on request until ctx ends. source is nil if there is no
// connection. The sync then only reports how stale the offsets are.
func (o *Sync) Run(ctx context.Context, source *fetch.Source) {
	var ended time.Time
	var pauseMin time.Duration
	var reader offsetReader
	o.forget(ctx, &reader)
	tick := make(chan struct{}, 1)
	for ctx.Err() == nil {
		mi := o.host.Image().Mirror(o.mirror)
		wait := clock.UntilTick(o.clock, offsetSyncTick)
		due := false
		interval := time.Duration(0)
		if mi != nil {
			interval = time.Duration(config.MirrorValues(mi.Configs).Int64(config.MirrorGroupsSyncInterval)) *
				time.Millisecond
			if left := ended.Add(max(interval, pauseMin)).Sub(o.clock.Now()); left <= wait {
				due = true
				if left > 0 {
					wait = left
				}
			}
		}
		stop := o.clock.AfterFunc(wait, func() { wakeup.Send(tick) })
		var waiting []chan struct{}
		select {
		case <-ctx.Done():
			due = false
		case <-tick:
		case done := <-o.requests:
			due = true
			waiting = append(o.drainRequests(), done)
		}
		stop()
		scale := int(max(1, min(interval, time.Hour)/time.Second))
		if len(waiting) > 0 {
			scale = finalSyncScale
			reader.schedule.relistAt = time.Time{}
		}
		if due {
			if pause, ran := o.syncOnce(ctx, source, &reader, scale); ran {
				ended = o.clock.Now()
				pauseMin = pause
			}
		}
		o.release(ctx)
		if len(waiting) > 0 && len(*o.gate.heldGroups.Load()) > 0 && !o.unreachable.Load() {
			limited, cancel := context.WithTimeoutCause(ctx, finalRoundTimeout+finalRoundTrips*o.RoundTrip(),
				messages.ErrTimedOut)
			o.gate.catchUp(limited)
			cancel()
			o.release(ctx)
		}
		for _, done := range waiting {
			close(done)
		}
	}
}

// drainRequests takes all waiting requests for an immediate sync, so that concurrent failovers
// share one sync.
func (o *Sync) drainRequests() (waiting []chan struct{}) {
	for {
		select {
		case done := <-o.requests:
			waiting = append(waiting, done)
		default:
			return waiting
		}
	}
}

// syncOnce reads the groups that are due, if this node coordinates the mirror and has source
// metadata. It returns the minimum pause before the next sync.
func (o *Sync) syncOnce(
	ctx context.Context, source *fetch.Source, r *offsetReader, scale int,
) (pause time.Duration, ran bool) {
	if !o.host.Coordinates(o.mirror) {
		o.forget(ctx, r)
		o.freshness.Store(nil)
		return 0, false
	}
	if r.epoch != coordinatorEpoch(o.gate.shared) {
		o.forget(ctx, r) // another coordinator may have stored newer offsets in between
	}
	began := o.clock.Now()
	o.freshness.CompareAndSwap(nil, &offsetFreshness{mirror: began})
	template := o.template.Load()
	if template == nil || source == nil {
		return 0, false
	}
	s := *template
	s.Source = source
	topics := s.activeTopicSet()
	if len(topics) == 0 {
		o.forget(ctx, r)
		return 0, false
	}
	reachable := s.Do(ctx, syncrun.Groups, func(ctx context.Context) error {
		return s.CheckSourceReachable(ctx, reachabilityTimeout)
	})
	o.unreachable.Store(!reachable)
	if !reachable {
		return 0, true
	}
	o.roundTrip.Store(int64(o.clock.Now().Sub(began)))
	o.withStore(ctx, func(st *offsetStore) {
		maps.DeleteFunc(st.shortfalls, func(name string, _ shortfall) bool { return r.schedule.byName[name] == nil })
		maps.DeleteFunc(st.belowStart, func(name string, _ bool) bool { return r.schedule.byName[name] == nil })
		maps.DeleteFunc(st.live, func(name string, _ []string) bool { return r.schedule.byName[name] == nil })
		maps.DeleteFunc(st.unplaced, func(name string, _ time.Time) bool { return r.schedule.byName[name] == nil })
		maps.DeleteFunc(st.placed, func(name string, _ int) bool { return r.schedule.byName[name] == nil })
		for name := range st.shortfalls {
			r.schedule.byName[name].retry = true
		}
	})
	read := r.read(ctx, &s, o, topics, scale)
	o.withStore(ctx, func(st *offsetStore) {
		for name := range read.ready {
			st.held.forget(name)
		}
		st.onBoth = r.schedule.withMembers(st.live)
		if !st.store(ctx, &s, read.ready) {
			read.waiting.whole = nil
		}
		if whole := read.waiting.whole; whole != nil {
			o.lastWhole.Store(&Progress{SyncBegan: whole.began, SyncEnded: read.waiting.ended})
		}
		st.findUnplaced(ctx, &s, read.waiting.groups)
		st.held.add(read.waiting)
	})
	return offsetSyncPause(read.rereadGroups, int64(read.rereadOffsets), o.clock.Now().Sub(began)), true
}

// release stores the offsets that the horizon has passed.
func (o *Sync) release(ctx context.Context) {
	s := o.template.Load()
	if s == nil || !o.host.Coordinates(o.mirror) {
		return
	}
	o.withStore(ctx, func(st *offsetStore) {
		read := st.held.release(o.gate.Horizon())
		o.gate.noteReleased(read.groups)
		if (len(read.groups) == 0 || st.store(ctx, s, read.groups)) && read.whole != nil {
			o.recordSync(read.whole.began, read.whole, st)
		}
	})
	o.clearPending(ctx, s)
}

// clearPending clears Start.OffsetsPending in the metadata of the topics whose group offsets have been synced since
// mirroring of the topic started.
func (o *Sync) clearPending(ctx context.Context, s *syncer) {
	f := o.freshness.Load()
	if f == o.cleared {
		return
	}
	o.cleared = f
	var changes []messages.StartUpdate
	for _, t := range o.host.Image().TopicsOfMirror(o.mirror) {
		start := t.Start.OffsetsPending
		last, ok := f.lastSync(t)
		syncedEveryGroup := ok && last.everyGroup
		if syncedEveryGroup && start != 0 && last.topic.Start.OffsetsPending == start {
			changes = append(changes, messages.StartUpdate{Topic: t.Name, OffsetsCopied: start})
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, reachabilityTimeout, messages.ErrTimedOut)
	defer cancel()
	for part := range slices.Chunk(changes, startChunkSize) {
		if err := o.host.Submit(ctx, s.Who, messages.UpdateTopicStarts{Topics: part}).Failure(); err != nil {
			s.Log.Debug("cannot record that group offsets have been copied; the next sync tries again", zap.Error(err))
		}
	}
}

// offsetSyncPause returns the minimum pause before the next offset sync. The pause is longer if the
// source has many groups or offsets, or responded slowly.
func offsetSyncPause(groups int, offsets int64, took time.Duration) time.Duration {
	return max(time.Duration(groups)*time.Second/syncGroupsPerSecond,
		time.Duration(offsets)*time.Second/syncOffsetsPerSecond, min(took, reachabilityTimeout))
}

// recordSync records that the offsets of a sync have taken effect. mirror is the new value of offsetFreshness.mirror.
func (o *Sync) recordSync(mirror time.Time, sync *wholeSync, st *offsetStore) {
	skipped := map[string]bool{}
	behind := map[string]bool{}
	for _, short := range st.shortfalls {
		for _, topic := range short.skipped {
			skipped[topic] = true
		}
		for _, topic := range short.behind {
			behind[topic] = true
		}
	}
	live := map[string]bool{}
	for _, topics := range st.live {
		for _, topic := range topics {
			live[topic] = true
		}
	}
	previous := o.freshness.Load()
	next := &offsetFreshness{mirror: mirror, topics: map[string]topicSync{}}
	for _, t := range o.host.Image().TopicsOfMirror(o.mirror) {
		last, ok := previous.lastSync(t)
		synced := sync.topics[t.Name]
		hasNewerSync := ok && last.began.After(sync.began)
		if synced != nil && !skipped[t.Name] && !hasNewerSync {
			next.topics[t.Name] = topicSync{
				topic:      synced,
				began:      sync.began,
				current:    !behind[t.Name],
				everyGroup: !live[t.Name],
			}
		} else if ok {
			next.topics[t.Name] = topicSync{topic: last.topic, began: last.began, everyGroup: last.everyGroup}
		}
	}
	o.freshness.Store(next)
}
