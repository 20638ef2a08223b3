// Package membership determines which cluster a node belongs to and which of its nodes are alive.
// At startup, [Probe] checks the peers' cluster ID and [Bootstrap] joins or creates the cluster.
// [Membership] then exchanges a [Heartbeat] with every node. The controller uses the heartbeats to
// place replicas and leaders. The pure decisions are in bootstrap_rules.go, liveness.go and fitness.go.
package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
)

// NewClusterID returns a random cluster ID in Kafka's format: 22 characters of URL-safe base64.
func NewClusterID() string { return messages.NewTopicID().String() }

// ChooseClusterID returns the stored ID, or else the configured ID, or else a new one. It fails if
// the stored and configured IDs differ.
func ChooseClusterID(stored, configured string) (string, error) {
	switch {
	case stored == "" && configured == "":
		return NewClusterID(), nil
	case stored == "":
		return configured, nil
	case configured != "" && configured != stored && configured != PublicClusterID(stored):
		return "", fmt.Errorf("cluster id %s is configured, but the data directory has %s: %w",
			configured, stored, persistence.ErrForeignDir)
	default:
		return stored, nil
	}
}

// Options configures a Membership. Bus and Logger are required.
type Options struct {
	Bus *bus.Bus
	// Incarnation identifies this process. The default is random.
	Incarnation messages.TopicID
	// Interval is the time between heartbeats. Default 250 ms.
	Interval time.Duration
	// DeadAfter is the time without a heartbeat after which a node is considered dead. The default
	// is 2.5 s.
	DeadAfter time.Duration
	// Starting makes heartbeats announce that the node is not ready to lead partitions, until
	// Serve is called.
	Starting bool
	// Roles ranks a node by the roles that it has according to the metadata. Of two nodes that cannot reach
	// each other, the one with the lower rank is unfit. It must not block. By default, all ranks are equal.
	Roles func(messages.NodeID) int
	// OnNodeIDTaken is called, possibly repeatedly, when two processes use the same node ID. The
	// error wraps cluster.ErrNodeIDTaken. The callback must not block.
	OnNodeIDTaken func(error)
	// OnSuspended is called before the next heartbeat if this process was suspended for at least
	// DeadAfter. Peers consider the node dead by then, so the node must resign as leader. The
	// callback must not block.
	OnSuspended func(time.Duration)
	Clock       clock.Clock // default clock.Wall
	Logger      *zap.Logger
}

func (o Options) withDefaults() Options {
	o.Incarnation = cmp.Or(o.Incarnation, messages.NewTopicID())
	o.Interval = cmp.Or(o.Interval, 250*time.Millisecond)
	o.DeadAfter = cmp.Or(o.DeadAfter, 2500*time.Millisecond)
	if o.OnNodeIDTaken == nil {
		o.OnNodeIDTaken = func(error) {}
	}
	if o.OnSuspended == nil {
		o.OnSuspended = func(time.Duration) {}
	}
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	return o
}

// Membership tracks which nodes are alive by exchanging heartbeats over the bus. It is safe for
// concurrent use.
type Membership struct {
	self messages.NodeID
	opts Options
	log  *zap.Logger
	sub  *nats.Subscription // nil in a single-node cluster

	mu       sync.Mutex
	table    *livenessTable
	number   uint64 // number of the last heartbeat sent
	source   func() Heartbeat
	starting bool
	leaving  bool

	stop    context.CancelFunc
	work    sync.WaitGroup
	closing sync.Once
}

// NewSingleNode returns a Membership in which self is the only node and always alive.
func NewSingleNode(self messages.NodeID) *Membership {
	m := &Membership{self: self, table: newLivenessTable(self, messages.TopicID{}, 0)}
	m.table.nodes[self] = &nodeLiveness{live: true, heartbeat: Heartbeat{Node: self}}
	return m
}

// Open starts sending and receiving heartbeats. It continues until Close, even if ctx is
// cancelled.
func Open(ctx context.Context, o Options) (*Membership, error) {
	o = o.withDefaults()
	m := &Membership{self: o.Bus.Node(), opts: o, log: o.Logger.Named("membership")}
	m.table = newLivenessTable(m.self, o.Incarnation, o.DeadAfter)
	m.starting = o.Starting
	if o.Roles != nil {
		m.table.roles = o.Roles
	}
	var err error
	if m.sub, err = o.Bus.Conn().Subscribe(o.Bus.Heartbeat(), m.receive); err != nil {
		return nil, fmt.Errorf("open membership: subscribe to heartbeats: %w", err)
	}
	m.sendHeartbeat(false)
	ctx, m.stop = context.WithCancel(context.WithoutCancel(ctx))
	m.work.Go(func() { m.run(ctx) })
	return m, nil
}

