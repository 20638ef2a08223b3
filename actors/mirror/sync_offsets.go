package mirror

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	// A round begins with one small request that shows whether the source responds.
	// A stop gives a source that did not respond only finalProbeTimeout to come back.
	offsetProbeTimeout = 5 * time.Second
	finalProbeTimeout  = 300 * time.Millisecond
	// offsetSyncTick is how soon a new interval or coordinator takes effect.
	offsetSyncTick = 250 * time.Millisecond
	// The pause between rounds keeps the load on the source below these rates.
	syncGroupsPerSecond  = 500
	syncOffsetsPerSecond = 20_000
)

// offsetSync copies the group offsets of one mirror. It has its own goroutine, schedule
// and source connection, so slow config or ACL requests do not delay it. Rounds never
// overlap: an older round could otherwise overwrite the offsets of a newer one.
type offsetSync struct {
	mirror string
	host   Host
	clock  clock.Clock
	// basis is the template for a round, from the latest refresh; nil before the first.
	basis atomic.Pointer[syncer]
	// requests triggers an immediate round. The channel that is sent is closed when that round
	// ends.
	requests    chan chan struct{}
	unreachable atomic.Bool // the source did not respond in the latest round
	// freshness is nil while this node does not coordinate the mirror.
	freshness atomic.Pointer[offsetFreshness]
}

// offsetFreshness says when offsets were last read in a round without errors. It is immutable.
type offsetFreshness struct {
	mirror time.Time            // until the first successful round, the time at which this node became the coordinator
	topics map[string]time.Time // only rounds that skipped no partition of the topic count
}

// run syncs until ctx ends.
func (o *offsetSync) run(ctx context.Context, source *fetch.Source) {
	var ended time.Time
	var pauseMin time.Duration
	tick := make(chan struct{}, 1)
	for ctx.Err() == nil {
		mi := o.host.Image().Mirror(o.mirror)
		wait, due := offsetSyncTick, false
		if mi != nil {
			interval := time.Duration(config.MirrorValues(mi.Configs).Int64(config.MirrorGroupsSyncInterval)) * time.Millisecond
			if left := ended.Add(max(interval, pauseMin)).Sub(o.clock.Now()); left <= wait {
				if due = true; left > 0 {
					wait = left
				}
			}
		}
		stop := o.clock.AfterFunc(wait, func() {
			select {
			case tick <- struct{}{}:
			default:
			}
		})
		var waiting []chan struct{}
		select {
		case <-ctx.Done():
			due = false
		case <-tick:
		case done := <-o.requests:
			due, waiting = true, append(o.queued(), done)
		}
		stop()
		if due {
			if pause, ran := o.round(ctx, source); ran {
				ended, pauseMin = o.clock.Now(), pause
			}
		}
		for _, done := range waiting {
			close(done)
		}
	}
}

// queued takes all waiting requests, so that concurrent stops share one round.
func (o *offsetSync) queued() (waiting []chan struct{}) {
	for {
		select {
		case done := <-o.requests:
			waiting = append(waiting, done)
		default:
			return waiting
		}
	}
}

// round copies offsets once, if this node can, and returns the least pause before the next round.
func (o *offsetSync) round(ctx context.Context, source *fetch.Source) (pause time.Duration, ran bool) {
	if !o.host.Coordinates(o.mirror) {
		o.freshness.Store(nil)
		return 0, false
	}
	began := o.clock.Now()
	o.freshness.CompareAndSwap(nil, &offsetFreshness{mirror: began})
	basis := o.basis.Load()
	if basis == nil || source == nil {
		return 0, false
	}
	s := *basis
	s.source, s.round = source, &offsetRound{}
	topics := s.topics()
	if len(topics) == 0 {
		return 0, false
	}
	reachable := s.runTask(ctx, SyncGroups, func(ctx context.Context) error { return s.probe(ctx, offsetProbeTimeout) })
	o.unreachable.Store(!reachable)
	if !reachable {
		return 0, true
	}
	consumers := s.runTask(ctx, SyncGroups, func(ctx context.Context) error { return s.syncGroups(ctx, topics) })
	shares := s.runTask(ctx, SyncShareGroups, func(ctx context.Context) error { return s.syncShareGroups(ctx, topics) })
	if consumers && shares {
		o.completed(began, topics, s.round)
	}
	return offsetSyncPause(len(s.listed), s.round.offsets.Load(), o.clock.Now().Sub(began)), true
}

