package mirror

import (
	"context"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/fetcher"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// mirrorParent starts and stops mirrors as they come and go in the image.
type mirrorParent struct {
	owner    *Manager
	ctx      context.Context //nolint:containedctx // parent of the mirrors' contexts, canceled by Close
	image    *metadata.Image
	children map[string]mirrorChild
}

type mirrorChild struct {
	pid  *actor.PID
	seen *metadata.Mirror
}

// Receive handles one message.
func (p *mirrorParent) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		if image := p.owner.newest.Load(); image != nil { // in a later life
			p.follow(c, mirrorsImage{image: image})
		}
	case mirrorsImage:
		p.follow(c, m)
	case mirrorsSettled:
		for _, child := range p.children {
			c.Send(child.pid, mirrorSettled{})
		}
	case *actor.Restarting, *actor.Stopping:
		p.owner.handles.Clear() // children stop with their parent
		clear(p.children)
	}
}

func (p *mirrorParent) follow(c actor.Context, m mirrorsImage) {
	old := p.image
	p.image = m.image
	disabled := m.image.MirrorVersion() < 1
	for name, child := range p.children {
		if disabled || m.image.Mirror(name) == nil {
			p.owner.handles.Delete(name)
			c.Stop(child.pid)
			delete(p.children, name)
		}
	}
	if disabled {
		return
	}
	touched := p.touched(old, m)
	for _, mi := range m.image.Mirrors() {
		child, ok := p.children[mi.Name]
		switch {
		case !ok:
			p.children[mi.Name] = mirrorChild{pid: p.spawn(c, mi.Name), seen: mi}
		case child.seen != mi || touched[mi.Name]:
			child.seen = mi
			p.children[mi.Name] = child
			c.Send(child.pid, mirrorChanged{})
		}
	}
	p.throttled(c, old, m)
}

// throttled tells mirrors of topics whose throttled replicas are other ones.
func (p *mirrorParent) throttled(c actor.Context, old *metadata.Image, m mirrorsImage) {
	if old == nil {
		return
	}
	for name := range m.topics {
		is, was := m.image.Topic(name), old.Topic(name)
		if is == nil || was == nil || is.Configs[config.MirrorThrottledReplicas] == was.Configs[config.MirrorThrottledReplicas] {
			continue
		}
		if child, ok := p.children[is.Mirror]; ok {
			c.Send(child.pid, mirrorThrottle{topic: name})
		}
	}
}

// touched are mirrors of which a topic became active, was added or grew: they
// refresh at once (metadata-sync.md, Cycle).
func (p *mirrorParent) touched(old *metadata.Image, m mirrorsImage) map[string]bool {
	out := map[string]bool{}
	for name := range m.topics {
		is := m.image.Topic(name)
		if is == nil || is.Desired != messages.DesiredActive {
			continue
		}
		var was *metadata.Topic
		if old != nil {
			was = old.Topic(name)
		}
		if was == nil || was.Desired != is.Desired || was.Mirror != is.Mirror || was.ID != is.ID || len(was.Partitions) != len(is.Partitions) {
			out[is.Mirror] = true
		}
	}
	return out
}

func (p *mirrorParent) spawn(c actor.Context, name string) *actor.PID {
	config, h := p.owner.config, &mirrorHandle{}
	h.offsets = &offsetSync{mirror: name, outside: config.Outside, clock: config.Clock, requests: make(chan chan struct{})}
	plain := config.Log.Named("mirror")
	log := plain.With(zap.String(messages.FieldMirror, name))
	h.pid = c.SpawnPrefix(actors.Props(config.Clock, log, func() actor.Actor {
		m := &mirror{
			name: name, node: config.Node, outside: config.Outside, peers: config.Peers, listener: p.owner.listener, settings: config.Settings, secrets: config.Secrets,
			view: &h.view, shown: &h.fetchers, numbers: &h.numbers, failures: &p.owner.failures, syncs: &p.owner.syncs, clock: config.Clock, log: log, plain: plain, helpers: &p.owner.helpers,
			fetchers: map[fetcher.Key]*fetcherChild{}, children: map[int64]*fetcherChild{}, places: map[messages.TopicPartition]*fetchPlace{},
			held: map[messages.TopicPartition]*heldFetch{}, suspects: map[string]suspect{}, told: &onceTold{}, offsets: h.offsets,
		}
		m.ctx, m.cancel = context.WithCancel(p.ctx)
		return m
	}), "mirror-"+name)
	p.owner.handles.Store(name, h)
	return h.pid
}
