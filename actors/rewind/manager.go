package rewind

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/consistency"
	"kagami/actors/coordinator"
	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/cluster/disk"
	"kagami/fsm/protection"
	"kagami/fsm/rewind"
	"kagami/internal/clock"
	"kagami/internal/parallel"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// A session takes a step every stepInterval. roleInterval is how often a node checks whether it has become the
	// coordinator.
	stepInterval, roleInterval = time.Second, 100 * time.Millisecond
	// holdsInterval is how often a node asks the coordinator which records the window needs.
	holdsInterval = 5 * time.Second
	// callTimeout limits one request to a node, and requestTimeout an operator's request.
	callTimeout    = 5 * time.Second
	requestTimeout = 25 * time.Second
)

// Config configures a [Manager]. All fields are required.
type Config struct {
	Node        messages.NodeID
	Static      map[string]string // settings from the node's config file
	Bus         *bus.Bus
	Image       func() *metadata.Image
	Coordinator *coordinator.Coordinator
	Mirrors     *mirror.Manager
	Partitions  *partition.Manager
	Points      *consistency.Manager
	// Groups returns all consumer groups of this cluster that have offsets.
	Groups func(context.Context) (map[string]rewind.Group, error)
	// Submit sends a command to the controller.
	Submit func(context.Context, messages.Requester, messages.Command) messages.Outcome
	Disks  func() []disk.Usage // of the live nodes
	Clock  clock.Clock
	Log    *zap.Logger
}

// Manager runs the history of each mirror. It is safe for concurrent use.
type Manager struct {
	config  Config
	handles sync.Map      // mirror name -> *handle
	changed chan struct{} // signals that a mirror may lack its handle
	workers sync.WaitGroup
	cancel  context.CancelFunc
}

// handle is one mirror on this node.
type handle struct {
	// session and stop work as locks. Each holds one element, which a goroutine takes out while it uses it.
	session chan *session
	stop    chan *stopView

	status atomic.Pointer[status] // nil unless this node coordinates the mirror and has read its history
	holds  atomic.Pointer[holds]  // the coordinator's latest response to this node; nil before the first
	// removed holds the topics in which a leader has seen an early removal that the session has not examined yet.
	removed sync.Map
}

// holds says which records the window needs. Version changes whenever Topics does.
type holds struct {
	Version int64
	Topics  rewind.Holds
}

// NewManager returns a manager that has no mirror until Apply is called. It runs until Close, even if ctx is canceled.
func NewManager(ctx context.Context, config Config) *Manager {
	m := &Manager{config: config, changed: make(chan struct{}, 1)}
	ctx, m.cancel = context.WithCancel(context.WithoutCancel(ctx))
	m.workers.Go(func() {
		for {
			select {
			case <-m.changed:
			case <-ctx.Done():
				return
			}
			for _, mi := range config.Image().Mirrors() {
				m.ensure(ctx, mi.Name)
			}
		}
	})
	return m
}

// Apply makes the manager look for new mirrors. It does not block.
func (m *Manager) Apply() { wakeup.Send(m.changed) }

// ensure starts the two loops of a mirror, which end when it is deleted.
func (m *Manager) ensure(ctx context.Context, name string) {
	if m.handle(name) != nil {
		return
	}
	h := &handle{session: make(chan *session, 1), stop: make(chan *stopView, 1)}
	h.session <- &session{
		Config: m.config,
		mirror: name,
		handle: h,
		log:    m.config.Log.Named("rewind").With(zap.String(messages.FieldMirror, name)),
	}
	h.stop <- &stopView{}
	m.handles.Store(name, h)
	ctx, cancel := context.WithCancel(ctx)
	m.workers.Go(func() { m.followHolds(ctx, name, h) })
	m.workers.Go(func() {
		for pause := roleInterval; m.config.Image().Mirror(name) != nil &&
			clock.Tick(ctx, m.config.Clock, pause) == nil; {
			s := <-h.session
			pause = s.step(ctx)
			h.session <- s
		}
		cancel()
		m.handles.Delete(name)
		m.Apply() // the mirror may have been recreated
	})
}

func (m *Manager) handle(mirror string) *handle {
	v, _ := m.handles.Load(mirror)
	h, _ := v.(*handle)
	return h
}

// Close stops the loops and waits for them. It is idempotent.
func (m *Manager) Close() {
	m.cancel()
	m.workers.Wait()
}