// Close sends a final heartbeat, so that peers need not wait for DeadAfter. Call it before closing
// the bus. It is idempotent.
func (m *Membership) Close() error {
	var err error
	m.closing.Do(func() {
		if m.sub == nil {
			return
		}
		m.stop()
		m.work.Wait()
		if err = m.sub.Unsubscribe(); errors.Is(err, nats.ErrConnectionClosed) {
			err = nil
		}
		m.sendHeartbeat(true)
		if !m.opts.Bus.ServerResponds() {
			// The NATS server is unreachable, so do not wait for the final heartbeat to be flushed.
			return
		}
		if flushErr := m.opts.Bus.Conn().Flush(); err == nil && !errors.Is(flushErr, nats.ErrConnectionClosed) {
			err = flushErr
		}
	})
	if err != nil {
		return fmt.Errorf("close membership: %w", err)
	}
	return nil
}

// Leave immediately announces that this node is shutting down. The node counts as alive until
// Close.
func (m *Membership) Leave() {
	m.mu.Lock()
	m.leaving = true
	m.mu.Unlock()
	if m.sub != nil {
		m.sendHeartbeat(false)
	}
}

// Serve makes future heartbeats announce that this node has finished starting and can lead
// partitions.
func (m *Membership) Serve() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.starting = false
}

// Leaving reports whether a node's last heartbeat announced a shutdown.
func (m *Membership) Leaving(node messages.NodeID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.table.nodes[node]
	return n != nil && n.heartbeat.Leaving
}

// Self returns the ID of this node.
func (m *Membership) Self() messages.NodeID { return m.self }

// Incarnation returns the random ID of this process. It is zero in a single-node cluster.
func (m *Membership) Incarnation() messages.TopicID { return m.opts.Incarnation }

// SetSource sets the function that supplies each heartbeat's payload. Membership fills in the
// node, incarnation, number and flags. f must not block.
func (m *Membership) SetSource(f func() Heartbeat) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.source = f
}

// Live returns a new sorted slice of the nodes that are alive, including this one.
func (m *Membership) Live() []messages.NodeID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.table.liveNodes()
}

// Active returns the live nodes that are not shutting down.
func (m *Membership) Active() []messages.NodeID { return slices.DeleteFunc(m.Live(), m.Leaving) }

// Unfit returns the nodes, dead or alive, that should have no role because other nodes can work and they
// cannot. The caller must not change the map.
func (m *Membership) Unfit() map[messages.NodeID]Fault {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.table.unfit
}

// Fit returns the active nodes that are not unfit.
func (m *Membership) Fit() []messages.NodeID {
	unfit := m.Unfit()
	return slices.DeleteFunc(m.Active(), func(id messages.NodeID) bool { return unfit[id] != Fault{} })
}

// Running reports whether a node is alive, or another live node receives its heartbeats.
func (m *Membership) Running(node messages.NodeID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.table.nodes[node]
	return n != nil && n.running()
}

// Others returns the live nodes except this one.
func (m *Membership) Others() []messages.NodeID {
	return slices.DeleteFunc(m.Live(), func(id messages.NodeID) bool { return id == m.self })
}

// Heartbeats returns the last heartbeat of each live node, including this one.
func (m *Membership) Heartbeats() map[messages.NodeID]Heartbeat {
	heartbeats := map[messages.NodeID]Heartbeat{}
	for _, id := range m.Live() {
		if b, _, ok := m.LastHeartbeat(id); ok {
			heartbeats[id] = b
		}
	}
	return heartbeats
}

// Rewound returns the live nodes, including this one, whose last heartbeat reported that the journal
// has lost messages that they had applied.
func (m *Membership) Rewound() []messages.NodeID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(m.table.liveNodes(), func(id messages.NodeID) bool {
		return !m.table.nodes[id].heartbeat.Rewound
	})
}

// IsLive reports whether a node is alive.
func (m *Membership) IsLive(node messages.NodeID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.table.nodes[node]
	return n != nil && n.live
}

