package mirror

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Config of NewMirrors. All fields are required.
type Config struct {
	System   *actor.ActorSystem
	Node     messages.NodeID
	Outside  Host
	Peers    Peers
	Settings func() Settings
	Secrets  *secrets.Ring // opens mirrors' settings; nil opens what isn't encrypted
	Clock    clock.Clock
	Log      *zap.Logger
}

// Manager are the mirror actors of a node, one for each mirror of the image.
type Manager struct {
	config   Config
	listener Listener
	pid      *actor.PID
	handles  sync.Map                       // mirror name -> *mirrorHandle
	newest   atomic.Pointer[metadata.Image] // for a parent that is restarted
	failures atomic.Int64                   // refreshes that failed
	syncs    syncCounts
	helpers  sync.WaitGroup
	cancel   context.CancelFunc
	closed   atomic.Bool
}

// mirrorHandle is how others reach a mirror.
type mirrorHandle struct {
	pid  *actor.PID
	view atomic.Pointer[SourceView]
	// fetchers are the names of its fetchers, for lists.
	fetchers atomic.Pointer[[]string]
	// numbers gives out numbers of connections and requests: none is used twice,
	// whatever restarts.
	numbers atomic.Int64
	offsets *offsetSync
}

// Messages to the parent of the mirrors.
type (
	mirrorsImage struct {
		image  *metadata.Image
		topics map[string]struct{} // touched, nil = all
	}
	mirrorsSettled struct{} // dynamic node settings may have changed
)

// NewManager starts with none; ctx carries values only, they live until Close.
func NewManager(ctx context.Context, config Config, listener Listener) *Manager {
	ms := &Manager{config: config, listener: listener}
	ctx, ms.cancel = context.WithCancel(context.WithoutCancel(ctx))
	ms.pid = config.System.Root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		return &mirrorParent{owner: ms, ctx: ctx, children: map[string]mirrorChild{}}
	}), "mirrors")
	return ms
}

// Apply takes an image that the replicas have carried out, in order. topics are
// the names it touched, nil stands for all. It doesn't block.
func (ms *Manager) Apply(image *metadata.Image, topics map[string]struct{}) {
	ms.newest.Store(image)
	ms.config.System.Root.Send(ms.pid, mirrorsImage{image: image, topics: topics})
}

// Settled tells the mirrors that dynamic node settings may have changed.
func (ms *Manager) Settled() { ms.config.System.Root.Send(ms.pid, mirrorsSettled{}) }

// View is the newest view of a mirror's source, nil if there is none.
func (ms *Manager) View(name string) *SourceView {
	if h := ms.handle(name); h != nil {
		return h.view.Load()
	}
	return nil
}

// Fetchers are the names of a mirror's fetchers: source broker and number.
func (ms *Manager) Fetchers(mirror string) []string {
	if h := ms.handle(mirror); h != nil {
		if names := h.fetchers.Load(); names != nil {
			return *names
		}
	}
	return nil
}

func (ms *Manager) handle(name string) *mirrorHandle {
	v, ok := ms.handles.Load(name)
	if !ok {
		return nil
	}
	h, _ := v.(*mirrorHandle)
	return h
}

// RefreshErrors is how many refreshes have failed since the start.
func (ms *Manager) RefreshErrors() int64 { return ms.failures.Load() }

// PID is the actor of a mirror, nil if there is none.
func (ms *Manager) PID(mirror string) *actor.PID {
	if h := ms.handle(mirror); h != nil {
		return h.pid
	}
	return nil
}

// Client is the way from partitions to these mirrors.
func (ms *Manager) Client() Client {
	return Client{System: ms.config.System, Mirror: ms.PID, Image: ms.config.Outside.Image, Clock: ms.config.Clock}
}

// Status is a mirror as its actor sees it.
func (ms *Manager) Status(ctx context.Context, mirror string) (Status, error) {
	return call[Status](ctx, ms.Client(), mirror, mirrorAsk{})
}

// Close stops all mirrors and waits for their helpers. It may be called twice.
func (ms *Manager) Close() error {
	if ms.closed.Swap(true) {
		ms.helpers.Wait()
		return nil
	}
	err := ms.config.System.Root.StopFuture(ms.pid).Wait()
	ms.cancel()
	ms.helpers.Wait()
	if err != nil {
		return fmt.Errorf("stop mirrors: %w", err)
	}
	return nil
}
