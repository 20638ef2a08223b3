package mirror

import (
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
	"kagami/actors/fetcher"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// fetchWaitMax is how long a fetch request waits for the source leader to become known. The wait is
// short because a pause or stop of the partition cannot proceed until the request ends.
const fetchWaitMax = 3 * time.Second

var errSuperseded = errors.New("superseded by a newer request for the partition")

// waitingFetch is a fetch request that waits for the source leader or for the topic's first config
// sync.
type waitingFetch struct {
	req     fetchRequest
	replyTo *actor.PID
	// cycle is the sequence number of the first metadata refresh that starts after the request. The
	// request fails if the source leader is still unknown after that refresh.
	cycle int64
	since time.Time
}

// waitExpired is a timer message. It makes the actor handle the queued requests to start fetching a
// partition that have waited too long for the source's leader or the topic's configs.
type waitExpired struct{}

// startFetching assigns a partition to the fetcher for its source leader. If the leader is unknown
// or the topic's configs have not been copied yet, it queues the request and starts a metadata
// refresh. The request fails with ErrLeaderUnknown if no leader is found soon.
func (m *mirrorActor) startFetching(c actor.Context, req fetchRequest, to *actor.PID) {
	m.failWaiting(c, req.tp, errSuperseded)
	if err := m.checkCanFetch(); err != nil {
		reply(c, to, err)
		return
	}
	if w, ok := m.resolveTarget(req, to); ok && !m.awaitsConfigs(req) {
		m.pool.assignToFetcher(c, w)
		return
	}
	m.waiting[req.tp] = &waitingFetch{req: req, replyTo: to, cycle: m.cycle + 1, since: m.Clock.Now()}
	m.startWaitTimer(c)
	m.refresh(c, "no leader for "+req.tp.String())
}

// awaitsConfigs reports whether a fetch request should wait until the topic's configs have been
// copied from the source for the first time. The mirror needs the original retention in order to
// notice when the source reduces it, and to keep the records that it then deletes in quarantine (a
// store from which they can be recovered). The request waits for about fetchWaitMax at most,
// because the source's configs may be unreadable.
func (m *mirrorActor) awaitsConfigs(req fetchRequest) bool {
	t := m.Host.Image().Topic(req.tp.Topic)
	return req.leader == nil && t != nil && needsFirstSync(t)
}

func needsFirstSync(t *metadata.Topic) bool {
	return t.Desired == messages.DesiredActive && configsPending(t.Configs)
}

// checkCanFetch returns the error that prevents all fetching, or nil.
func (m *mirrorActor) checkCanFetch() error {
	switch {
	case m.conn.err != nil:
		return m.conn.err
	case m.wrongCluster:
		return m.lastError
	}
	return nil
}

// resolveTarget determines which source broker to fetch from. It returns false if that is unknown.
func (m *mirrorActor) resolveTarget(req fetchRequest, to *actor.PID) (fetchTarget, bool) {
	view := m.handle.view.Load()
	leader, id, ok := view.Leader(req.tp)
	h := req.leader
	hasHint := h != nil && h.ID != messages.NoNode
	if hasHint && (!ok || h.Epoch >= leader.Epoch) {
		l := *h
		if l.Host == "" { // a fetch response may name the new leader without its address
			l.Host, l.Port = view.brokerAddress(l.ID)
		}
		leader = l
		ok = l.Host != ""
	}
	return fetchTarget{req: req, leader: leader, id: id, replyTo: to}, ok
}

func (m *mirrorActor) startWaitTimer(c actor.Context) {
	if m.stopWaitTimer != nil {
		return
	}
	m.stopWaitTimer = actors.SendAfter(c, m.Clock, fetchWaitMax, waitExpired{})
}

// expireWaiting handles the fetch requests whose wait has timed out. It assigns a partition to a
// fetcher if its source leader is known, and fails the request otherwise.
func (m *mirrorActor) expireWaiting(c actor.Context) {
	m.stopWaitTimer = nil
	now := m.Clock.Now()
	for tp, h := range m.waiting {
		// All waiting requests share one timer, so the deadline is approximate: when the timer
		// fires, a request expires if it has waited for at least half of fetchWaitMax.
		if now.Sub(h.since) < fetchWaitMax/2 {
			continue
		}
		if w, ok := m.resolveTarget(h.req, h.replyTo); ok && m.checkCanFetch() == nil {
			delete(m.waiting, tp)
			m.pool.assignToFetcher(c, w)
		} else {
			m.failWaiting(c, tp, fmt.Errorf("%w: %s: the source did not respond in time", actors.ErrLeaderUnknown, tp))
		}
	}
	if len(m.waiting) > 0 {
		m.startWaitTimer(c)
	}
}

// retryWaiting runs after each metadata refresh; err is the refresh's error, if any. It assigns the
// waiting fetch requests whose source leader is now known, and fails those whose leader is still
// unknown. A request keeps waiting if it arrived during this refresh, or if its topic's configs
// have not been copied yet.
func (m *mirrorActor) retryWaiting(c actor.Context, err error) {
	for tp, h := range m.waiting {
		if closed := m.checkCanFetch(); closed != nil {
			m.failWaiting(c, tp, closed)
			continue
		}
		if w, ok := m.resolveTarget(h.req, h.replyTo); ok {
			if !m.awaitsConfigs(h.req) {
				delete(m.waiting, tp)
				m.pool.assignToFetcher(c, w)
			}
			continue
		}
		switch {
		case h.cycle > m.cycle:
		case err != nil:
			m.failWaiting(c, tp, fmt.Errorf("%w: %s: %w", actors.ErrLeaderUnknown, tp, err))
		default:
			m.failWaiting(c, tp, m.handle.view.Load().noLeaderError(tp))
		}
	}
}

func (m *mirrorActor) failWaiting(c actor.Context, tp messages.TopicPartition, err error) {
	if h := m.waiting[tp]; h != nil {
		delete(m.waiting, tp)
		reply(c, h.replyTo, err)
	}
}

// stopFetching removes a partition from its fetcher. It responds once no append to the partition is
// running or can start.
func (m *mirrorActor) stopFetching(c actor.Context, tp messages.TopicPartition, to *actor.PID) {
	m.failWaiting(c, tp, errSuperseded)
	m.pool.remove(c, tp, to)
}

// fetchResponse is the response to fetchRequest and unfetchRequest.
type fetchResponse struct{ err error }

func reply(c actor.Context, to *actor.PID, err error) {
	if to != nil {
		c.ActorSystem().Root.Send(to, fetchResponse{err: err})
	}
}

// spawnFetcher starts the actor of a fetcher with the settings of the current connection.
func (m *mirrorActor) spawnFetcher(c actor.Context, child *fetcherChild) *actor.PID {
	settings := m.Settings()
	config := settings.Worker
	config.Source = m.conn.config
	config.Mirror = m.name
	config.Node = m.Node
	config.SourceBroker = child.key.Broker
	config.Address = child.address
	config.Number = child.key.Number
	config.ClusterID = sourceClusterID(m.handle.view.Load(), m.Host.Image().Mirror(m.name))
	config.Progress = m.handle.gate
	config.RequestTimeout = settings.RequestTimeout
	config.Clock = m.Clock
	config.Log = m.baseLog
	props := actors.Props(m.Clock, m.log, fetcher.Producer(m.ctx, child.id, config, m.workers, m.log))
	return c.SpawnPrefix(props, actors.Name("fetcher", m.name, child.key.String()))
}

// sourceClusterID returns the source's cluster id, or "" if it is unknown. It falls back to the
// stored id, because a fetch response that names a new leader can start a fetcher before any
// metadata refresh has finished.
func sourceClusterID(v *SourceView, mi *metadata.Mirror) string {
	switch {
	case v != nil && v.ClusterID != "":
		return v.ClusterID
	case mi != nil:
		return mi.Configs[config.MirrorSourceClusterID]
	}
	return ""
}
