package consistency

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/coordinator"
	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/fsm/cut"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Config configures a [Manager]. All fields are required.
type Config struct {
	System      *actor.ActorSystem
	Bus         *bus.Bus
	Image       func() *metadata.Image
	Coordinator *coordinator.Coordinator
	Mirrors     *mirror.Manager
	Partitions  *partition.Manager
	DiskFull    func(mirror string) bool // reports whether the disks have no room for a rollback
	Clock       clock.Clock
	Log         *zap.Logger
}

// Manager runs one actor for each mirror. It is safe for concurrent use.
type Manager struct {
	config  Config
	pid     *actor.PID
	handles sync.Map // mirror name -> *handle
	workers sync.WaitGroup
	cancel  context.CancelFunc
	closed  atomic.Bool
}

// handle is the part of a mirror's state that other goroutines use.
type handle struct {
	pid      *actor.PID
	snapshot atomic.Pointer[snapshot] // nil unless this node coordinates the mirror and has read its point
	// decision and pins cache the coordinator's latest responses to this node. Each holds one element, which a
	// goroutine takes out while it uses it.
	decision chan decision
	pins     chan cachedPins
}

// NewManager returns a manager that has no actors until Apply is called. It runs until Close, even if ctx is
// canceled.
func NewManager(ctx context.Context, config Config) *Manager {
	m := &Manager{config: config}
	ctx, m.cancel = context.WithCancel(context.WithoutCancel(ctx))
	m.pid = config.System.Root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			if image, ok := c.Message().(*metadata.Image); ok {
				m.reconcile(ctx, c, image)
			}
		})
	}), "consistency")
	return m
}

// Apply starts and stops actors so that one runs for each mirror in image. It does not block.
func (m *Manager) Apply(image *metadata.Image) { m.config.System.Root.Send(m.pid, image) }

func (m *Manager) reconcile(ctx context.Context, c actor.Context, image *metadata.Image) {
	for name := range m.handles.Range {
		if name, _ := name.(string); image.Mirror(name) == nil {
			c.Stop(m.handle(name).pid)
			m.handles.Delete(name)
		}
	}
	for _, mi := range image.Mirrors() {
		if m.handle(mi.Name) != nil {
			continue
		}
		h := &handle{decision: make(chan decision, 1), pins: make(chan cachedPins, 1)}
		h.decision <- decision{}
		h.pins <- cachedPins{}
		log := m.config.Log.Named("consistency").With(zap.String(messages.FieldMirror, mi.Name))
		h.pid = c.SpawnPrefix(actors.Props(m.config.Clock, log, func() actor.Actor {
			a := &pointActor{manager: m, session: &session{Config: m.config, mirror: mi.Name, handle: h, log: log}}
			a.ctx, a.cancel = context.WithCancel(ctx)
			return a
		}), actors.Name("point", mi.Name))
		m.handles.Store(mi.Name, h)
	}
}

func (m *Manager) handle(mirror string) *handle {
	v, _ := m.handles.Load(mirror)
	h, _ := v.(*handle)
	return h
}

// Close stops the actors and waits for their workers. It is idempotent.
func (m *Manager) Close() (err error) {
	defer m.workers.Wait()
	m.cancel()
	if !m.closed.Swap(true) {
		err = m.config.System.Root.StopFuture(m.pid).Wait()
	}
	return err
}

const (
	readTransactions bus.Method[partition.TransactionsRequest, []partition.TransactionsReport] = "points.transactions"
	readDecision     bus.Method[stop, decision]                                                = "points.decision"
	readOffer        bus.Method[string, offer]                                                 = "points.offer"
	readEnds         bus.Method[string, cut.Ends]                                              = "points.ends"
	readPins         bus.Method[string, pins]                                                  = "points.pins"
)

// stop identifies the stop of a topic.
type stop struct {
	Mirror, Topic string
	At            int64
}

// decision lists the stops for which the point is final and its group offsets have been committed.
type decision struct {
	Stops map[string]outcome // by topic
	Point cut.Point          // only the topics that have a point
}

// outcome describes the stop of one topic.
type outcome struct {
	At int64
	// Partial means that the rollback does not make the topic's applications exact. Either a group's offsets could not
	// be committed, or the applications use a topic or group that the mirror or the stop does not include.
	Partial bool `json:",omitempty"`
}

// pins holds, by topic and partition, the offset from which a rollback may still change the log.
type pins map[string]map[int32]int64

type cachedPins struct {
	pins pins
	at   time.Time
}

// Routes serves the requests of all nodes.
func (m *Manager) Routes() []bus.Route {
	return []bus.Route{
		readTransactions.Route(func(
			_ context.Context, q partition.TransactionsRequest,
		) ([]partition.TransactionsReport, error) {
			return m.config.Partitions.ReportTransactions(q), nil
		}),
		readDecision.Route(m.decide),
		readWitnesses.Route(m.config.Partitions.Witnesses),
		readOffer.Route(func(_ context.Context, mirror string) (offer, error) {
			if s := m.snapshot(mirror); s != nil {
				return offer{s.offered, m.config.Clock.Now().UnixMilli()}, nil
			}
			return offer{}, notCoordinator(mirror)
		}),
		readEnds.Route(func(_ context.Context, mirror string) (cut.Ends, error) {
			if s := m.snapshot(mirror); s != nil {
				return s.offered.Ends(), nil
			}
			return nil, notCoordinator(mirror)
		}),
		readPins.Route(func(_ context.Context, mirror string) (pins, error) {
			if s := m.snapshot(mirror); s != nil {
				return s.pins, nil
			}
			return nil, notCoordinator(mirror)
		}),
	}
}

