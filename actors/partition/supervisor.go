package partition

import (
	"cmp"
	"context"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// supervisor runs an actor for a partition while both the cluster metadata and the local replica
// say that this node is its leader. A new actor starts only after the partition's previous one has
// stopped.
type supervisor struct {
	manager *Manager
	ctx     context.Context //nolint:containedctx // parent of the partitions' contexts, canceled by Close
	image   *metadata.Image
	// One entry for each mirror partition that this node should lead according to the metadata.
	watches  map[messages.TopicPartition]*partitionWatch
	children map[messages.TopicPartition]*Handle
	stopping map[messages.TopicPartition]struct{}
	ids      map[string]messages.TopicPartition // maps the id of each stopping actor to its partition
}

// partitionWatch is a subscription to a replica's leadership changes.
type partitionWatch struct {
	replica Replica
	cancel  func()
}

// recheck is sent when a partition's leadership changes, or to retry an unavailable replica.
type recheck struct{ tp messages.TopicPartition }

// Receive implements [actor.Actor].
func (s *supervisor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case imageApplied:
		s.apply(c, m)
	case *actor.Terminated:
		if tp, ok := s.ids[m.Who.GetId()]; ok {
			delete(s.ids, m.Who.GetId())
			delete(s.stopping, tp)
			s.recheck(c, tp)
		}
	case recheck:
		s.recheck(c, m.tp)
	case *actor.Stopping, *actor.Restarting:
		for _, w := range s.watches {
			w.cancel()
		}
		clear(s.watches)
	}
}

func (s *supervisor) recheck(c actor.Context, tp messages.TopicPartition) {
	if t := s.image.Topic(tp.Topic); t != nil && int(tp.Partition) < len(t.Partitions) {
		s.reconcile(c, t, tp.Partition)
	}
}

func (s *supervisor) apply(c actor.Context, m imageApplied) {
	toggled := s.image != nil && s.image.MirrorVersion() != m.image.MirrorVersion()
	previous := cmp.Or(s.image, m.image)
	s.image = m.image
	if m.topics != nil && !toggled {
		for name := range m.topics {
			s.reconcileTopic(c, name, previous)
		}
		return
	}

	for _, t := range m.image.Topics() {
		s.reconcileTopic(c, t.Name, previous)
	}
	for tp, h := range s.children {
		if m.image.Topic(tp.Topic) == nil {
			s.stop(c, h)
		}
	}

	for tp := range s.watches {
		if m.image.Topic(tp.Topic) == nil {
			s.unwatch(tp)
		}
	}
}

// reconcileTopic starts an actor for each of a mirror topic's partitions that this node leads, and
// stops the topic's other partition actors. previous is the earlier metadata, which shows the
// partitions that have since been deleted.
func (s *supervisor) reconcileTopic(c actor.Context, name string, previous *metadata.Image) {
	count := 0
	if t := s.image.Topic(name); t != nil {
		count = len(t.Partitions)
		for n := range t.Partitions {
			s.reconcile(c, t, int32(n))
		}
	}

	old := previous.Topic(name)
	for n := count; old != nil && n < len(old.Partitions); n++ {
		tp := messages.TopicPartition{Topic: name, Partition: int32(n)}
		s.unwatch(tp)
		if h := s.children[tp]; h != nil {
			s.stop(c, h)
		}
	}
}

// leaderReplica returns the local replica and its LeadershipVersion if this node leads the
// partition according to both the metadata (the led argument) and the replica itself. Otherwise it
// returns nil. While led is set, it subscribes to the replica's leadership, or schedules a retry if
// the replica is unavailable.
func (s *supervisor) leaderReplica(c actor.Context, tp messages.TopicPartition, led bool) (Replica, uint64) {
	if !led {
		s.unwatch(tp)
		return nil, 0
	}

	config := s.manager.config
	replica, err := config.Replica(tp)
	if err != nil {
		s.unwatch(tp)
		config.Log.Error("cannot start mirror partition: its replica is unavailable",
			zap.String(messages.FieldTopic, tp.Topic), zap.Int32(messages.FieldPartition, tp.Partition), zap.Error(err))
		actors.SendAfter(c, config.Clock, replicaRetryDelay, recheck{tp: tp})
		return nil, 0
	}
	if w := s.watches[tp]; w == nil || w.replica != replica {
		s.unwatch(tp)
		s.watches[tp] = &partitionWatch{replica: replica, cancel: actors.WatchLeadership(c, replica, recheck{tp: tp})}
	}

	term, ok := actors.Leading(replica)
	if !ok {
		return nil, 0
	}
	return replica, term
}

