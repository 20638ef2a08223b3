package mirror

import (
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/fetcher"
	"kagami/fetch"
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
		m.reply(c, to, err)
		return
	}
	if w, ok := m.resolveTarget(req, to); ok && !m.awaitsConfigs(req) {
		m.assignToFetcher(c, w)
		return
	}
	m.waiting[req.tp] = &waitingFetch{req: req, replyTo: to, cycle: m.cycle + 1, since: m.clock.Now()}
	m.startWaitTimer(c)
	m.refresh(c, "no leader for "+req.tp.String())
}

// awaitsConfigs reports whether a fetch request should wait until the topic's configs have been
// copied from the source for the first time. The mirror needs the original retention in order to
// notice when the source reduces it, and to keep the records that it then deletes in quarantine (a
// store from which they can be recovered). The request waits for about fetchWaitMax at most,
// because the source's configs may be unreadable.
func (m *mirrorActor) awaitsConfigs(req fetchRequest) bool {
	t := m.host.Image().Topic(req.tp.Topic)
	return req.leader == nil && t != nil && needsFirstSync(t)
}

func needsFirstSync(t *metadata.Topic) bool {
	return t.Desired == messages.DesiredActive && configsPending(t.Configs)
}

// checkCanFetch returns the error that prevents all fetching, or nil.
func (m *mirrorActor) checkCanFetch() error {
	switch {
	case m.connErr != nil:
		return m.connErr
	case m.wrongCluster:
		return m.lastError
	}
	return nil
}

// resolveTarget determines which source broker to fetch from. It returns false if that is unknown.
func (m *mirrorActor) resolveTarget(req fetchRequest, to *actor.PID) (fetchTarget, bool) {
	view := m.view.Load()
	leader, id, ok := view.Leader(req.tp)
	if h := req.leader; h != nil && h.ID != messages.NoNode && (!ok || h.Epoch >= leader.Epoch) {
		l := *h
		if l.Host == "" { // a fetch response may name the new leader without its address
			l.Host, l.Port = view.brokerAddress(l.ID)
		}
		leader, ok = l, l.Host != ""
	}
	return fetchTarget{req: req, leader: leader, id: id, replyTo: to}, ok
}

func (m *mirrorActor) startWaitTimer(c actor.Context) {
	if m.stopWaitTimer != nil {
		return
	}
	m.stopWaitTimer = actors.SendAfter(c, m.clock, fetchWaitMax, waitExpired{})
}

// expireWaiting handles the fetch requests whose wait has timed out. It assigns a partition to a
// fetcher if its source leader is known, and fails the request otherwise.
func (m *mirrorActor) expireWaiting(c actor.Context) {
	m.stopWaitTimer = nil
	now := m.clock.Now()
	for tp, h := range m.waiting {
		// All waiting requests share one timer, so the deadline is approximate: when the timer
		// fires, a request expires if it has waited for at least half of fetchWaitMax.
		if now.Sub(h.since) < fetchWaitMax/2 {
			continue
		}
		if w, ok := m.resolveTarget(h.req, h.replyTo); ok && m.checkCanFetch() == nil {
			delete(m.waiting, tp)
			m.assignToFetcher(c, w)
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
				m.assignToFetcher(c, w)
			}
			continue
		}
		switch {
		case h.cycle > m.cycle:
		case err != nil:
			m.failWaiting(c, tp, fmt.Errorf("%w: %s: %w", actors.ErrLeaderUnknown, tp, err))
		default:
			m.failWaiting(c, tp, m.view.Load().noLeaderError(tp))
		}
	}
}

func (m *mirrorActor) failWaiting(c actor.Context, tp messages.TopicPartition, err error) {
	if h := m.waiting[tp]; h != nil {
		delete(m.waiting, tp)
		m.reply(c, h.replyTo, err)
	}
}

