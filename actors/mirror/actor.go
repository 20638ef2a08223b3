package mirror

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/fetcher"
	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/messages"
)

// Settings holds the node settings that mirrors use. The settings are read on every use, so dynamic
// changes take effect immediately.
type Settings struct {
	Refresh        time.Duration // mirror.metadata.refresh.interval.ms
	Fetchers       int32         // mirror.num.replica.fetchers
	RequestTimeout time.Duration // replica.socket.timeout.ms
	Authorizes     bool          // authorizer.class.name is set, so this cluster enforces ACLs
	// Worker is the template for the configuration of fetch workers. The mirror actor fills in the
	// fields that identify each worker and its source connection.
	Worker fetch.WorkerConfig
}

// Host is what a mirror needs from the rest of the node.
type Host interface {
	syncrun.Host
	// Bump sends BumpLeaderEpochs over the bus and returns one error per bump.
	Bump(ctx context.Context, bumps []messages.EpochBump) ([]error, error)
	// States reads the stored states of partitions of a mirror.
	States(
		ctx context.Context, mirror string, tps []messages.TopicPartition,
	) (map[messages.TopicPartition]messages.PartitionState, error)
}

// Listener notifies a mirror's local partitions of events. Its methods must not block.
type Listener interface {
	// Refreshed reports the end of a source metadata refresh and whether it succeeded. healthy
	// names the topics in which the refresh found no problem. If an earlier TopicFault call
	// suspended such a topic, its partitions may now resume.
	Refreshed(mirror string, ok bool, healthy map[string]struct{})
	// SourceChanged reports that the source's cluster id differs from the stored one.
	SourceChanged(mirror, text string)
	// TopicFault moves a topic's partitions to FAILED and suspends their automatic retries. The
	// hold argument gives the reason.
	TopicFault(mirror, topic string, hold messages.Hold, text string)
	// Reconnect reports that the mirror's fetchers were stopped, so partitions must request new
	// ones.
	Reconnect(mirror string)
}

// Messages to a mirror.
type (
	// fetchRequest asks the mirror actor to assign a partition to a fetcher. The leader field is
	// set if a fetch response named a new source leader. That leader is used unless the cached
	// metadata has a higher leader epoch.
	fetchRequest struct {
		tp     messages.TopicPartition
		sink   fetch.Sink
		lag    *fetch.Lag
		notify func(fetch.Event)
		leader *fetch.Leader
	}
	unfetchRequest struct{ tp messages.TopicPartition }
	// refreshRequest asks for source metadata that is read after the request arrives.
	refreshRequest struct{}
	// sourceMirrorsRequest asks for a description of the mirrors that are configured on the source
	// cluster. The description is read from the source after the request arrives.
	sourceMirrorsRequest struct{}
	mirrorRefreshNow     struct{ reason string }
	mirrorChanged        struct{} // the mirror's configs or topics changed in the cluster metadata
	settingsChanged      struct { // dynamic node settings changed
	}
	mirrorThrottle struct{ topic string } // the topic's throttled replicas changed
	// suspectTopic reports that a topic may have been recreated on the source or, if loop is set,
	// that the source may itself be mirroring it.
	suspectTopic struct {
		topic string
		loop  bool
	}
	refreshTick struct{ epoch int64 }
	refreshDone struct {
		connection int64
		cycle      int64
		result     refreshResult
	}
	refreshResponse struct {
		view *SourceView
		err  error
	}
	sourceMirrorsDone struct {
		connection int64
		mirrors    fetch.Mirrors
		err        error
	}
	sourceMirrorsResponse struct {
		mirrors fetch.Mirrors
		err     error
	}
	lookupPauseOver struct{}
	statusRequest   struct{}
)

// Status describes a mirror on this node.
type Status struct {
	Mirror      string
	ClusterID   string
	LastRefresh time.Time
	LastError   string
	Fetching    int
}

// mirrorActor owns one mirror's source connections, metadata refresh and fetchers on this node.
type mirrorActor struct {
	Config
	name     string
	handle   *mirrorHandle
	listener Listener
	failures *atomic.Int64 // counts the failed metadata refreshes of all mirrors on this node
	log      *zap.Logger
	baseLog  *zap.Logger // logger without the mirror's name, for package fetch, which adds the name itself
	workers  *sync.WaitGroup
	ctx      context.Context //nolint:containedctx // canceled when the actor stops
	cancel   context.CancelFunc

	conn connection

	refreshState taskState
	cycle        int64 // sequence number of the most recently started metadata refresh
	// refreshWait has the callers that wait for the running metadata refresh. refreshNext has those
	// that wait for the refresh after it.
	refreshWait  []*actor.PID
	refreshNext  []*actor.PID
	lastRefresh  time.Time
	lastError    error
	wrongCluster bool // the source's cluster id is not the expected one
	// Topics that refreshes must check for deletion, recreation or a mirror loop on the source.
	suspects     map[string]suspect
	timerEpoch   int64
	stopTimer    func() bool
	lookupWait   []*actor.PID
	lookupNext   []*actor.PID
	lookupPaused bool // see lookupPause
	// oneWay is true while the source is known not to support KIP-1279. The actor logs only the change
	// to true.
	oneWay    bool
	syncState taskState
	syncBegun time.Time // when the latest config and ACL sync started
	syncCycle int64     // number of the metadata refresh that started the running config and ACL sync

	pool          fetcherPool
	waiting       map[messages.TopicPartition]*waitingFetch
	stopWaitTimer func() bool
}