// offsetSyncPause stretches the interval for a source that has many groups or responds slowly.
func offsetSyncPause(groups int, offsets int64, took time.Duration) time.Duration {
	return max(time.Duration(groups)*time.Second/syncGroupsPerSecond, time.Duration(offsets)*time.Second/syncOffsetsPerSecond, min(took, offsetProbeTimeout))
}

// offsetRound collects what the concurrent parts of one round saw.
type offsetRound struct {
	offsets atomic.Int64 // read from the source
	skipped sync.Map     // names of topics with a partition that could not take offsets
}

func (r *offsetRound) noteSkipped(committed iter.Seq[messages.TopicPartition], ranges map[messages.TopicPartition]logRange) {
	for tp := range committed {
		if _, ok := ranges[tp]; !ok {
			r.skipped.Store(tp.Topic, nil)
		}
	}
}

func (o *offsetSync) completed(began time.Time, topics []*metadata.Topic, round *offsetRound) {
	next := &offsetFreshness{mirror: began, topics: map[string]time.Time{}}
	if last := o.freshness.Load(); last != nil {
		image := o.host.Image()
		for name, at := range last.topics {
			if t := image.Topic(name); t != nil && t.Mirror == o.mirror {
				next.topics[name] = at
			}
		}
	}
	for _, t := range topics {
		if _, skipped := round.skipped.Load(t.Name); !skipped {
			next.topics[t.Name] = began
		}
	}
	o.freshness.Store(next)
}

// probe checks that the expected source cluster responds within timeout.
func (s *syncer) probe(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()
	_, err := s.replaced(ctx, []string{})
	return err
}

// final waits for a round that begins after the call, or for the end of ctx.
func (o *offsetSync) final(ctx context.Context) {
	s := o.basis.Load()
	if s == nil || o.unreachable.Load() && s.probe(ctx, finalProbeTimeout) != nil {
		return
	}
	done := make(chan struct{})
	select {
	case o.requests <- done:
	case <-ctx.Done():
	}
	// A topic that is stopped right after its start would otherwise never get its settings.
	var pending []*metadata.Topic
	for _, t := range s.topics() {
		if configsPending(t.Configs) {
			pending = append(pending, t)
		}
	}
	s.runTask(ctx, SyncTopicConfigs, func(ctx context.Context) error { return s.syncTopicConfigs(ctx, pending) })
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// SyncOffsets syncs a mirror's group offsets immediately and returns their age per topic. If ctx
// ends first, it returns the ages from earlier rounds. It fails with [messages.ErrNotLeader]
// unless this node coordinates the mirror.
func (ms *Manager) SyncOffsets(ctx context.Context, mirror string) (*pb.SyncedOffsets, error) {
	h := ms.handle(mirror)
	if h == nil || !ms.config.Host.Coordinates(mirror) {
		return nil, fmt.Errorf("coordinator of mirror %s: %w", mirror, messages.ErrNotLeader)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requested := ms.config.Clock.Now()
	// The Kafka client does not return at once if ctx ends while it sets up a connection.
	ms.workers.Go(func() {
		defer cancel()
		h.offsets.final(ctx)
	})
	<-ctx.Done()
	out := &pb.SyncedOffsets{}
	if f := h.offsets.freshness.Load(); f != nil {
		now := ms.config.Clock.Now()
		for name, at := range f.topics {
			out.Topics = append(out.Topics, &pb.SyncedTopic{Topic: name, AgeMillis: now.Sub(at).Milliseconds(), Final: !at.Before(requested)})
		}
	}
	return out, nil
}

// OffsetSyncAges returns the time since the last complete group offset sync, for each mirror that
// this node coordinates and that has an active or paused topic.
func (ms *Manager) OffsetSyncAges() map[string]time.Duration {
	out := map[string]time.Duration{}
	image := ms.config.Host.Image()
	for _, mi := range image.Mirrors() {
		h := ms.handle(mi.Name)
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
