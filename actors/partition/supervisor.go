package partition

import (
	"cmp"
	"context"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// supervisor runs an actor for a partition while both the image and the replica say that this node
// leads it. A new actor starts only after the partition's previous one has stopped.
type supervisor struct {
	manager  *Manager
	ctx      context.Context //nolint:containedctx // parent of the partitions' contexts, canceled by Close
	image    *metadata.Image
	watches  map[messages.TopicPartition]*partitionWatch // partitions that the image assigns to this node
	children map[messages.TopicPartition]*Handle
	stopping map[messages.TopicPartition]struct{}
	ids      map[string]messages.TopicPartition // stopping partitions by actor id
}

// partitionWatch is a subscription to a replica's leadership changes.
type partitionWatch struct {
	replica Replica
	cancel  func()
}

// recheck is sent when a partition's leadership changes, or to retry an unavailable replica.
type recheck struct{ tp messages.TopicPartition }

// Receive implements [actor.Actor].
func (p *supervisor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case imageApplied:
		p.apply(c, m)
	case *actor.Terminated:
		if tp, ok := p.ids[m.Who.GetId()]; ok {
			delete(p.ids, m.Who.GetId())
			delete(p.stopping, tp)
			p.recheck(c, tp)
		}
	case recheck:
		p.recheck(c, m.tp)
	case *actor.Stopping, *actor.Restarting:
		for _, w := range p.watches {
			w.cancel()
		}
		clear(p.watches)
	}
}

func (p *supervisor) recheck(c actor.Context, tp messages.TopicPartition) {
	if t := p.image.Topic(tp.Topic); t != nil && int(tp.Partition) < len(t.Partitions) {
		p.reconcile(c, t, tp.Partition)
	}
}

func (p *supervisor) apply(c actor.Context, m imageApplied) {
	toggled := p.image != nil && p.image.MirrorVersion() != m.image.MirrorVersion()
	previous := cmp.Or(p.image, m.image)
	p.image = m.image
	if m.topics != nil && !toggled {
		for name := range m.topics {
			p.reconcileTopic(c, name, previous)
		}
		return
	}
	for _, t := range m.image.Topics() {
		p.reconcileTopic(c, t.Name, previous)
	}
	for tp, h := range p.children {
		if m.image.Topic(tp.Topic) == nil {
			p.stop(c, h)
		}
	}
	for tp := range p.watches {
		if m.image.Topic(tp.Topic) == nil {
			p.unwatch(tp)
		}
	}
}

// reconcileTopic starts and stops the actors of a topic, including those of partitions that
// exist only in the previous image.
func (p *supervisor) reconcileTopic(c actor.Context, name string, previous *metadata.Image) {
	count := 0
	if t := p.image.Topic(name); t != nil {
		count = len(t.Partitions)
		for n := range t.Partitions {
			p.reconcile(c, t, int32(n))
		}
	}
	old := previous.Topic(name)
	for n := count; old != nil && n < len(old.Partitions); n++ {
		tp := messages.TopicPartition{Topic: name, Partition: int32(n)}
		p.unwatch(tp)
		if h := p.children[tp]; h != nil {
			p.stop(c, h)
		}
	}
}

// watchLeadership subscribes to the leadership of a partition. If the replica is unavailable, it schedules a
// retry and returns nil.
func (p *supervisor) watchLeadership(c actor.Context, tp messages.TopicPartition) *partitionWatch {
	config := p.manager.config
	replica, err := config.Replica(tp)
	if err != nil {
		p.unwatch(tp)
		config.Log.Error("cannot start mirror partition: its replica is unavailable", zap.String(messages.FieldTopic, tp.Topic), zap.Int32(messages.FieldPartition, tp.Partition), zap.Error(err))
		actors.SendAfter(c, config.Clock, replicaRetryDelay, recheck{tp: tp})
		return nil
	}
	w := p.watches[tp]
	if w == nil || w.replica != replica {
		p.unwatch(tp)
		w = &partitionWatch{replica: replica, cancel: actors.WatchLeadership(c, replica, recheck{tp: tp})}
		p.watches[tp] = w
	}
	return w
}

