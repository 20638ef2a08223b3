package mirror

import (
	"context"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/messages"
)

// refreshTimeout limits how long an unresponsive source can block one refresh.
const refreshTimeout = 2 * time.Minute

type refreshResult struct {
	view         *SourceView // the source's metadata, or nil if the refresh failed
	err          error
	wrongCluster error // set if the source reported an unexpected cluster id, which aborts the refresh
	faults       []source.Fault
	healthy      []string
}

// refreshPause is the delay between two metadata refreshes if the second was requested while the
// first was running. Without it, requests from many partitions could flood the source.
const refreshPause = 100 * time.Millisecond

// refresh starts a metadata refresh in a worker goroutine. If a refresh is already running, it
// schedules another to follow.
func (m *mirrorActor) refresh(c actor.Context, reason string) {
	if m.refreshState.running() {
		m.refreshState.request()
		return
	}
	if m.conn.source == nil {
		m.connect(c) // creating the source clients failed earlier, so try again
	}
	m.refreshWait = append(m.refreshWait, m.refreshNext...)
	m.refreshNext = nil
	m.cycle++
	if m.conn.source == nil {
		m.lastError = m.conn.err
		m.replyRefresh(c, refreshResponse{err: m.conn.err})
		m.retryWaiting(c, m.conn.err)
		m.scheduleRefresh(c)
		return
	}
	m.refreshState = taskRunning
	r := m.newRefresher(reason)
	root := c.ActorSystem().Root
	self := c.Self()
	connection := m.conn.id
	cycle := m.cycle
	ctx := m.conn.ctx
	m.workers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, refreshTimeout,
			fmt.Errorf("the source did not respond in time: %w", messages.ErrTimedOut))
		defer cancel()
		begun := r.clock.Now()
		result := r.run(ctx)
		r.log.Debug("source metadata refresh finished", zap.Duration("took", r.clock.Now().Sub(begun)))
		root.Send(self, refreshDone{connection: connection, cycle: cycle, result: result})
	})
}

func (m *mirrorActor) newRefresher(reason string) refresher {
	return refresher{
		mirror: m.name, source: m.conn.source, host: m.Host, clock: m.Clock, connection: m.conn.configs,
		config: m.conn.config,
		log:    m.log.With(zap.String("refresh", reason)), loops: m.loopSuspects(), findings: &m.handle.shared.Findings,
		previous: m.handle.view.Load(),
		listing:  m.handle.rounds.listing.Load(),
		rounds:   m.handle.rounds.Latest,
		who:      m.requester(),
	}
}

func (m *mirrorActor) requester() messages.Requester {
	return messages.Requester{
		Principal: fmt.Sprintf("User:node-%d", m.Node),
		ClientID:  "mirror-" + m.name,
		RequestID: fmt.Sprintf("refresh-%d", m.Clock.Now().UnixMilli()),
	}
}

// scheduleRefresh sets the timer of the periodic refresh. The sync follows a refresh, so one on demand must not
// postpone it.
func (m *mirrorActor) scheduleRefresh(c actor.Context) {
	wait := m.Settings().Refresh
	if untilSync := m.syncBegun.Add(wait).Sub(m.Clock.Now()); untilSync > 0 {
		wait = min(wait, max(untilSync, refreshPause))
	}
	m.refreshAfter(c, wait)
}

func (m *mirrorActor) refreshAfter(c actor.Context, d time.Duration) {
	m.timerEpoch++
	if m.stopTimer != nil {
		m.stopTimer()
	}
	m.stopTimer = actors.SendAfter(c, m.Clock, d, refreshTick{epoch: m.timerEpoch})
}

// onRefreshDone applies the result of a refresh and schedules the next one.
func (m *mirrorActor) onRefreshDone(c actor.Context, done refreshDone) {
	if !m.refreshState.running() || done.cycle != m.cycle {
		return // the result is from before an actor restart
	}
	m.refreshState.finish()
	if done.connection != m.conn.id {
		m.refresh(c, "connection changed")
		return
	}
	r := done.result
	old := m.handle.view.Load()
	knowsBothIDs := old != nil && r.view != nil && old.ClusterID != "" && r.view.ClusterID != ""
	if knowsBothIDs && old.ClusterID != r.view.ClusterID {
		m.log.Info("an operator accepted another source cluster, reconnecting",
			zap.String("source_cluster_id", r.view.ClusterID))
		m.reconnect(c) // the fetchers expect the previous cluster id
		m.refresh(c, "source changed")
		return
	}
	m.lastError = r.err
	if r.err != nil || r.wrongCluster != nil {
		m.failures.Add(1)
	}
	switch {
	case r.wrongCluster != nil:
		m.wrongCluster = true
		m.lastError = r.wrongCluster
		m.log.Error("the source address belongs to an unexpected cluster, mirroring is suspended",
			zap.Error(r.wrongCluster))
		m.listener.SourceChanged(m.name, r.wrongCluster.Error())
		m.replyRefresh(c, refreshResponse{err: m.lastError})
	case r.err != nil:
		m.log.Warn("source metadata refresh failed and will be retried", zap.Error(r.err))
		m.listener.Refreshed(m.name, false, nil)
		m.replyRefresh(c, refreshResponse{err: r.err})
	default:
		m.onRefreshSuccess(c, r)
	}
	m.retryWaiting(c, m.lastError)
	if m.refreshState == taskDue || len(m.refreshNext) > 0 || len(m.waiting) > 0 {
		m.refreshAfter(c, refreshPause)
		return
	}
	if m.lastError == nil && m.syncDue() {
		m.refreshAfter(c, m.minSyncInterval())
		return
	}
	m.scheduleRefresh(c)
}