// followHolds runs on every node. It tells the coordinator about early removals, and applies the coordinator's holds to
// this node's logs.
func (m *Manager) followHolds(ctx context.Context, name string, h *handle) {
	var removed []string
	var askedAt time.Time
	for clock.Tick(ctx, m.config.Clock, stepInterval) == nil {
		removed = slices.Compact(
			slices.Sorted(slices.Values(append(removed, m.config.Partitions.TakeRemoved(name)...))))
		due := m.config.Clock.Now().Sub(askedAt).Abs() >= holdsInterval
		known := h.holds.Load()
		mayChange := due && (m.config.Image().Mirror(name).Window() > 0 || (known != nil && known.Topics.HasPoints()))
		if len(removed) > 0 || known == nil || mayChange {
			q := holdsRequest{Mirror: name, Removed: removed}
			if known != nil {
				q.Version = known.Version
			}
			next, err := callCoordinator(ctx, m.config, readHolds, name, callTimeout, q)
			if err == nil {
				removed = nil
			}
			if err == nil && next.Version != q.Version {
				h.holds.Store(&next)
			}
		}
		if due {
			askedAt = m.config.Clock.Now()
			m.config.Partitions.ReleaseWindow(ctx, name)
		}
	}
}

// Hold returns where the removal of a mirror partition's records must stop. Its offsets are math.MaxInt64 if the window
// does not apply, and 0 until the coordinator has responded. It does not block, and m may be nil.
func (m *Manager) Hold(image *metadata.Image, tp messages.TopicPartition) rewind.Hold {
	t := image.Topic(tp.Topic)
	var known *holds
	if m != nil && t.IsMirrored() {
		if h := m.handle(t.Mirror); h != nil {
			known = h.holds.Load()
		}
	}
	switch {
	case t == nil || (t.Stop.RewindTo == 0 && !image.Mirror(t.Mirror).Holds(t.Name)):
		// Compaction waits until the history has given up the topic's points. If the window returned before that, a
		// rewind would notice a higher log start, but not that records are missing in the middle.
		released := known != nil && !known.Topics[tp.Topic].HasPoints
		return rewind.Hold{
			Start:      math.MaxInt64,
			Stable:     math.MaxInt64,
			Compaction: rewind.Compaction{Allowed: released},
		}
	case known == nil:
		return rewind.Hold{}
	}
	return known.Topics.Of(t.Name, t.CreatedAt, tp.Partition)
}

const (
	readLogs     bus.Method[string, partition.Reported[rewind.Log]]                       = "rewind.logs"
	readRemains  bus.Method[partition.RemainsRequest, partition.Reported[rewind.Remains]] = "rewind.remains"
	readCounts   bus.Method[partition.CountRequest, partition.Reported[rewind.Count]]     = "rewind.counts"
	readRewound  bus.Method[stop, partition.Reported[bool]]                               = "rewind.rewound"
	readHolds    bus.Method[holdsRequest, holds]                                          = "rewind.holds"
	readPlan     bus.Method[messages.RewindRequest, messages.RewindPlan]                  = "rewind.plan"
	readDecision bus.Method[stop, decision]                                               = "rewind.decision"
)

// holdsRequest asks for the holds. The response has no topics if Version is current. Removed lists the topics in which
// the node has seen an early removal.
type holdsRequest struct {
	Mirror  string
	Version int64
	Removed []string
}

// Routes serves the requests of all nodes.
func (m *Manager) Routes() []bus.Route {
	partitions := m.config.Partitions
	return []bus.Route{
		readLogs.Route(func(_ context.Context, mirror string) (partition.Reported[rewind.Log], error) {
			return partitions.Logs(mirror), nil
		}),
		readRemains.Route(func(
			_ context.Context, q partition.RemainsRequest,
		) (partition.Reported[rewind.Remains], error) {
			return partitions.Remains(q), nil
		}),
		readCounts.Route(func(_ context.Context, q partition.CountRequest) (partition.Reported[rewind.Count], error) {
			return partitions.Count(q), nil
		}),
		readRewound.Route(func(_ context.Context, q stop) (partition.Reported[bool], error) {
			return partitions.Rewound(q.Mirror, q.At), nil
		}),
		readHolds.Route(m.serveHolds),
		readPlan.Route(func(ctx context.Context, q messages.RewindRequest) (messages.RewindPlan, error) {
			return inSession(ctx, m, q.Mirror, func(s *session) (messages.RewindPlan, error) { return s.plan(ctx, q) })
		}),
		readDecision.Route(func(ctx context.Context, q stop) (decision, error) {
			return inSession(ctx, m, q.Mirror, func(s *session) (decision, error) { return s.decide(ctx, q.At) })
		}),
	}
}

func (m *Manager) serveHolds(_ context.Context, q holdsRequest) (holds, error) {
	h := m.handle(q.Mirror)
	s := m.status(q.Mirror)
	if h == nil || s == nil {
		return holds{}, notCoordinator(q.Mirror)
	}
	for _, topic := range q.Removed {
		h.removed.Store(topic, true)
	}
	if s.holds.Version == q.Version {
		return holds{Version: q.Version}, nil
	}
	return s.holds, nil
}

