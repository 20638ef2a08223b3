package mirror

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/fetch/auth"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// SyncTask is a kind of metadata that a mirror's coordinator copies from the source.
type SyncTask int8

// The sync tasks. Group offsets have their own schedule; see offsetSync. The others run after a
// refresh of the source's metadata.
const (
	SyncTopicConfigs SyncTask = iota + 1
	SyncGroups
	SyncShareGroups
	SyncACLs
	SyncUsers
	SyncQuotas
	SyncGroupConfigs
)

// String names the task in logs.
func (t SyncTask) String() string {
	switch t {
	case SyncTopicConfigs:
		return "topic configs"
	case SyncGroups:
		return "offsets of consumer groups"
	case SyncShareGroups:
		return "offsets of share groups"
	case SyncACLs:
		return "ACLs"
	case SyncUsers:
		return "users"
	case SyncQuotas:
		return "quotas"
	case SyncGroupConfigs:
		return "group configs"
	default:
		return "unknown"
	}
}

// syncTasks lists the tasks that follow a refresh, in order.
var syncTasks = []struct {
	task SyncTask
	run  func(s *syncer, ctx context.Context, topics []*metadata.Topic) error
}{
	{SyncTopicConfigs, (*syncer).syncTopicConfigs},
	{SyncACLs, (*syncer).syncACLs},
	{SyncUsers, (*syncer).syncUsers},
	{SyncQuotas, (*syncer).syncQuotas},
	{SyncGroupConfigs, (*syncer).syncGroupConfigs},
}

// syncTaskTimeout limits how long one task can delay the others.
const syncTaskTimeout = 2 * time.Minute

// syncCounts holds totals for all mirrors on this node since startup.
type syncCounts struct {
	failed [SyncGroupConfigs + 1]atomic.Int64 // number of failures, indexed by SyncTask
	cycles atomic.Int64                       // number of finished config and ACL syncs
}

// SyncErrors returns how often a task has failed since startup.
func (ms *Manager) SyncErrors(t SyncTask) int64 { return ms.syncs.failed[t].Load() }

// SyncCycles returns the number of config and ACL syncs that have finished on this node.
func (ms *Manager) SyncCycles() int64 { return ms.syncs.cycles.Load() }

// syncDone is sent when a config and ACL sync has ended.
type syncDone struct{ cycle int64 }

// syncIntervalMin is the minimum time between the starts of two config and ACL syncs. It limits the
// load on the source when many topics are started one by one.
const syncIntervalMin = time.Second

// startSyncIfDue runs after a successful metadata refresh. On the mirror's coordinator it starts
// the config and ACL sync, if the refresh interval has passed or the mirror has changed. The sync
// runs in its own goroutine, so that it does not delay the refreshes that partitions wait for.
func (m *mirrorActor) startSyncIfDue(c actor.Context, r refreshResult) {
	template := &syncer{
		refresher: m.newRefresher("sync"), bus: m.bus, wall: m.clock, view: r.view, healthy: map[string]struct{}{}, logged: m.logged,
		countFailure: func(t SyncTask) { m.syncs.failed[t].Add(1) }, authorizes: m.settings().Authorizes,
	}
	for _, name := range r.healthy {
		template.healthy[name] = struct{}{}
	}
	m.offsets.template.Store(template)
	now := m.clock.Now()
	if now.Sub(m.syncBegun) >= m.settings().Refresh {
		m.syncState.request()
	}
	if !m.syncDue() || now.Sub(m.syncBegun) < m.minSyncInterval() {
		return
	}
	m.syncState, m.syncBegun = taskRunning, now
	if m.refreshState == taskDue {
		m.syncState.request() // the mirror may have gained topics during the refresh, which this sync leaves out
	}
	s := *template
	s.source, s.access, s.login = m.syncSource, m.access, m.config.Auth
	root, self, cycle, ctx := c.ActorSystem().Root, c.Self(), m.cycle, m.connCtx
	m.syncCycle = cycle
	m.workers.Go(func() {
		s.run(ctx)
		root.Send(self, syncDone{cycle: cycle})
	})
}

// onSyncDone records the end of a config and ACL sync. If another sync was requested meanwhile, it
// schedules a metadata refresh, which will start that sync.
func (m *mirrorActor) onSyncDone(c actor.Context, done syncDone) {
	if !m.syncState.running() || done.cycle != m.syncCycle {
		return // the result is from before an actor restart
	}
	m.syncState.finish()
	m.syncs.cycles.Add(1)
	if m.syncDue() {
		m.refreshAfter(c, m.minSyncInterval())
	}
}