// LastHeartbeat returns a node's most recent heartbeat and its age, even if the node is dead. ok
// is false if none was received.
func (m *Membership) LastHeartbeat(node messages.NodeID) (heartbeat Heartbeat, age time.Duration, ok bool) {
	if m.sub == nil {
		// A single node sends no heartbeats, so its own is built on demand.
		if node != m.self {
			return Heartbeat{}, 0, false
		}
		heartbeat = m.payload()
		heartbeat.Node = m.self
		return heartbeat, 0, true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.table.nodes[node]
	if n == nil || n.heartbeat.Number == 0 {
		return Heartbeat{}, 0, false
	}
	heartbeat = n.heartbeat
	heartbeat.Shards = slices.Clone(heartbeat.Shards)
	heartbeat.Extension = slices.Clone(heartbeat.Extension)
	return heartbeat, m.opts.Clock.Now().Sub(n.at), true
}

// payload returns the result of the function that was passed to SetSource, if there is one.
func (m *Membership) payload() Heartbeat {
	m.mu.Lock()
	source := m.source
	m.mu.Unlock()
	if source == nil {
		return Heartbeat{}
	}
	return source()
}

// run periodically sends a heartbeat and marks nodes as dead whose heartbeats have timed out.
func (m *Membership) run(ctx context.Context) {
	last := m.opts.Clock.Now()
	for clock.Tick(ctx, m.opts.Clock, m.opts.Interval) == nil {
		now := m.opts.Clock.Now()
		if suspended := elapsed(last, now); suspended >= m.opts.DeadAfter {
			m.log.Warn("this process was suspended for longer than the heartbeat timeout; peers may consider it dead",
				zap.Duration("duration", suspended))
			m.mu.Lock()
			m.table.restartTimeouts(now)
			m.mu.Unlock()
			m.opts.OnSuspended(suspended)
		}
		last = now
		m.mu.Lock()
		changed := m.table.sweep(now)
		m.mu.Unlock()
		m.logLiveIf(changed)
		m.sendHeartbeat(false)
	}
}

// elapsed returns the larger of the wall-clock and monotonic durations. The monotonic clock stops
// while a machine sleeps.
func elapsed(from, to time.Time) time.Duration {
	return max(to.Sub(from), to.Round(0).Sub(from.Round(0)))
}

func (m *Membership) sendHeartbeat(final bool) {
	var b Heartbeat
	if !final {
		b = m.payload()
	}
	b.Node = m.self
	b.Incarnation = m.opts.Incarnation
	b.final = final
	if len(b.Extension) > extensionBytesMax || len(b.Shards) > shardsMax {
		m.log.Error("membership heartbeat is too large; sending it without the details of this node's replicas",
			zap.Int("extension_bytes", len(b.Extension)), zap.Int("shards", len(b.Shards)))
		b.Extension = nil
		b.Shards = nil
	}
	m.mu.Lock()
	if own := m.table.nodes[m.self]; own != nil && own.heartbeat.final {
		m.mu.Unlock()
		// This node has already announced its shutdown. Another heartbeat would make it appear
		// alive again.
		return
	}
	m.number++
	b.Number = m.number
	b.Starting = m.starting
	b.Leaving = m.leaving || final
	now := m.opts.Clock.Now()
	b.Hears = m.table.recentlyHeard(now)
	b.Unreachable = m.table.unreachable(now)
	b.Yields = m.table.yields
	changed := m.table.recordOwnHeartbeat(now, &b)
	m.mu.Unlock()
	m.logLiveIf(changed)
	if err := m.opts.Bus.Conn().Publish(m.opts.Bus.Heartbeat(), b.encode()); err != nil {
		m.log.Warn("sending a membership heartbeat failed", zap.Error(err))
	}
}

func (m *Membership) receive(msg *nats.Msg) {
	b, err := decodeHeartbeat(msg.Data)
	if err != nil {
		m.log.Warn("ignoring an unreadable membership heartbeat", zap.Error(err))
		return
	}
	m.mu.Lock()
	out := m.table.receive(m.opts.Clock.Now(), b)
	m.mu.Unlock()
	m.logLiveIf(out.changed)
	if out.changed && b.Starting {
		// Reply at once, or the starting node could serve clients before it knows that this node is alive.
		m.sendHeartbeat(false)
	}
	if out.duplicateID {
		m.opts.OnNodeIDTaken(fmt.Errorf("node %d: %w", b.Node, cluster.ErrNodeIDTaken))
	}
}

func (m *Membership) logLiveIf(changed bool) {
	if changed {
		m.log.Info("live nodes changed", zap.Any("nodes", m.Live()))
	}
}