func notCoordinator(mirror string) error {
	return fmt.Errorf("consistent point of mirror %s: %w", mirror, messages.ErrNotCoordinator)
}

func (m *Manager) snapshot(mirror string) *snapshot {
	if h := m.handle(mirror); h != nil && m.config.Coordinator.Coordinates(mirror) {
		return h.snapshot.Load()
	}
	return nil
}

// decide returns the decision for a stop. If there is none yet, it makes the mirror's actor take a step and waits for
// it.
func (m *Manager) decide(ctx context.Context, q stop) (decision, error) {
	h := m.handle(q.Mirror)
	done := make(chan struct{})
	if h == nil {
		return decision{}, notCoordinator(q.Mirror)
	}
	if s := m.snapshot(q.Mirror); s == nil || s.decision.Stops[q.Topic].At != q.At {
		m.config.System.Root.Send(h.pid, decideRequest{at: q.At, done: done})
		select {
		case <-done:
		case <-ctx.Done():
			return decision{}, context.Cause(ctx)
		}
	}
	if s := m.snapshot(q.Mirror); s != nil && s.decision.Stops[q.Topic].At == q.At {
		return s.decision, nil
	}
	return decision{}, notCoordinator(q.Mirror) // or this node's metadata does not have the stop yet
}

const (
	// callTimeout limits one request to a mirror's coordinator.
	callTimeout = 5 * time.Second
	retryDelay  = 20 * time.Millisecond
	pinsAgeMax  = time.Second
)

// callCoordinator calls the node that coordinates a mirror.
func callCoordinator[Request, Response any](
	ctx context.Context, c Config, method bus.Method[Request, Response], mirror string, request Request,
) (response Response, _ error) {
	leader := func() messages.NodeID { return actors.MirrorCoordinator(c.Image(), mirror).Leader }
	node := leader()
	if node == messages.NoNode {
		return response, notCoordinator(mirror)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, callTimeout, messages.ErrTimedOut)
	defer cancel()
	return actors.RequestWhile(ctx, c.Clock, func() bool { return leader() == node }, notCoordinator(mirror),
		func(ctx context.Context) (Response, error) {
			return method.Call(ctx, c.Bus, node, request)
		})
}

// Decision returns the point for the stop of a topic at the given time. It has no entry for that stop if the
// topic keeps all copied records. partial means that applications will not be exact despite the rollback.
// Like the stop's other steps, it waits for the mirror's coordinator until ctx ends.
func (m *Manager) Decision(
	ctx context.Context, mirror, topic string, stoppedAt int64,
) (_ cut.Point, partial bool, _ error) {
	for {
		// A topic that has been started again or deleted in the meantime gets no decision.
		if t := m.config.Image().Topic(topic); t == nil || t.Stop.At != stoppedAt {
			return nil, false, nil
		}
		err := notCoordinator(mirror)
		if h := m.handle(mirror); h != nil {
			var d decision
			select {
			case d = <-h.decision:
			case <-ctx.Done():
				return nil, false, context.Cause(ctx)
			}
			if d.Stops[topic].At != stoppedAt {
				d, err = callCoordinator(ctx, m.config, readDecision, mirror, stop{mirror, topic, stoppedAt})
			}
			if d.Stops[topic].At == stoppedAt {
				h.decision <- d
				return d.Point, d.Stops[topic].Partial, nil
			}
			// Sleep while holding the decision, so that the other partitions also wait before they ask.
			slept := m.config.Clock.Sleep(ctx, retryDelay)
			h.decision <- d
			if slept == nil {
				continue
			}
		}
		if slept := m.config.Clock.Sleep(ctx, retryDelay); slept != nil {
			return nil, false, errors.Join(slept, err)
		}
	}
}

// Current returns the point of a mirror that this node coordinates, without the stopped topics. It returns nil until
// the stored point has been read.
func (m *Manager) Current(mirror string) cut.Point {
	if s := m.snapshot(mirror); s != nil {
		return s.offered
	}
	return nil
}

// Ends asks a mirror's coordinator where the point ends. It omits the topics without a point, and those that are
// stopped.
func (m *Manager) Ends(ctx context.Context, mirror string) (cut.Ends, error) {
	return callCoordinator(ctx, m.config, readEnds, mirror, mirror)
}

// CompactionLimit returns the offset from which a replica of a mirror partition must not be compacted, because a
// failover may still roll those records back. It is 0 while the mirror's coordinator does not respond.
func (m *Manager) CompactionLimit(ctx context.Context, tp messages.TopicPartition) int64 {
	t := m.config.Image().Topic(tp.Topic)
	if t == nil {
		return 0
	}
	h := m.handle(t.Mirror)
	if h == nil {
		return 0
	}
	cached := <-h.pins
	defer func() { h.pins <- cached }()
	if m.config.Clock.Now().Sub(cached.at) >= pinsAgeMax {
		cached.pins, _ = callCoordinator(ctx, m.config, readPins, t.Mirror, t.Mirror) // nil after an error
		cached.at = m.config.Clock.Now()
	}
	if offset, pinned := cached.pins[tp.Topic][tp.Partition]; pinned || cached.pins == nil {
		return offset
	}
	return math.MaxInt64
}