func notCoordinator(mirror string) error {
	return fmt.Errorf("restore points of mirror %s: %w", mirror, messages.ErrNotCoordinator)
}

func (m *Manager) status(mirror string) *status {
	if h := m.handle(mirror); h != nil && m.config.Coordinator.Coordinates(mirror) {
		return h.status.Load()
	}
	return nil
}

// inSession calls f with exclusive use of a mirror's session, which has read the history.
func inSession[T any](ctx context.Context, m *Manager, mirror string, f func(*session) (T, error)) (none T, _ error) {
	h := m.handle(mirror)
	if h == nil {
		return none, notCoordinator(mirror)
	}
	select {
	case s := <-h.session:
		defer func() { h.session <- s }()
		if !s.isLoaded(ctx) {
			return none, notCoordinator(mirror)
		}
		return f(s)
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}

// callCoordinator calls the node that coordinates a mirror, and follows it if it moves.
func callCoordinator[Request, Response any](
	ctx context.Context, c Config, method bus.Method[Request, Response], mirror string,
	timeout time.Duration, request Request,
) (response Response, _ error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()
	leader := func() messages.NodeID { return actors.MirrorCoordinator(c.Image(), mirror).Leader }
	err := actors.RetryUntilReady(ctx, c.Clock, func() (err error) {
		node := leader()
		if node == messages.NoNode {
			return notCoordinator(mirror)
		}
		response, err = actors.RequestWhile(ctx, c.Clock, func() bool { return leader() == node },
			notCoordinator(mirror), func(ctx context.Context) (Response, error) {
				return method.Call(ctx, c.Bus, node, request)
			})
		return err
	})
	return response, err
}

// askLeaders calls the nodes that lead partitions of a mirror. The result omits the partitions of those that fail.
func askLeaders[Request, T any](
	ctx context.Context, c Config, method bus.Method[Request, partition.Reported[T]], mirror string, request Request,
) map[messages.TopicPartition]T {
	image := c.Image()
	leaders := map[messages.NodeID]bool{}
	for _, t := range image.TopicsOfMirror(mirror) {
		for _, p := range t.Partitions {
			leaders[p.Leader] = true
		}
	}
	delete(leaders, messages.NoNode)
	ctx, cancel := context.WithTimeoutCause(ctx, callTimeout, messages.ErrTimedOut)
	defer cancel()
	nodes := slices.Collect(maps.Keys(leaders))
	responses := make([]partition.Reported[T], len(leaders))
	parallel.For(len(nodes), len(nodes), func(i int) { responses[i], _ = method.Call(ctx, c.Bus, nodes[i], request) })
	out := map[messages.TopicPartition]T{}
	for i, reported := range responses {
		for name, partitions := range reported {
			t := image.Topic(name)
			for index, value := range partitions {
				if t != nil && int(index) < len(t.Partitions) && t.Partitions[index].Leader == nodes[i] {
					out[messages.TopicPartition{Topic: name, Partition: index}] = value
				}
			}
		}
	}
	return out
}

// Plan responds to an operator's request, on any node. The caller checks the ACLs. A time that cannot be used fails
// with messages.ErrInvalidRequest.
func (m *Manager) Plan(ctx context.Context, q messages.RewindRequest) (messages.RewindPlan, error) {
	return callCoordinator(ctx, m.config, readPlan, q.Mirror, requestTimeout, q)
}

// Import replaces the history of a mirror that this node coordinates with one restore point of its source. The local
// logs must have the point's records, as they do in a drill.
func (m *Manager) Import(ctx context.Context, mirror string, p messages.RestorePoint) error {
	_, err := inSession(ctx, m, mirror, func(s *session) (bool, error) { return true, s.replaceHistory(ctx, p) })
	return err
}

// AddToReport adds the findings about a mirror that this node coordinates to its report.
func (m *Manager) AddToReport(r *protection.Report, mirror string) {
	if s := m.status(mirror); s != nil {
		r.Findings = append(r.Findings, s.findings...)
	} else {
		r.Pending = append(r.Pending, protection.CheckRecords)
	}
}

// Reaches returns how far back each mirror with a window can be rewound, for those that this node coordinates.
func (m *Manager) Reaches() map[string]time.Duration {
	out := map[string]time.Duration{}
	for _, mi := range m.config.Image().Mirrors() {
		if s := m.status(mi.Name); s != nil && mi.Window() > 0 {
			out[mi.Name] = 0
			if s.reachesTo != 0 {
				out[mi.Name] = max(0, m.config.Clock.Now().Sub(time.UnixMilli(s.reachesTo)))
			}
		}
	}
	return out
}
