package mirror

import (
	"context"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/fetcher"
	"kagami/actors/mirror/access"
	"kagami/actors/mirror/groupsync"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// supervisor starts and stops mirror actors as mirrors are created and deleted.
type supervisor struct {
	owner    *Manager
	ctx      context.Context //nolint:containedctx // parent of the mirrors' contexts, canceled by Close
	image    *metadata.Image
	children map[string]mirrorChild
}

type mirrorChild struct {
	pid  *actor.PID
	seen *metadata.Mirror
}

// Receive implements [actor.Actor].
func (s *supervisor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		// After a restart, recreate the mirror actors from the latest metadata.
		if image := s.owner.newest.Load(); image != nil {
			s.reconcile(c, imageApplied{image: image})
		}
	case imageApplied:
		s.reconcile(c, m)
	case nodeSettingsChanged:
		for _, child := range s.children {
			c.Send(child.pid, settingsChanged{})
		}
	case *actor.Restarting, *actor.Stopping:
		s.owner.handles.Clear() // protoactor stops the children together with their parent
		clear(s.children)
	}
}

func (s *supervisor) reconcile(c actor.Context, m imageApplied) {
	old := s.image
	s.image = m.image
	disabled := m.image.MirrorVersion() < 1
	for name, child := range s.children {
		if disabled || m.image.Mirror(name) == nil {
			s.owner.handles.Delete(name)
			c.Stop(child.pid)
			delete(s.children, name)
		}
	}
	if disabled {
		return
	}
	touched := s.mirrorsToRefresh(old, m)
	for _, mi := range m.image.Mirrors() {
		child, ok := s.children[mi.Name]
		switch {
		case !ok:
			s.children[mi.Name] = mirrorChild{pid: s.spawn(c, mi.Name), seen: mi}
		case child.seen != mi || touched[mi.Name]:
			child.seen = mi
			s.children[mi.Name] = child
			c.Send(child.pid, mirrorChanged{})
		}
	}
	s.notifyThrottleChanges(c, old, m)
}

func (s *supervisor) notifyThrottleChanges(c actor.Context, old *metadata.Image, m imageApplied) {
	if old == nil {
		return
	}
	for name := range m.topics {
		current := m.image.Topic(name)
		before := old.Topic(name)
		if current == nil || before == nil ||
			current.Configs[config.MirrorThrottledReplicas] == before.Configs[config.MirrorThrottledReplicas] {
			continue
		}
		if child, ok := s.children[current.Mirror]; ok {
			c.Send(child.pid, mirrorThrottle{topic: name})
		}
	}
}

// mirrorsToRefresh returns the mirrors in which a topic has become active or gained partitions.
func (s *supervisor) mirrorsToRefresh(old *metadata.Image, m imageApplied) map[string]bool {
	out := map[string]bool{}
	for name := range m.topics {
		current := m.image.Topic(name)
		if current == nil || current.Desired != messages.DesiredActive {
			continue
		}
		var before *metadata.Topic
		if old != nil {
			before = old.Topic(name)
		}
		if before == nil || before.Desired != current.Desired || before.Mirror != current.Mirror ||
			before.ID != current.ID || len(before.Partitions) != len(current.Partitions) {
			out[current.Mirror] = true
		}
	}
	return out
}

func (s *supervisor) spawn(c actor.Context, name string) *actor.PID {
	config := s.owner.config
	h := &mirrorHandle{rounds: newRoundState(), shared: s.owner.newShared(name)}
	h.gate = groupsync.NewGate(h.shared, config.Bus, h.rounds)
	h.offsets = groupsync.NewSync(h.gate)
	h.access = access.NewSync(config.Static, config.Secrets, config.InUse)
	h.access.FindTarget = config.FindTarget
	baseLog := config.Log.Named("mirror")
	log := baseLog.With(zap.String(messages.FieldMirror, name))
	h.pid = c.SpawnPrefix(actors.Props(config.Clock, log, func() actor.Actor {
		m := &mirrorActor{
			Config: config, name: name, handle: h, listener: s.owner.listener, failures: &s.owner.failures, log: log,
			baseLog: baseLog, workers: &s.owner.workers,
			waiting: map[messages.TopicPartition]*waitingFetch{}, suspects: map[string]suspect{},
		}
		m.pool = fetcherPool{
			node: config.Node, image: config.Host.Image, settings: config.Settings, log: log, sequence: &h.sequence,
			names:         &h.fetchers,
			checkCanFetch: m.checkCanFetch, spawn: m.spawnFetcher,
			fetchers: map[fetcher.Key]*fetcherChild{}, children: map[int64]*fetcherChild{},
			assignments: map[messages.TopicPartition]*assignment{},
		}
		m.ctx, m.cancel = context.WithCancel(s.ctx)
		return m
	}), actors.Name("mirror", name))
	s.owner.handles.Store(name, h)
	return h.pid
}
