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

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// SyncTask is one of the things that a mirror's coordinator copies in each cycle
// beside the data (spec: metadata-sync.md, Cycle).
type SyncTask int8

// The tasks. Those for groups have their own schedule, see offsetSync.
const (
	SyncTopicConfigs SyncTask = iota + 1
	SyncGroups
	SyncShareGroups
	SyncACLs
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
	default:
		return "unknown"
	}
}

// syncTasks says who carries the tasks out. topics are those that take part.
var syncTasks = []struct {
	task SyncTask
	run  func(s *syncer, ctx context.Context, topics []*metadata.Topic) error
}{
	{SyncTopicConfigs, (*syncer).topicConfigs},
	{SyncACLs, (*syncer).acls},
}

// syncTaskTimeout bounds one task: one that hangs costs the others that long at most.
const syncTaskTimeout = 2 * time.Minute

// syncCounts are of all mirrors of a node, since its start.
type syncCounts struct {
	failed [SyncACLs + 1]atomic.Int64 // by task
	cycles atomic.Int64               // that ended
}

// SyncErrors is how often a task has failed since the start.
func (ms *Manager) SyncErrors(t SyncTask) int64 { return ms.syncs.failed[t].Load() }

// SyncCycles returns the number of config and ACL syncs that have finished on this node.
func (ms *Manager) SyncCycles() int64 { return ms.syncs.cycles.Load() }

// syncDone is sent when all tasks of a cycle have ended.
type syncDone struct{ cycle int64 }

// syncGap is between the beginnings of two syncs that follow one another because
// something has changed meanwhile: many topics that are started one by one don't keep
// the source busy.
const syncGap = time.Second

// sync begins the tasks of a cycle after a good refresh, if they are due: each
// interval, and soon when something of the mirror has changed. They run beside
// refreshes, which partitions wait for, one cycle of them at a time. Only a mirror's
// coordinator has any.
func (m *mirror) sync(c actor.Context, r refreshResult) {
	basis := &syncer{
		refresher: m.refresher("sync"), peers: m.peers, wall: m.clock, view: r.view, healthy: map[string]struct{}{}, told: m.told,
		count: func(t SyncTask) { m.syncs.failed[t].Add(1) }, authorizes: m.settings().Authorizes,
	}
	for _, name := range r.healthy {
		basis.healthy[name] = struct{}{}
	}
	m.offsets.basis.Store(basis)
	now := m.clock.Now()
	if now.Sub(m.syncBegun) >= m.settings().Refresh {
		m.syncState.request()
	}
	if !m.syncDue() || now.Sub(m.syncBegun) < m.syncGap() {
		return // later, or by whoever coordinates
	}
	m.syncState, m.syncBegun = taskRunning, now
	s := *basis
	s.source = m.syncSource
	root, self, cycle, ctx := c.ActorSystem().Root, c.Self(), m.cycle, m.linked
	m.syncCycle = cycle
	m.helpers.Go(func() {
		s.run(ctx)
		root.Send(self, syncDone{cycle: cycle})
	})
}

// synced: the tasks have ended. If they took longer than the interval, or something
// changed meanwhile, the next cycle begins.
func (m *mirror) synced(c actor.Context, done syncDone) {
	if !m.syncState.running() || done.cycle != m.syncCycle {
		return // of an earlier life
	}
	m.syncState.finish()
	m.syncs.cycles.Add(1)
	if m.syncDue() {
		m.tickAfter(c, m.syncGap())
	}
}

// syncDue reports whether a sync is wanted that none is on its way for.
func (m *mirror) syncDue() bool {
	return m.syncState == taskDue && m.syncSource != nil && m.outside.Coordinates(m.name)
}

func (m *mirror) syncGap() time.Duration {
	if slices.ContainsFunc(m.outside.Image().TopicsOfMirror(m.name), needsFirstSync) {
		return refreshGap // partitions are waiting
	}
	return min(syncGap, m.settings().Refresh)
}

// syncer carries out the tasks of one cycle. It is used by one goroutine and
// forgotten.
type syncer struct {
	refresher
	listed  []fetch.SourceGroup // groups of the source, once they are known
	round   *offsetRound        // nil outside the offset sync
	peers   Peers
	wall    clock.Clock
	view    *SourceView
	healthy map[string]struct{} // topics that are the same ones on both sides
	told    *onceTold
	count   func(SyncTask)

	authorizes bool // there is an authorizer here
}

// run carries out one task after the other; one that fails stops none.
func (s *syncer) run(ctx context.Context) {
	for _, t := range syncTasks {
		topics := s.topics()
		if ctx.Err() != nil || len(topics) == 0 || !s.outside.Coordinates(s.mirror) {
			return
		}
		s.runTask(ctx, t.task, func(ctx context.Context) error { return t.run(s, ctx, topics) })
	}
}

// runTask reports whether a task succeeded. A failure is logged and counted.
func (s *syncer) runTask(ctx context.Context, task SyncTask, run func(context.Context) error) bool {
	limited, cancel := context.WithTimeoutCause(ctx, syncTaskTimeout, fmt.Errorf("%s are copied too slowly: %w", task, messages.ErrTimedOut))
	defer cancel()
	err := run(limited)
	if err != nil && ctx.Err() == nil {
		s.count(task)
		s.log.Warn("metadata sync failed, the next cycle tries again", zap.Stringer("task", task), zap.Error(err))
	}
	return err == nil
}

// topics are the mirror's topics that take part: active ones that are the same ones on
// the source.
func (s *syncer) topics() []*metadata.Topic {
	var out []*metadata.Topic
	for _, t := range s.outside.Image().TopicsOfMirror(s.mirror) {
		if _, ok := s.healthy[t.Name]; ok && t.Desired == messages.DesiredActive {
			out = append(out, t)
		}
	}
	return out
}

// replaced returns those of the topics that the source has lost or recreated since the
// refresh; what was read of them must not be used. It fails if another cluster responds.
func (s *syncer) replaced(ctx context.Context, topics []string) (map[string]bool, error) {
	now, err := s.source.Topics(ctx, topics)
	if err != nil {
		return nil, err
	}
	if now.ID != s.view.ClusterID {
		return nil, fmt.Errorf("%w: cluster id %s after %s", ErrWrongCluster, now.ID, s.view.ClusterID)
	}
	out := map[string]bool{}
	for _, name := range topics {
		if is, ok := now.Topics[name]; !ok || is.Err != nil || is.ID != s.view.Topics[name].ID {
			out[name] = true
		}
	}
	return out, nil
}

// onceTold remembers what has been logged for one mirror. It is safe for concurrent use.
type onceTold struct {
	keys  sync.Map
	count atomic.Int64
}

// onceToldMax bounds it: beyond that things are told again.
const onceToldMax = 10_000

// first reports whether that has not been told yet.
func (o *onceTold) first(key string) bool {
	_, known := o.keys.LoadOrStore(key, nil)
	if !known && o.count.Add(1)%onceToldMax == 0 {
		o.keys.Clear()
	}
	return !known
}