func (m *mirrorActor) onRefreshSuccess(c actor.Context, r refreshResult) {
	m.lastRefresh = r.view.At
	m.handle.view.Store(r.view)
	m.wrongCluster = false
	healthy := m.reportFaults(r)
	m.pool.rebalanceFetchers(c, m.handle.view.Load())
	m.listener.Refreshed(m.name, true, healthy)
	m.replyRefresh(c, refreshResponse{view: r.view})
	m.startSyncIfDue(c, r)
}

func (m *mirrorActor) replyRefresh(c actor.Context, seen refreshResponse) {
	for _, pid := range m.refreshWait {
		c.ActorSystem().Root.Send(pid, seen)
	}
	m.refreshWait = nil
}

// lookUpSourceMirrors describes the mirrors that are configured on the source cluster, with one
// request on behalf of all waiting partitions. The partitions need the source's last mirror epochs
// for a failback. Callers that arrive during a lookup wait for the next lookup, because the running
// one may have begun before the source stopped its mirror and stored those epochs.
func (m *mirrorActor) lookUpSourceMirrors(c actor.Context) {
	if m.lookupPaused || len(m.lookupWait) > 0 || len(m.lookupNext) == 0 {
		return
	}
	m.lookupWait = m.lookupNext
	m.lookupNext = nil
	if m.conn.source == nil {
		m.replySourceMirrors(c, sourceMirrorsResponse{err: m.conn.err})
		return
	}
	source := m.conn.source
	root := c.ActorSystem().Root
	self := c.Self()
	connection := m.conn.id
	ctx := m.conn.ctx
	host := m.Host
	name := m.name
	m.workers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, refreshTimeout,
			fmt.Errorf("the source did not respond in time: %w", messages.ErrTimedOut))
		defer cancel()
		mirrors, err := sourceMirrors(ctx, source, host, name)
		root.Send(self, sourceMirrorsDone{connection: connection, mirrors: mirrors, err: err})
	})
}

// sourceMirrors describes the mirrors that are configured on the source, after checking that the
// source has the expected cluster id.
func sourceMirrors(ctx context.Context, source *fetch.Source, host Host, name string) (fetch.Mirrors, error) {
	id, err := source.ClusterID(ctx)
	if err != nil {
		return fetch.Mirrors{}, err
	}
	image := host.Image()
	if mi := image.Mirror(name); mi != nil {
		if err := checkSourceIdentity(name, mi.Configs[config.MirrorSourceClusterID], id,
			image.ClusterID()); err != nil {
			return fetch.Mirrors{}, err
		}
	}
	return source.AllMirrors(ctx, image.ClusterID())
}

func (m *mirrorActor) onSourceMirrorsDone(c actor.Context, done sourceMirrorsDone) {
	if done.connection != m.conn.id {
		m.lookupNext = append(m.lookupWait, m.lookupNext...)
		m.lookupWait = nil
	} else {
		if done.err == nil {
			m.logOneWayMirroring(!done.mirrors.Supported)
		}
		m.replySourceMirrors(c, sourceMirrorsResponse{mirrors: done.mirrors, err: done.err})
	}
	if pause := m.lookupPause(); pause >= refreshPause {
		m.lookupPaused = true
		actors.SendAfter(c, m.Clock, pause, lookupPauseOver{})
	}
	m.lookUpSourceMirrors(c)
}

// lookupPause returns the pause between two lookups of the source's mirrors. Each reads all partitions, and starting
// partitions ask in small groups, so a large start would otherwise take quadratic time.
func (m *mirrorActor) lookupPause() (pause time.Duration) {
	const perPartition, pauseMax = 40 * time.Microsecond, 2 * time.Second
	for _, t := range m.Host.Image().TopicsOfMirror(m.name) {
		pause += time.Duration(len(t.Partitions)) * perPartition
	}
	return min(pause, pauseMax)
}

// logOneWayMirroring logs once that the source does not implement KIP-1279.
func (m *mirrorActor) logOneWayMirroring(oneWay bool) {
	if oneWay && !m.oneWay {
		m.log.Info("the source does not support KIP-1279; to fail back into it, use kagami reverse")
	}
	m.oneWay = oneWay
}

func (m *mirrorActor) replySourceMirrors(c actor.Context, seen sourceMirrorsResponse) {
	for _, pid := range m.lookupWait {
		c.ActorSystem().Root.Send(pid, seen)
	}
	m.lookupWait = nil
}
