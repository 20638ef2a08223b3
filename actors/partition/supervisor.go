package partition

import (
	"context"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// partitionParent starts and stops partition actors as leadership comes and
// goes, by the image and by what the replica knows of it (tenureWatch). A partition
// that comes back waits until its old actor has ended.
type partitionParent struct {
	shared   *Manager
	ctx      context.Context //nolint:containedctx // parent of the partitions' contexts, canceled by Close
	image    *metadata.Image
	watches  map[messages.TopicPartition]*partitionWatch // of those that the image says are led here
	children map[messages.TopicPartition]*Handle
	ending   map[messages.TopicPartition]struct{}
	ids      map[string]messages.TopicPartition // of actors that are ending
}

// partitionWatch is the replica of a partition.
type partitionWatch struct {
	replica Replica
	cancel  func()
}

// partitionsAgain has a partition looked at whose replica wasn't there, or whose
// tenure changed.
type partitionsAgain struct{ tp messages.TopicPartition }

// Receive handles one message.
func (p *partitionParent) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case partitionsImage:
		p.apply(c, m)
	case *actor.Terminated:
		if tp, ok := p.ids[m.Who.GetId()]; ok {
			delete(p.ids, m.Who.GetId())
			delete(p.ending, tp)
			p.again(c, tp)
		}
	case partitionsAgain:
		p.again(c, m.tp)
	case *actor.Stopping, *actor.Restarting:
		for _, w := range p.watches {
			w.cancel()
		}
		clear(p.watches)
	}
}

// again looks at one partition by the newest image.
func (p *partitionParent) again(c actor.Context, tp messages.TopicPartition) {
	if t := p.image.Topic(tp.Topic); t != nil && int(tp.Partition) < len(t.Partitions) {
		p.partition(c, t, tp.Partition)
	}
}

func (p *partitionParent) apply(c actor.Context, m partitionsImage) {
	toggled := p.image != nil && p.image.MirrorVersion() != m.image.MirrorVersion()
	p.image = m.image
	if m.topics != nil && !toggled {
		for name := range m.topics {
			p.topic(c, name)
		}
		return
	}
	for _, t := range m.image.Topics() {
		p.topic(c, t.Name)
	}
	for tp, h := range p.children {
		if m.image.Topic(tp.Topic) == nil {
			p.end(c, h)
		}
	}
	for tp := range p.watches {
		if m.image.Topic(tp.Topic) == nil {
			p.unwatch(tp)
		}
	}
}

// topic brings the partitions of one topic in step with the image.
func (p *partitionParent) topic(c actor.Context, name string) {
	t := p.image.Topic(name)
	count := 0
	if t != nil {
		count = len(t.Partitions)
		for n := range t.Partitions {
			p.partition(c, t, int32(n))
		}
	}
	for n := int32(count); ; n++ { // partitions of a topic that is gone
		tp := messages.TopicPartition{Topic: name, Partition: n}
		h, w := p.children[tp], p.watches[tp]
		if h == nil && w == nil {
			return
		}
		if p.unwatch(tp); h != nil {
			p.end(c, h)
		}
	}
}

// watch is the replica of a partition that this node shall lead, nil if it isn't
// there (yet).
func (p *partitionParent) watch(c actor.Context, tp messages.TopicPartition) *partitionWatch {
	config := p.shared.config
	replica, err := config.Replica(tp)
	if err != nil {
		p.unwatch(tp)
		config.Log.Error("no replica for a mirror partition", zap.String(messages.FieldTopic, tp.Topic), zap.Int32(messages.FieldPartition, tp.Partition), zap.Error(err))
		actors.SendAfter(c, config.Clock, replicaRetryDelay, partitionsAgain{tp: tp})
		return nil
	}
	w := p.watches[tp]
	if w == nil || w.replica != replica {
		p.unwatch(tp)
		w = &partitionWatch{replica: replica, cancel: actors.WatchLeadership(c, replica, partitionsAgain{tp: tp})}
		p.watches[tp] = w
	}
	return w
}