// stopFetching removes a partition from its fetcher. It responds once no append to the partition is
// running or can start.
func (m *mirrorActor) stopFetching(c actor.Context, tp messages.TopicPartition, to *actor.PID) {
	m.failWaiting(c, tp, errSuperseded)
	p := m.assignments[tp]
	if p == nil {
		m.reply(c, to, nil)
		return
	}
	m.cancelNextAssignment(c, p)
	if p.state != stateRemoving {
		m.startRemoval(c, p)
	}
	if to != nil {
		p.removers = append(p.removers, to)
	}
}

func (m *mirrorActor) reply(c actor.Context, to *actor.PID, err error) {
	if to != nil {
		c.ActorSystem().Root.Send(to, fetchResponse{err: err})
	}
}

// rebalanceFetchers reassigns the partitions whose fetcher number, source leader, leader address,
// leader epoch or topic id has changed. It also fails the partitions whose metadata is invalid, and stops fetchers
// that have no partitions.
func (m *mirrorActor) rebalanceFetchers(c actor.Context) {
	n := max(1, m.settings().Fetchers)
	view := m.view.Load()
	var moves []fetchTarget
	for tp, p := range m.assignments {
		if p.state == stateRemoving {
			continue
		}
		if held, ok := errors.AsType[*messages.HoldError](view.partitionError(tp)); ok {
			p.target.req.notify(fetch.Failed{Err: held}) // the partition then asks to stop fetching
			continue
		}
		w := fetchTarget{req: p.target.req, leader: p.target.leader, id: p.target.id}
		// Switch to the leader that the source's metadata names. If that leader's epoch is lower
		// than the one in use, the metadata may be stale, so switch only after the source has
		// reported a lower epoch for a whole refresh interval.
		if l, id, known := view.Leader(tp); known && (l.Epoch >= w.leader.Epoch || m.epochRegressed(p, view.At)) {
			w.leader, w.id, p.regressedSince = l, id, time.Time{}
		}
		key := fetcher.Key{Broker: w.leader.ID, Number: messages.FetcherNumber(tp, n)}
		if key != p.child.key || w.leader != p.target.leader || w.id != p.target.id {
			moves = append(moves, w)
		}
	}
	if len(moves) > 0 {
		m.log.Info("reassigning partitions to fetchers", zap.Int("partitions", len(moves)), zap.Int32("fetchers_per_broker", n))
	}
	for _, w := range moves {
		m.assignToFetcher(c, w)
	}
	for _, child := range m.fetchers {
		if child.count == 0 {
			m.retireFetcher(c, child, false)
		}
	}
}

// epochRegressed is called while the source reports a lower leader epoch than the fetcher uses. It
// reports whether that has lasted for a whole refresh interval. A source broker with stale metadata
// would have caught up by then, so the topic was recreated or the source was restored from a
// backup. The fetcher must then switch to the lower epoch. Otherwise the source would reject every
// fetch, and the mirror would never find out whether the logs have diverged.
func (m *mirrorActor) epochRegressed(p *assignment, at time.Time) bool {
	if p.regressedSince.IsZero() {
		p.regressedSince = at
	}
	return at.Sub(p.regressedSince) >= m.settings().Refresh
}

// updateThrottle passes a topic's current throttle setting to the fetchers of its partitions.
func (m *mirrorActor) updateThrottle(c actor.Context, topic string) {
	t := m.host.Image().Topic(topic)
	if t == nil {
		return
	}
	value := t.Configs[config.MirrorThrottledReplicas]
	for n := range t.Partitions {
		p := m.assignments[messages.TopicPartition{Topic: topic, Partition: int32(n)}]
		if p == nil {
			continue
		}
		now := config.Throttled(value, int32(n), m.node)
		c.Send(p.child.pid, fetcher.Throttle{Partition: p.target.req.tp, Throttled: now})
	}
}

// fetchResponse is the response to fetchRequest and unfetchRequest.
type fetchResponse struct{ err error }
