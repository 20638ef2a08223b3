package mirror

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror/access"
	"kagami/actors/mirror/groupsync"
	"kagami/actors/mirror/inspect"
	"kagami/actors/mirror/syncrun"
	"kagami/cluster/bus"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Config configures a [Manager]. All fields except Secrets are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	Host   Host
	Bus    *bus.Bus
	// Cover passes a round to a node of this cluster, which may be this one.
	Cover      func(context.Context, messages.NodeID, CoverRequest) (CoverResponse, error)
	Settings   func() Settings
	Static     map[string]string // the settings in the node's file
	InUse      access.FindInUse
	Suspects   FindSuspects
	FindTarget access.FindTarget // may be nil
	Secrets    *secrets.Ring     // decrypts mirror configs; nil if the node has no keys
	Clock      clock.Clock
	Log        *zap.Logger

	StandbyConfigs StandbyConfigs // may be nil
}

// Manager runs one actor for each mirror in the metadata image. It is safe for concurrent use.
type Manager struct {
	requests actors.CrowdDispatcher // see Client.ask
	config   Config
	listener Listener
	pid      *actor.PID
	handles  sync.Map // mirror name -> *mirrorHandle
	// Latest cluster metadata, from which a restarted supervisor recreates the mirror actors.
	newest   atomic.Pointer[metadata.Image]
	failures atomic.Int64 // number of failed source metadata refreshes
	syncs    syncrun.Counts
	workers  sync.WaitGroup
	cancel   context.CancelFunc
	closed   atomic.Bool
}

// mirrorHandle holds the state of a mirror that other goroutines may access. It survives actor
// restarts.
type mirrorHandle struct {
	pid      *actor.PID
	view     atomic.Pointer[SourceView]
	fetchers atomic.Pointer[[]string]
	// sequence generates ids for connections, fetchers and requests, which stay unique across actor restarts.
	sequence   atomic.Int64
	offsets    *groupsync.Sync
	gate       *groupsync.Gate
	rounds     *roundState
	shared     *syncrun.Shared
	access     *access.Sync
	inspectNow atomic.Bool // "kagami check" waits for the next sync
	inspected  atomic.Pointer[inspect.Result]
	login      atomic.Pointer[loginTest]       // nil without a connection
	clients    atomic.Pointer[[]*fetch.Source] // those of the latest connection
	seeds      atomic.Pointer[fetch.Seeds]
}

// Messages to the supervisor.
type (
	imageApplied struct {
		image  *metadata.Image
		topics map[string]struct{} // changed topics; nil means all
	}
	nodeSettingsChanged struct{}
)

// NewManager returns a manager that has no actors until Apply is called. It runs until Close, even
// if ctx is canceled.
func NewManager(ctx context.Context, config Config, listener Listener) *Manager {
	ms := &Manager{config: config, listener: listener}
	ctx, ms.cancel = context.WithCancel(context.WithoutCancel(ctx))
	ms.pid = config.System.Root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		return &supervisor{owner: ms, ctx: ctx, children: map[string]mirrorChild{}}
	}), "mirrors")
	return ms
}

// Apply starts and stops actors so that one runs for each mirror in image, and notifies the actors
// of changes. Images must be passed in order, and after the local replicas have applied them.
// topics names the changed topics, and nil means all. Apply does not block.
func (ms *Manager) Apply(image *metadata.Image, topics map[string]struct{}) {
	ms.newest.Store(image)
	ms.config.System.Root.Send(ms.pid, imageApplied{image: image, topics: topics})
}

// SettingsChanged notifies all mirrors that dynamic node settings may have changed.
func (ms *Manager) SettingsChanged() { ms.config.System.Root.Send(ms.pid, nodeSettingsChanged{}) }

// View returns the latest metadata of a mirror's source, or nil if there is none.
func (ms *Manager) View(name string) *SourceView {
	if h := ms.findHandle(name); h != nil {
		return h.view.Load()
	}
	return nil
}

// Fetchers returns the names of a mirror's fetchers in the form "broker-number".
func (ms *Manager) Fetchers(mirror string) []string {
	if h := ms.findHandle(mirror); h != nil {
		if names := h.fetchers.Load(); names != nil {
			return *names
		}
	}
	return nil
}

func (ms *Manager) newShared(mirror string) *syncrun.Shared {
	return &syncrun.Shared{
		Mirror: mirror,
		Node:   ms.config.Node,
		Host:   ms.config.Host,
		Clock:  ms.config.Clock,
		Counts: &ms.syncs,
	}
}

func (ms *Manager) findHandle(name string) *mirrorHandle {
	v, _ := ms.handles.Load(name)
	h, _ := v.(*mirrorHandle)
	return h
}

// RefreshErrors returns the number of failed refreshes since startup.
func (ms *Manager) RefreshErrors() int64 { return ms.failures.Load() }

// PID returns a mirror's actor, or nil if it is not running.
func (ms *Manager) PID(mirror string) *actor.PID {
	if h := ms.findHandle(mirror); h != nil {
		return h.pid
	}
	return nil
}

// Resync requests a metadata refresh of a mirror and then a sync of its configs. It does not block.
func (ms *Manager) Resync(mirror string) {
	if pid := ms.PID(mirror); pid != nil {
		ms.config.System.Root.Send(pid, mirrorChanged{})
	}
}

// Client returns a client for this node's mirror actors.
func (ms *Manager) Client() Client {
	return Client{
		System: ms.config.System, Mirror: ms.PID, Image: ms.config.Host.Image, Clock: ms.config.Clock,
		dispatcher: &ms.requests,
	}
}

// Status requests the current status from a mirror's actor.
func (ms *Manager) Status(ctx context.Context, mirror string) (Status, error) {
	return call[Status](ctx, ms.Client(), mirror, statusRequest{})
}

// Close stops all mirrors and waits for their workers. It is idempotent.
func (ms *Manager) Close() error {
	if ms.closed.Swap(true) {
		ms.workers.Wait()
		return nil
	}
	err := ms.config.System.Root.StopFuture(ms.pid).Wait()
	ms.cancel()
	ms.workers.Wait()
	if err != nil {
		return fmt.Errorf("stop mirrors: %w", err)
	}
	return nil
}
