package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/internal/wakeup"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	// Each offset sync begins with a small request that checks whether the source is reachable. If
	// the latest check failed, the final sync before a failover repeats the check with
	// finalReachabilityTimeout, so that a dead source barely delays the failover.
	reachabilityTimeout      = 5 * time.Second
	finalReachabilityTimeout = 300 * time.Millisecond
	// offsetSyncTick is how often the offset sync checks whether offsets may take effect, its configured
	// interval has changed, or this node has become the mirror's coordinator.
	offsetSyncTick = 250 * time.Millisecond
	// finalRoundTimeout limits the wait for the round that follows the sync before a stop.
	finalRoundTimeout = time.Second
	// The offset sync pauses between runs for long enough to keep its reads from the source below
	// these rates.
	syncGroupsPerSecond  = 2000
	syncOffsetsPerSecond = 20_000
)

// offsetSync schedules the copying of one mirror's group offsets; sync_offsets_copy.go does the
// copying. It has its own goroutine and source connection, so slow config or ACL requests do not
// delay it. Offsets that it reads take effect once the gate's horizon has passed the read.
type offsetSync struct {
	mirror string
	host   Host
	clock  clock.Clock
	gate   *progressGate
	store  chan *offsetStore // has one element; see withStore
	// template holds the source metadata and other inputs that each offset sync copies when it
	// starts. Every successful metadata refresh replaces the template. It is nil until the first
	// refresh on the current connection.
	template atomic.Pointer[syncer]
	// Sending a channel on requests starts an offset sync immediately. That channel is closed when
	// the sync ends.
	requests    chan chan struct{}
	unreachable atomic.Bool // set if the source did not respond during the latest offset sync
	// freshness records when offsets were last synced. It is nil while this node does not
	// coordinate the mirror.
	freshness atomic.Pointer[offsetFreshness]
	lastWhole atomic.Pointer[Progress] // without the horizon
	cleared   *offsetFreshness         // what clearPending has last acted on; only run uses it
}

func newOffsetSync(gate *progressGate) *offsetSync {
	o := &offsetSync{mirror: gate.mirror, host: gate.Host, clock: gate.Clock, gate: gate, store: make(chan *offsetStore, 1), requests: make(chan chan struct{})}
	o.store <- newOffsetStore(0)
	return o
}

// withStore calls f with exclusive use of the store, unless ctx ends first. The store is never held
// during a request to the source, so a dead source does not delay f.
func (o *offsetSync) withStore(ctx context.Context, f func(*offsetStore)) {
	select {
	case st := <-o.store:
		f(st)
		o.gate.heldGroups.Store(new(st.held.groupNames(heldGroupsShown)))
		o.gate.findings.Set(string(protection.KindFirstOffsets), st.describeUnplaced()...)
		o.store <- st
	case <-ctx.Done():
	}
}