// leaderReplica returns the local replica and its LeadershipVersion if the metadata image assigns
// the partition to this node and the replica confirms that it leads. Otherwise it returns nil.
func (p *supervisor) leaderReplica(c actor.Context, tp messages.TopicPartition, led bool) (Replica, uint64) {
	if !led {
		p.unwatch(tp)
		return nil, 0
	}
	w := p.watchLeadership(c, tp)
	if w == nil {
		return nil, 0
	}
	term, ok := actors.Leading(w.replica)
	if !ok {
		return nil, 0
	}
	return w.replica, term
}

func (p *supervisor) unwatch(tp messages.TopicPartition) {
	if w := p.watches[tp]; w != nil {
		w.cancel()
		delete(p.watches, tp)
	}
}

func (p *supervisor) reconcile(c actor.Context, t *metadata.Topic, n int32) {
	part := t.Partitions[n]
	tp := messages.TopicPartition{Topic: t.Name, Partition: n}
	want := assignment{
		key: t.Key(n), tp: tp, mirror: t.Mirror, desired: t.Desired, epoch: part.LeaderEpoch, replicas: len(part.Replicas),
		throttled: actors.Throttled(t.Configs[config.MirrorThrottledReplicas], n, p.manager.config.Node),
	}
	replica, term := p.leaderReplica(c, tp, part.Leader == p.manager.config.Node && NeedsActors(p.image, t))
	led := replica != nil
	h := p.children[tp]
	switch {
	case h != nil && (!led || h.Key != want.key || h.Mirror != want.mirror || h.term != term || h.replica != replica):
		if h.Key == want.key {
			h.assigned.Store(&want) // if the topic has left the mirror, the stopping actor must not block writes
		}
		p.stop(c, h)
	case h != nil:
		if old := h.assigned.Swap(&want); *old != want || want.desired == messages.DesiredStopped {
			c.Send(h.pid, assignmentChanged{})
		}
	case led:
		if _, ending := p.stopping[tp]; !ending {
			p.spawn(c, want, replica, term)
		}
	}
}

// NeedsActors reports whether a topic's partitions need partition actors, as mirror topics do.
// With mirror.version=0 only stopped mirror topics get actors, so that their failover completes
// and they stay writable.
func NeedsActors(image *metadata.Image, t *metadata.Topic) bool {
	return t.Mirror != "" && (image.MirrorVersion() >= 1 || t.Desired == messages.DesiredStopped)
}

func (p *supervisor) stop(c actor.Context, h *Handle) {
	delete(p.children, h.TopicPartition)
	p.manager.handles.Delete(h.TopicPartition)
	p.stopping[h.TopicPartition] = struct{}{}
	p.ids[h.pid.GetId()] = h.TopicPartition
	c.Watch(h.pid)
	c.Send(h.pid, resign{})
}

func (p *supervisor) spawn(c actor.Context, a assignment, replica Replica, term uint64) {
	ps := p.manager
	h := &Handle{TopicPartition: a.tp, Mirror: a.mirror, Key: a.key, replica: replica, term: term, lag: fetch.NewLag()}
	h.assigned.Store(&a)
	h.pid = c.SpawnPrefix(actors.Props(ps.config.Clock, ps.config.Log, func() actor.Actor {
		w := &partitionActor{
			manager: ps, handle: h,
			worker: worker{manager: ps, lag: h.lag, replica: replica, key: a.key, tp: a.tp, mirror: a.mirror, replicas: a.replicas, throttled: a.throttled},
			log: ps.config.Log.Named("partition").With(zap.String(messages.FieldMirror, a.mirror),
				zap.String(messages.FieldTopic, a.tp.Topic), zap.Int32(messages.FieldPartition, a.tp.Partition)),
		}
		w.ctx, w.cancel = context.WithCancel(p.ctx)
		return w
	}), "partition-"+a.tp.String())
	p.children[a.tp] = h
	ps.handles.Store(a.tp, h)
}