// syncDue reports whether a sync has been requested and this node can start it.
func (m *mirrorActor) syncDue() bool {
	return m.syncState == taskDue && m.syncSource != nil && m.host.Coordinates(m.name)
}

func (m *mirrorActor) minSyncInterval() time.Duration {
	if slices.ContainsFunc(m.host.Image().TopicsOfMirror(m.name), needsFirstSync) {
		return refreshPause // sync soon, because partitions wait for their first config sync before fetching
	}
	return min(syncIntervalMin, m.settings().Refresh)
}

// syncer holds the inputs of a single sync run.
type syncer struct {
	refresher
	bus  *bus.Bus
	wall clock.Clock
	view *SourceView
	// healthy has the topics that the latest metadata refresh found on the source, neither deleted
	// nor recreated. Only these topics are synced.
	healthy      map[string]struct{}
	logged       *logOnce
	countFailure func(SyncTask)
	// epoch is the coordinator's epoch in which the offsets that are being stored were read.
	epoch int32

	authorizes bool // this cluster has an authorizer
	access     *accessSync
	login      auth.Config // of the connection to the source
}

// run executes the tasks in order and continues after a failure.
func (s *syncer) run(ctx context.Context) {
	s.access.comparing.Store(s.login.Mechanism != "" && !s.access.compared.Load())
	defer s.access.comparing.Store(false)
	for _, t := range syncTasks {
		topics := s.healthyActiveTopics()
		if ctx.Err() != nil || len(topics) == 0 || !s.host.Coordinates(s.mirror) {
			return
		}
		s.runTask(ctx, t.task, func(ctx context.Context) error { return s.recordRefusal(t.task, t.run(s, ctx, topics)) })
	}
}

// runTask runs a sync task with a timeout and reports whether it succeeded. A failure is logged and
// counted.
func (s *syncer) runTask(ctx context.Context, task SyncTask, run func(context.Context) error) bool {
	limited, cancel := context.WithTimeoutCause(ctx, syncTaskTimeout, fmt.Errorf("sync of %s took too long: %w", task, messages.ErrTimedOut))
	defer cancel()
	err := run(limited)
	if err != nil && ctx.Err() == nil {
		s.countFailure(task)
		s.log.Warn("metadata sync failed and will be retried", zap.Stringer("task", task), zap.Error(err))
	}
	return err == nil
}

// healthyActiveTopics returns the mirror's topics that are neither paused nor stopped and in which
// the latest metadata refresh found no problem.
func (s *syncer) healthyActiveTopics() []*metadata.Topic {
	var out []*metadata.Topic
	for _, t := range s.host.Image().TopicsOfMirror(s.mirror) {
		if _, ok := s.healthy[t.Name]; ok && t.Desired == messages.DesiredActive {
			out = append(out, t)
		}
	}
	return out
}

// findReplacedTopics returns the topics that were deleted or recreated on the source since the last
// metadata refresh. The caller must discard any configs or offsets that it has read for those
// topics. findReplacedTopics fails if the source's cluster id has changed.
func (s *syncer) findReplacedTopics(ctx context.Context, topics []string) (map[string]bool, error) {
	now, err := s.source.Topics(ctx, topics)
	if err != nil {
		return nil, err
	}
	if now.ID != s.view.ClusterID {
		return nil, fmt.Errorf("%w: the cluster id is now %s but was %s", ErrWrongCluster, now.ID, s.view.ClusterID)
	}
	out := map[string]bool{}
	for _, name := range topics {
		// During a rolling upgrade to Kafka 2.8 or later, only some brokers report topic ids.
		current, ok := now.Topics[name]
		if t := s.host.Image().Topic(name); !ok || current.Err != nil || t == nil || !t.IsCopyOf(current.ID) {
			out[name] = true
		}
	}
	return out, nil
}

// logOnce remembers what has been logged for one mirror. It is safe for concurrent use.
type logOnce struct {
	keys  sync.Map
	count atomic.Int64
}

// logOnceMax is the number of keys after which a logOnce forgets all of them, to bound its memory.
// Messages may then be logged again.
const logOnceMax = 10_000

// isFirstOccurrence records key and reports whether it is new.
func (o *logOnce) isFirstOccurrence(key string) bool {
	_, known := o.keys.LoadOrStore(key, nil)
	if !known && o.count.Add(1)%logOnceMax == 0 {
		o.keys.Clear()
	}
	return !known
}