// Receive implements [actor.Actor].
func (m *mirrorActor) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case *actor.Started:
		m.syncState.request()
		m.connect(c)
		m.refresh(c, "start")
		// If this actor has just been restarted, its old fetchers are gone. Tell the partition
		// actors to request fetching again.
		m.listener.Reconnect(m.name)
	case *actor.Stopping, *actor.Restarting:
		m.close(c)
	case mirrorChanged:
		m.onImageChanged(c)
	case settingsChanged:
		m.pool.rebalanceFetchers(c, m.handle.view.Load())
		m.scheduleRefresh(c)
	case mirrorRefreshNow:
		m.log.Debug("source metadata refresh requested", zap.String("reason", msg.reason))
		m.refresh(c, msg.reason)
	case refreshTick:
		if msg.epoch == m.timerEpoch {
			m.refresh(c, "interval")
		}
	case refreshDone:
		m.onRefreshDone(c, msg)
	case syncDone:
		m.onSyncDone(c, msg)
	case refreshRequest:
		m.refreshNext = append(m.refreshNext, c.Sender())
		m.refresh(c, "requested")
	case sourceMirrorsRequest:
		m.lookupNext = append(m.lookupNext, c.Sender())
		m.lookUpSourceMirrors(c)
	case sourceMirrorsDone:
		m.onSourceMirrorsDone(c, msg)
	case lookupPauseOver:
		m.lookupPaused = false
		m.lookUpSourceMirrors(c)
	case fetchRequest:
		m.startFetching(c, msg, c.Sender())
	case unfetchRequest:
		m.stopFetching(c, msg.tp, c.Sender())
	case fetcher.Done:
		m.pool.onFetcherDone(c, msg)
	case fetcher.Stopped:
		m.pool.onFetcherStopped(c, msg.ID)
	case waitExpired:
		m.expireWaiting(c)
	case mirrorThrottle:
		m.pool.updateThrottle(c, msg.topic)
	case suspectTopic:
		m.recordSuspectedFault(msg)
		m.refresh(c, "suspected topic fault")
	case sourceRequest:
		c.Respond(sourceResponse{source: m.conn.source, err: m.conn.err})
	case statusRequest:
		c.Respond(m.status())
	}
}

// onImageChanged handles a change of the mirror or its topics in the cluster metadata. It
// reconnects to the source if the connection settings changed, and then refreshes the source's
// metadata.
func (m *mirrorActor) onImageChanged(c actor.Context) {
	mi := m.Host.Image().Mirror(m.name)
	if mi == nil {
		return // the mirror was deleted, and the supervisor will stop this actor
	}
	m.syncState.request()
	if now := actors.ConnectionConfigs(mi.Configs); !maps.Equal(now, m.conn.configs) {
		m.log.Info("mirror connection settings changed, reconnecting")
		m.reconnect(c)
	}
	m.handle.rounds.hurry()
	m.refresh(c, "metadata")
}

// reconnect replaces the source clients and the fetchers. Every partition then compares its log with the
// source's before it appends again.
func (m *mirrorActor) reconnect(c actor.Context) {
	m.disconnect(c)
	m.handle.rounds.listing.Store(nil) // another user may see other topics
	m.connect(c)
	m.handle.view.Store(nil)
	m.listener.Reconnect(m.name)
}

// disconnect closes the source clients and stops all fetchers. The caller must notify the
// partitions.
func (m *mirrorActor) disconnect(c actor.Context) {
	closed := fmt.Errorf("mirror %s is reconnecting: %w", m.name, fetch.ErrClosed)
	for tp := range m.waiting {
		m.failWaiting(c, tp, closed)
	}
	m.pool.retireAll(c)
	m.conn.close(m.workers, m.log)
}

// close cancels all background work and fails all pending requests.
func (m *mirrorActor) close(c actor.Context) {
	closed := fmt.Errorf("mirror %s is stopped: %w", m.name, fetch.ErrClosed)
	m.refreshWait = append(m.refreshWait, m.refreshNext...)
	m.lookupWait = append(m.lookupWait, m.lookupNext...)
	m.refreshNext = nil
	m.lookupNext = nil
	m.replyRefresh(c, refreshResponse{err: closed})
	m.replySourceMirrors(c, sourceMirrorsResponse{err: closed})
	for tp := range m.waiting {
		m.failWaiting(c, tp, closed)
	}
	m.pool.failAll(c, closed)
	m.cancel()
	m.timerEpoch++
	if m.stopTimer != nil {
		m.stopTimer()
	}
	if m.stopWaitTimer != nil {
		m.stopWaitTimer()
	}
	m.conn.close(m.workers, m.log)
}

func (m *mirrorActor) status() Status {
	s := Status{Mirror: m.name, LastRefresh: m.lastRefresh, Fetching: len(m.pool.assignments)}
	if v := m.handle.view.Load(); v != nil {
		s.ClusterID = v.ClusterID
	}
	if m.lastError != nil {
		s.LastError = m.lastError.Error()
	}
	return s
}