// leads is the replica of a partition and its tenure, nil unless the image says that
// this node leads it (led) and it does.
func (p *partitionParent) leads(c actor.Context, tp messages.TopicPartition, led bool) (Replica, uint64) {
	if !led {
		p.unwatch(tp)
		return nil, 0
	}
	w := p.watch(c, tp)
	if w == nil {
		return nil, 0
	}
	tenure, ok := actors.Leading(w.replica)
	if !ok {
		return nil, 0
	}
	return w.replica, tenure
}

func (p *partitionParent) unwatch(tp messages.TopicPartition) {
	if w := p.watches[tp]; w != nil {
		w.cancel()
		delete(p.watches, tp)
	}
}

func (p *partitionParent) partition(c actor.Context, t *metadata.Topic, n int32) {
	part := t.Partitions[n]
	tp := messages.TopicPartition{Topic: t.Name, Partition: n}
	want := assignment{
		key: t.Key(n), tp: tp, mirror: t.Mirror, desired: t.Desired, epoch: part.LeaderEpoch, replicas: len(part.Replicas),
		throttled: actors.Throttled(t.Configs[config.MirrorThrottledReplicas], n, p.shared.config.Node),
	}
	replica, tenure := p.leads(c, tp, part.Leader == p.shared.config.Node && NeedsActors(p.image, t))
	led := replica != nil
	h := p.children[tp]
	switch {
	case h != nil && (!led || h.Key != want.key || h.Mirror != want.mirror || h.tenure != tenure || h.replica != replica):
		if h.Key == want.key {
			h.assigned.Store(&want) // DesiredNone: the gate isn't ours to close
		}
		p.end(c, h)
	case h != nil:
		if old := h.assigned.Swap(&want); *old != want || want.desired == messages.DesiredStopped {
			c.Send(h.pid, partitionAssigned{})
		}
	case led:
		if _, ending := p.ending[tp]; !ending {
			p.spawn(c, want, replica, tenure)
		}
	}
}

// NeedsActors reports whether a topic's state machines run. With mirror.version=0
// only those of stopped topics do, so that a failover completes and stays writable.
func NeedsActors(image *metadata.Image, t *metadata.Topic) bool {
	return t.Mirror != "" && (image.MirrorVersion() >= 1 || t.Desired == messages.DesiredStopped)
}

func (p *partitionParent) end(c actor.Context, h *Handle) {
	delete(p.children, h.TopicPartition)
	p.shared.handles.Delete(h.TopicPartition)
	p.ending[h.TopicPartition] = struct{}{}
	p.ids[h.pid.GetId()] = h.TopicPartition
	c.Watch(h.pid)
	c.Send(h.pid, partitionResign{})
}

func (p *partitionParent) spawn(c actor.Context, a assignment, replica Replica, tenure uint64) {
	ps := p.shared
	h := &Handle{TopicPartition: a.tp, Mirror: a.mirror, Key: a.key, replica: replica, tenure: tenure, lag: fetch.NewLag()}
	h.assigned.Store(&a)
	h.pid = c.SpawnPrefix(actors.Props(ps.config.Clock, ps.config.Log, func() actor.Actor {
		w := &partition{
			shared: ps, handle: h,
			worker: partitionWorker{shared: ps, lag: h.lag, replica: replica, key: a.key, tp: a.tp, mirror: a.mirror, replicas: a.replicas, throttled: a.throttled},
			log: ps.config.Log.Named("partition").With(zap.String(messages.FieldMirror, a.mirror),
				zap.String(messages.FieldTopic, a.tp.Topic), zap.Int32(messages.FieldPartition, a.tp.Partition)),
		}
		w.ctx, w.cancel = context.WithCancel(p.ctx)
		return w
	}), "partition-"+a.tp.String())
	p.children[a.tp] = h
	ps.handles.Store(a.tp, h)
}
