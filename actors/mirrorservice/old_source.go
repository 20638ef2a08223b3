package mirrorservice

// A mirror's coordinator keeps reading the source of the topics that have moved away from it. This file runs those
// watches and publishes their results. Package oldsource decides.

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fsm/oldsource"
	"kagami/fsm/plan"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// An old source is read every oldSourceInterval, or less often if it has over 1,000 partitions and groups.
	oldSourceInterval, oldSourceIntervalPerItem = 2 * time.Second, 2 * time.Millisecond

	oldSourceClients bus.Method[string, map[string]plan.Clients] = "mirrors.old-source-clients"
)

// oldSourceWatch is the watch over one mirror's old source.
type oldSourceWatch struct {
	node   *Node
	mirror string
	due    chan struct{} // signals a stop, or the end of the interval

	// Only run uses these.
	topics      map[string]*oldsource.Topic
	groups      int       // how many the old source has
	failbacksAt time.Time // when the old source's own mirrors were last read

	mu      sync.Mutex
	clients map[string]plan.Clients // as of the latest reading; replaced and never modified
	seen    map[string]bool         // the topics that have responded in it; the same
}

// watchOldSources runs a watch for each mirror from the first stop on, until the returned function is called.
func (n *Node) watchOldSources(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stops := make(chan struct{}, 1)
	unsubscribe := n.config.Store.Subscribe(func(d metadata.Delta) {
		if hasNewStop(d) {
			wakeup.Send(stops)
		}
	})
	wakeup.Send(stops)
	var workers sync.WaitGroup
	workers.Go(func() {
		for wakeup.Receive(ctx, stops) {
			for _, m := range n.config.Store.Image().Mirrors() {
				w := n.oldSource(m.Name)
				if w == nil {
					w = &oldSourceWatch{node: n, mirror: m.Name, due: make(chan struct{}, 1)}
					n.oldSources.Store(m.Name, w)
					workers.Go(func() { w.run(ctx) })
				}
				wakeup.Send(w.due)
			}
		}
	})
	return func() {
		unsubscribe()
		cancel()
		workers.Wait()
	}
}

func hasNewStop(d metadata.Delta) bool {
	isStopped := func(t *metadata.Topic) bool { return t != nil && t.Desired == messages.DesiredStopped }
	for name := range d.Topics {
		if isStopped(d.New.Topic(name)) && !isStopped(d.Old.Topic(name)) {
			return true
		}
	}
	return false
}

// oldSource returns nil if the mirror has no watch.
func (n *Node) oldSource(mirror string) *oldSourceWatch {
	stored, _ := n.oldSources.Load(mirror)
	w, _ := stored.(*oldSourceWatch)
	return w
}

// run reads the old source right after each stop, and then at intervals, until the mirror is deleted.
func (w *oldSourceWatch) run(ctx context.Context) {
	c := w.node.config
	defer w.node.oldSources.Delete(w.mirror)
	stopTimer := func() bool { return false }
	defer func() { stopTimer() }()
	for wakeup.Receive(ctx, w.due) {
		stopTimer()
		image := c.Store.Image()
		if image.Mirror(w.mirror) == nil {
			return
		}
		topics := w.selectTopics(image)
		if err := w.read(ctx, topics); err != nil && ctx.Err() == nil {
			c.Log.Debug("cannot read the old source; retrying",
				zap.String(messages.FieldMirror, w.mirror), zap.Error(err))
		}
		w.publish()
		items := w.groups
		for _, t := range topics {
			items += len(t.Partitions)
		}
		interval := max(oldSourceInterval, time.Duration(items)*oldSourceIntervalPerItem)
		stopTimer = c.Clock.AfterFunc(clock.UntilTick(c.Clock, interval), func() { wakeup.Send(w.due) })
	}
}

// selectTopics updates w.topics, and returns the same topics. There are none unless this node is the coordinator.
func (w *oldSourceWatch) selectTopics(image *metadata.Image) (topics []*metadata.Topic) {
	earlier := w.topics
	w.topics = map[string]*oldsource.Topic{}
	if !w.node.Coordinators.Coordinates(w.mirror) {
		return nil
	}
	for _, t := range image.TopicsOfMirror(w.mirror) {
		if !oldsource.HasLeft(image.Mirror(w.mirror), t) {
			continue
		}
		watch := earlier[t.Name]
		if watch == nil || watch.StoppedAt() != t.Stop.At {
			watch = oldsource.New(t.Stop)
		}
		w.topics[t.Name] = watch
		topics = append(topics, t)
	}
	return topics
}

func (w *oldSourceWatch) publish() {
	clients := make(map[string]plan.Clients, len(w.topics))
	seen := make(map[string]bool, len(w.topics))
	for name, t := range w.topics {
		clients[name] = t.Clients(w.node.config.Clock.Now())
		seen[name] = t.Responds()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.clients = clients
	w.seen = seen
}

// OnOldSource returns the topics that have left a mirror's source, and that it still serves. It returns none unless
// this node coordinates the mirror. The result must not be modified.
func (n *Node) OnOldSource(mirror string) map[string]bool {
	w := n.oldSource(mirror)
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen
}

func (n *Node) localOldSourceClients(_ context.Context, mirror string) (map[string]plan.Clients, error) {
	w := n.oldSource(mirror)
	if w == nil {
		return nil, messages.ErrNotCoordinator
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.clients, nil
}

// OldSourceClients returns what a mirror's coordinator has seen of the topics that have left the cluster with the given
// ID. If the coordinator does not respond, they count as not watched yet.
func (n *Node) OldSourceClients(ctx context.Context, mirror, clusterID string) map[string]plan.Clients {
	image := n.config.Store.Image()
	m := image.Mirror(mirror)
	states := image.Topic(messages.MirrorStateTopic)
	if m == nil || states == nil || m.Configs[config.MirrorSourceClusterID] != clusterID {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
	defer cancel()
	coordinator := states.Partitions[messages.CoordinatorShard(mirror, int32(len(states.Partitions)))].Leader
	seen, _ := oldSourceClients.Call(ctx, n.config.Bus, coordinator, mirror)
	clients := map[string]plan.Clients{}
	for _, t := range image.TopicsOfMirror(mirror) {
		c, watched := seen[t.Name]
		if !watched && oldsource.HasLeft(m, t) {
			c = oldsource.New(t.Stop).Clients(n.config.Clock.Now())
		}
		clients[t.Name] = c
	}
	return clients
}