// forget starts over, without the offsets that were read so far.
func (o *offsetSync) forget(ctx context.Context, r *offsetReader) {
	*r = offsetReader{epoch: o.gate.coordinatorEpoch(o.mirror), schedule: newGroupSchedule()}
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

// run syncs group offsets periodically and on request until ctx ends.
func (o *offsetSync) run(ctx context.Context, source *fetch.Source) {
	var ended time.Time
	var pauseMin time.Duration
	var reader offsetReader
	o.forget(ctx, &reader)
	tick := make(chan struct{}, 1)
	for ctx.Err() == nil {
		mi := o.host.Image().Mirror(o.mirror)
		wait, due, interval := offsetSyncTick, false, time.Duration(0)
		if mi != nil {
			interval = time.Duration(config.MirrorValues(mi.Configs).Int64(config.MirrorGroupsSyncInterval)) * time.Millisecond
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
			due, waiting = true, append(o.drainRequests(), done)
		}
		stop()
		scale := int(max(1, min(interval, time.Hour)/time.Second))
		if len(waiting) > 0 {
			scale, reader.schedule.relistAt = finalSyncScale, time.Time{}
		}
		if due {
			if pause, ran := o.syncOnce(ctx, source, &reader, scale); ran {
				ended, pauseMin = o.clock.Now(), pause
			}
		}
		o.release(ctx)
		if len(waiting) > 0 && len(*o.gate.heldGroups.Load()) > 0 && !o.unreachable.Load() {
			limited, cancel := context.WithTimeoutCause(ctx, finalRoundTimeout, messages.ErrTimedOut)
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
func (o *offsetSync) drainRequests() (waiting []chan struct{}) {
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
func (o *offsetSync) syncOnce(ctx context.Context, source *fetch.Source, r *offsetReader, scale int) (pause time.Duration, ran bool) {
	if !o.host.Coordinates(o.mirror) {
		o.forget(ctx, r)
		o.freshness.Store(nil)
		return 0, false
	}
	if r.epoch != o.gate.coordinatorEpoch(o.mirror) {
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
	reachable := s.Do(ctx, syncrun.Groups, func(ctx context.Context) error { return s.CheckSourceReachable(ctx, reachabilityTimeout) })
	o.unreachable.Store(!reachable)
	if !reachable {
		return 0, true
	}
	o.withStore(ctx, func(st *offsetStore) {
		maps.DeleteFunc(st.shortfalls, func(name string, _ shortfall) bool { return r.schedule.byName[name] == nil })
		unlisted := func(name string, _ bool) bool { return r.schedule.byName[name] == nil }
		maps.DeleteFunc(st.belowStart, unlisted)
		maps.DeleteFunc(st.live, unlisted)
		maps.DeleteFunc(st.unplaced, unlisted)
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
func (o *offsetSync) release(ctx context.Context) {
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

// clearPending records which topics have offsets that have been synced since their start.
func (o *offsetSync) clearPending(ctx context.Context, s *syncer) {
	f := o.freshness.Load()
	if f == o.cleared {
		return
	}
	o.cleared = f
	var changes []messages.StartUpdate
	for _, t := range o.host.Image().TopicsOfMirror(o.mirror) {
		start := t.Start.OffsetsPending
		if last, ok := f.lastSync(t); ok && start != 0 && last.topic.Start.OffsetsPending == start {
			changes = append(changes, messages.StartUpdate{Topic: t.Name, OffsetsCopied: start})
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, reachabilityTimeout, messages.ErrTimedOut)
	defer cancel()
	for part := range slices.Chunk(changes, configChunkSize) {
		if err := o.host.Submit(ctx, s.Who, messages.UpdateTopicStarts{Topics: part}).Failure(); err != nil {
			s.Log.Debug("cannot record that group offsets have been copied; the next sync tries again", zap.Error(err))
		}
	}
}

// takeNewer stores offsets that are still waiting, for topics that are about to be stopped.
func (o *offsetSync) takeNewer(ctx context.Context, newer messages.NewerOffsets) {
	o.takeUntil(ctx, newer.Latest, o.clock.Now().Add(time.Hour))
	o.takeUntil(ctx, newer.Copied, o.gate.RecordHorizon())
}

// takeUntil stores the newest offsets of the topics that were read until the given time.
func (o *offsetSync) takeUntil(ctx context.Context, names []string, until time.Time) {
	s := o.template.Load()
	if s == nil || len(names) == 0 {
		return
	}
	topics := map[string]bool{}
	for _, name := range names {
		topics[name] = true
	}
	o.withStore(ctx, func(st *offsetStore) {
		read := st.held[:st.held.due(until)].takeNewest(topics)
		if f := o.freshness.Load(); st.store(ctx, s, read.groups) && read.whole != nil && f != nil {
			taken := wholeSync{began: read.whole.began, topics: maps.Clone(read.whole.topics)}
			maps.DeleteFunc(taken.topics, func(name string, _ *metadata.Topic) bool { return !topics[name] })
			o.recordSync(f.mirror, &taken, st)
		}
	})
}

// offsetSyncPause returns the minimum pause before the next offset sync. The pause is longer if the
// source has many groups or offsets, or responded slowly.
func offsetSyncPause(groups int, offsets int64, took time.Duration) time.Duration {
	return max(time.Duration(groups)*time.Second/syncGroupsPerSecond, time.Duration(offsets)*time.Second/syncOffsetsPerSecond, min(took, reachabilityTimeout))
}

// recordSync records that the offsets of a sync have taken effect. mirror becomes offsetFreshness.mirror.
func (o *offsetSync) recordSync(mirror time.Time, sync *wholeSync, st *offsetStore) {
	skipped, behind := map[string]bool{}, map[string]bool{}
	for _, short := range st.shortfalls {
		for _, topic := range short.skipped {
			skipped[topic] = true
		}
		for _, topic := range short.behind {
			behind[topic] = true
		}
	}
	previous, next := o.freshness.Load(), &offsetFreshness{mirror: mirror, topics: map[string]topicSync{}}
	for _, t := range o.host.Image().TopicsOfMirror(o.mirror) {
		last, ok := previous.lastSync(t)
		if synced := sync.topics[t.Name]; synced != nil && !skipped[t.Name] && (!ok || !last.began.After(sync.began)) {
			next.topics[t.Name] = topicSync{topic: synced, began: sync.began, current: !behind[t.Name]}
		} else if ok {
			next.topics[t.Name] = topicSync{topic: last.topic, began: last.began}
		}
	}
	o.freshness.Store(next)
}

// syncBeforeStop triggers an immediate group offset sync and waits until it finishes or ctx ends.
// It does nothing if there is no source metadata yet, if the source refuses connections, or if it was
// unreachable during the last sync and still is.
func (o *offsetSync) syncBeforeStop(ctx context.Context) {
	s := o.template.Load()
	if s == nil || s.Source.Refuses(ctx, s.Brokers) || o.unreachable.Load() && s.CheckSourceReachable(ctx, finalReachabilityTimeout) != nil {
		return
	}
	done := make(chan struct{})
	select {
	case o.requests <- done:
	case <-ctx.Done():
	}
	// Also copy the configs of topics that have had no config sync yet. This is their last chance,
	// because stopped topics are not synced.
	pending := slices.DeleteFunc(s.HealthyActiveTopics(), func(t *metadata.Topic) bool { return !configsPending(t.Configs) })
	s.Do(ctx, syncrun.TopicConfigs, func(ctx context.Context) error { return s.syncTopicConfigs(ctx, pending) })
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// SyncOffsets syncs a mirror's group offsets immediately and returns, for each topic, how long ago
// its offsets were last synced. If ctx ends first, the result reflects earlier syncs. SyncOffsets
// fails with [messages.ErrNotLeader] unless this node coordinates the mirror.
//
// It does not wait for partitions that hold the offsets back. The topics in newer take those
// offsets regardless, even if the source is down.
func (ms *Manager) SyncOffsets(ctx context.Context, mirror string, newer messages.NewerOffsets) (*pb.SyncedOffsets, error) {
	h := ms.findHandle(mirror)
	if h == nil || !ms.config.Host.Coordinates(mirror) {
		return nil, fmt.Errorf("coordinator of mirror %s: %w", mirror, messages.ErrNotLeader)
	}
	requested := ms.config.Clock.Now()
	h.offsets.takeNewer(ctx, newer) // first, because the sync may take all the time
	syncing, cancel := context.WithCancel(ctx)
	defer cancel()
	// Sync in a goroutine, because the Kafka client does not return promptly if ctx ends while it
	// is connecting.
	ms.workers.Go(func() {
		defer cancel()
		h.offsets.syncBeforeStop(syncing)
	})
	<-syncing.Done()
	if ctx.Err() == nil {
		h.offsets.takeNewer(ctx, newer)
	}
	out := &pb.SyncedOffsets{}
	f, now := h.offsets.freshness.Load(), ms.config.Clock.Now()
	for _, t := range ms.config.Host.Image().TopicsOfMirror(mirror) {
		if last, ok := f.lastSync(t); ok {
			out.Topics = append(out.Topics, &pb.SyncedTopic{Topic: t.Name, AgeMillis: now.Sub(last.began).Milliseconds(), Final: !last.began.Before(requested)})
		}
	}
	return out, nil
}

// OffsetSyncAges returns the time since the last group offset sync without errors, for each mirror
// that this node coordinates and that has an active or paused topic.
func (ms *Manager) OffsetSyncAges() map[string]time.Duration {
	out := map[string]time.Duration{}
	image := ms.config.Host.Image()
	for _, mi := range image.Mirrors() {
		h := ms.findHandle(mi.Name)
		if h == nil || !ms.config.Host.Coordinates(mi.Name) {
			continue
		}
		f := h.offsets.freshness.Load()
		if f != nil && slices.ContainsFunc(image.TopicsOfMirror(mi.Name), func(t *metadata.Topic) bool { return t.Desired != messages.DesiredStopped }) {
			out[mi.Name] = ms.config.Clock.Now().Sub(f.mirror)
		}
	}
	return out
}

// TopicOffsetSyncAge returns the time since the last complete sync of a topic's group offsets, or -1
// if this node has not synced them.
func (ms *Manager) TopicOffsetSyncAge(mirror, topic string) time.Duration {
	if h := ms.findHandle(mirror); h != nil {
		if last, ok := h.offsets.freshness.Load().lastSync(ms.config.Host.Image().Topic(topic)); ok {
			return ms.config.Clock.Now().Sub(last.began)
		}
	}
	return -1
}

// OffsetsCurrent reports whether the last successful group offset sync copied the offsets of every
// active topic of a mirror, after that topic had caught up with the source.
func (ms *Manager) OffsetsCurrent(mirror string) bool {
	h := ms.findHandle(mirror)
	if h == nil {
		return false
	}
	f := h.offsets.freshness.Load()
	return f != nil && !slices.ContainsFunc(ms.config.Host.Image().TopicsOfMirror(mirror), func(t *metadata.Topic) bool {
		// A stop raises the leader epochs. After a new epoch, the sync may therefore date from before a
		// failover, since which local consumers and a truncation may have changed the offsets.
		last, ok := f.lastSync(t)
		current := ok && last.current && last.topic.Partitions[0].LeaderEpoch == t.Partitions[0].LeaderEpoch
		return t.Desired == messages.DesiredActive && !current
	})
}