func (s *supervisor) unwatch(tp messages.TopicPartition) {
	if w := s.watches[tp]; w != nil {
		w.cancel()
		delete(s.watches, tp)
	}
}

func (s *supervisor) reconcile(c actor.Context, t *metadata.Topic, n int32) {
	part := t.Partitions[n]
	tp := messages.TopicPartition{Topic: t.Name, Partition: n}
	want := assignment{
		key:      t.Key(n),
		tp:       tp,
		mirror:   t.Mirror,
		desired:  t.Desired,
		epoch:    part.LeaderEpoch,
		replicas: len(part.Replicas),
	}

	replica, term := s.leaderReplica(c, tp, part.Leader == s.manager.config.Node && NeedsActors(s.image, t))
	led := replica != nil

	h := s.children[tp]
	isSamePartition := h != nil && h.Key == want.key && h.Mirror == want.mirror
	isSameLeadership := h != nil && h.term == term && h.replica == replica
	mayContinue := led && isSamePartition && isSameLeadership
	switch {
	case h != nil && !mayContinue:
		if h.Key == want.key {
			// Give the actor the new metadata before stopping it. If the topic has left the mirror,
			// the actor must know that, or it would leave the partition rejecting client writes.
			h.assigned.Store(new(want))
		}
		s.stop(c, h)
	case h != nil:
		if *h.assigned.Load() != want || (want.desired == messages.DesiredStopped && isBlocked(replica.State())) {
			h.assigned.Store(new(want))
			c.Send(h.pid, assignmentChanged{})
		}
	case led:
		if _, ending := s.stopping[tp]; !ending {
			s.spawn(c, want, replica, term)
		}
	}
}

// isBlocked reports whether a log that a stop has made writable rejects writes. A start does that, even if the
// supervisor only sees the stop that follows it.
func isBlocked(s persistence.ReplicaState) bool { return s.Mode == messages.ModeWritable && s.ReadOnly }

// NeedsActors reports whether a topic's partitions need partition actors, which is true for mirror
// topics. If mirroring is disabled (mirror.version=0), only stopped mirror topics get actors, so
// that their failover completes and they stay writable.
func NeedsActors(image *metadata.Image, t *metadata.Topic) bool {
	return t.Mirror != "" && (image.MirrorVersion() >= 1 || t.Desired == messages.DesiredStopped)
}

func (s *supervisor) stop(c actor.Context, h *Handle) {
	delete(s.children, h.TopicPartition)
	s.manager.handles.Delete(h.TopicPartition)
	s.stopping[h.TopicPartition] = struct{}{}
	s.ids[h.pid.GetId()] = h.TopicPartition
	c.Watch(h.pid)
	c.Send(h.pid, resign{})
}

func (s *supervisor) spawn(c actor.Context, a assignment, replica Replica, term uint64) {
	ps := s.manager
	h := &Handle{TopicPartition: a.tp, Mirror: a.mirror, Key: a.key, replica: replica, term: term, lag: fetch.NewLag()}
	h.assigned.Store(&a)
	h.pid = c.SpawnPrefix(actors.Props(ps.config.Clock, ps.config.Log, func() actor.Actor {
		w := &partitionActor{
			manager: ps,
			handle:  h,
			worker: worker{
				manager:      ps,
				lag:          h.lag,
				transactions: &h.transactions,
				rewinds:      &h.rewinds,
				replica:      replica,
				term:         term,
				key:          a.key,
				tp:           a.tp,
				mirror:       a.mirror,
				replicas:     a.replicas,
			},
			log: ps.config.Log.Named("partition").With(zap.String(messages.FieldMirror, a.mirror),
				zap.String(messages.FieldTopic, a.tp.Topic), zap.Int32(messages.FieldPartition, a.tp.Partition)),
		}
		w.ctx, w.cancel = context.WithCancel(s.ctx)
		return w
	}).Configure(actor.WithDispatcher(&ps.dispatcher)), h.ActorName())
	s.children[a.tp] = h
	ps.handles.Store(a.tp, h)
}

// ActorName returns the name of the partition's actor, as [actors.Running] lists it.
func (h *Handle) ActorName() string {
	return actors.Name("partition", h.Mirror, h.TopicPartition.String())
}
