package mirror

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors/mirror/access"
	"kagami/actors/mirror/inspect"
	"kagami/actors/mirror/syncrun"
	"kagami/fsm/source"
	"kagami/persistence/metadata"
)

// SyncErrors returns how often a task has failed since startup.
func (ms *Manager) SyncErrors(t syncrun.Task) int64 { return ms.syncs.Failed(t) }

// SyncCycles returns the number of config and ACL syncs that have finished on this node.
func (ms *Manager) SyncCycles() int64 { return ms.syncs.Cycles.Load() }

// syncDone is sent when a config and ACL sync has ended.
type syncDone struct {
	cycle  int64
	failed bool
}

// pendingRetry is the pause before a failed sync is repeated, if the mirror is not protected until it succeeds.
const pendingRetry = 5 * time.Second

// syncIntervalMin is the minimum time between the starts of two config and ACL syncs. It limits the
// load on the source when many topics are started one by one.
const syncIntervalMin = time.Second

// startSyncIfDue runs after a successful metadata refresh. On the mirror's coordinator it starts
// the config and ACL sync, if the refresh interval has passed or the mirror has changed. The sync
// runs in its own goroutine, so that it does not delay the refreshes that partitions wait for.
func (m *mirrorActor) startSyncIfDue(c actor.Context, r refreshResult) {
	run := syncrun.Run{
		Shared: m.handle.shared, Source: m.conn.source, Connection: m.conn.configs, Login: m.conn.config,
		ClusterID: r.view.ClusterID, Brokers: r.view.Brokers,
		Healthy: map[string]struct{}{}, Who: m.requester(), Log: m.log.With(zap.String("refresh", "sync")),
	}
	for _, name := range r.healthy {
		run.Healthy[name] = struct{}{}
	}
	m.handle.offsets.Refreshed(run, r.view.LeftOut)
	now := m.Clock.Now()
	intervalPassed := now.Sub(m.syncBegun) >= m.Settings().Refresh
	if intervalPassed || (len(r.healthy) > 0 && m.hasUnstartedChecks()) {
		m.syncState.request()
	}
	if !m.syncDue() || now.Sub(m.syncBegun) < m.minSyncInterval() {
		return
	}
	m.syncState = taskRunning
	m.syncBegun = now
	if m.refreshState == taskDue {
		m.syncState.request() // the mirror may have gained topics during the refresh, which this sync leaves out
	}
	s := syncer{
		Run:            run,
		host:           m.Host,
		inspected:      &m.handle.inspected,
		inspectedAfter: now.Add(-m.Settings().Refresh / 2),
	}
	if m.handle.inspectNow.Swap(false) {
		s.inspectedAfter = now
	}
	s.Source = m.conn.syncSource
	s.starts = m.conn.starts
	s.standbyConfigs = m.StandbyConfigs
	pass := m.handle.access.Begin(s.Run, m.Settings().Authorizes)
	root := c.ActorSystem().Root
	self := c.Self()
	cycle := m.cycle
	ctx := m.conn.ctx
	m.syncCycle = cycle
	number := s.Results.Begun.Add(1)
	handle := m.handle
	m.workers.Go(func() {
		failed := s.run(ctx, pass)
		s.storeRisks(ctx, handle)
		s.Results.Ended.Store(number)
		root.Send(self, syncDone{cycle: cycle, failed: failed})
	})
}

// hasUnstartedChecks reports whether checks are pending while no sync is running.
func (m *mirrorActor) hasUnstartedChecks() bool {
	return len(m.handle.shared.Results.Pending()) > 0 && !m.syncState.running()
}

// onSyncDone records the end of a config and ACL sync. If another sync was requested meanwhile, it
// schedules a metadata refresh, which will start that sync.
func (m *mirrorActor) onSyncDone(c actor.Context, done syncDone) {
	if !m.syncState.running() || done.cycle != m.syncCycle {
		return // the result is from before an actor restart
	}
	m.syncState.finish()
	m.handle.shared.Counts.Cycles.Add(1)
	if m.syncDue() {
		m.refreshAfter(c, m.minSyncInterval())
	} else if done.failed && len(m.handle.shared.Results.Pending()) > 0 {
		m.refreshAfter(c, min(pendingRetry, m.Settings().Refresh))
	}
}

// syncDue reports whether a sync has been requested and this node can start it.
func (m *mirrorActor) syncDue() bool {
	return m.syncState == taskDue && m.conn.syncSource != nil && m.Host.Coordinates(m.name)
}

func (m *mirrorActor) minSyncInterval() time.Duration {
	if slices.ContainsFunc(m.Host.Image().TopicsOfMirror(m.name), needsFirstSync) {
		return refreshPause // sync soon, because partitions wait for their first config sync before fetching
	}
	return min(syncIntervalMin, m.Settings().Refresh)
}

// syncer syncs topic configs, and runs the tasks of the packages access and inspect after them.
type syncer struct {
	syncrun.Run
	host      Host
	starts    *startWatch // may be nil
	inspected *atomic.Pointer[inspect.Result]
	// inspectedAfter spares the source an inspection in every sync while topics are started one by one.
	inspectedAfter time.Time
	standbyConfigs StandbyConfigs // nil unless the sync reads all topics
}

// run executes the tasks that follow a refresh in order, and continues after a failure.
func (s *syncer) run(ctx context.Context, pass *access.Pass) (failed bool) {
	var topics []*metadata.Topic
	for _, t := range []struct {
		task syncrun.Task
		run  func(context.Context) error
	}{
		{syncrun.TopicConfigs, func(ctx context.Context) error { return s.syncTopicConfigs(ctx, topics) }},
		{syncrun.ACLs, pass.SyncACLs},
		{syncrun.Permissions, s.inspect},
		{syncrun.Users, pass.SyncUsers},
		{syncrun.Quotas, pass.SyncQuotas},
		{syncrun.GroupConfigs, pass.SyncGroupConfigs},
		{syncrun.BrokerSettings, pass.CheckSettings},
	} {
		topics = s.HealthyActiveTopics()
		if ctx.Err() != nil || !s.Host.Coordinates(s.Mirror) {
			return failed
		}
		if len(topics) == 0 && t.task != syncrun.Permissions { // missing permissions may be why there is no topic
			continue
		}
		var err error
		s.Do(ctx, t.task, func(ctx context.Context) error {
			err = s.RecordRefusal(t.task, t.run(ctx))
			return err
		})
		if ctx.Err() == nil {
			s.Results.Record(t.task, err, s.Clock.Now())
		}
		failed = failed || err != nil
	}
	return failed
}

// inspect finds out what the source denies or hides, unless all topics have failed over.
func (s *syncer) inspect(ctx context.Context) error {
	local, err := source.NewLocal(s.Host.Image(), s.Mirror)
	if err != nil || local.Image.HasFailedOver(s.Mirror) {
		return err
	}
	previous := s.inspected.Load()
	if previous.IsRecent(local.Image.Mirror(s.Mirror).Configs, s.inspectedAfter) {
		return nil
	}
	result, err := inspect.Source(ctx, s.Run, local, slices.Sorted(maps.Keys(s.Healthy)), previous)
	if err == nil && ctx.Err() == nil {
		s.inspected.Store(result)
	}
	return err
}
