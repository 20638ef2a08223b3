package mirror

import (
	"context"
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

// A partition is assigned to at most one fetcher. To move, it is first removed from the old
// fetcher, and added to the new one only after the old one's last append has finished.
//
//	unassigned --Add--> adding --Done--> fetching
//	    ^                 |                 |
//	    |               Remove            Remove
//	    |                 v                 |
//	    +-Done, Stopped- removing <---------+

type assignmentState int8

const (
	stateAdding assignmentState = iota + 1
	stateFetching
	stateRemoving
)

// fetchTarget is a fetch request together with the source leader that will serve it.
type fetchTarget struct {
	req     fetchRequest
	leader  fetch.Leader
	id      messages.TopicID // topic id on the source, or zero if it has none
	replyTo *actor.PID       // receives the fetchResponse; nil if no caller is waiting
}

// assignment ties a partition to a fetcher.
type assignment struct {
	target   fetchTarget
	child    *fetcherChild
	state    assignmentState
	number   int64        // number of the latest Add or Remove sent to the fetcher; responses to earlier ones are ignored
	next     *fetchTarget // where to fetch from once the partition has left its current fetcher, or nil
	removers []*actor.PID // callers waiting for the partition to be removed from its fetcher
	// regressedSince is when the source first reported a lower leader epoch than the fetcher uses.
	// It is zero if that has not happened.
	regressedSince time.Time
}

// fetcherChild tracks a fetcher actor until its worker has stopped.
type fetcherChild struct {
	id      int64
	key     fetcher.Key
	pid     *actor.PID
	address string
	count   int // number of partitions assigned to the fetcher
	retired bool
}

// assignToFetcher adds a partition to the fetcher for the source leader w.leader. If another
// fetcher has the partition, it is removed there first and added when that removal has finished.
func (m *mirrorActor) assignToFetcher(c actor.Context, w fetchTarget) {
	tp := w.req.tp
	p := m.assignments[tp]
	if p != nil && p.state == stateRemoving {
		m.cancelNextAssignment(c, p)
		p.next = &w
		return
	}
	// If the source broker's address has changed, fetcherFor stops the old fetcher. That can change
	// p.state, so the switch below checks for stateRemoving again.
	child := m.fetcherFor(c, tp, w.leader)
	switch {
	case p == nil:
		p = &assignment{child: child}
		child.count++
		m.assignments[tp] = p
	case p.state == stateRemoving || p.child != child:
		m.cancelNextAssignment(c, p)
		p.next = &w
		if p.state != stateRemoving {
			m.startRemoval(c, p)
		}
		return
	default:
		m.reply(c, p.target.replyTo, errSuperseded)
	}
	p.target, p.state, p.number = w, stateAdding, m.nextSequence()
	id := w.id
	// Fetch by the known topic id, so that the source itself rejects the fetch if the topic was
	// recreated. Sources without topic ids are fetched by name.
	t := m.host.Image().Topic(tp.Topic)
	if t != nil && !t.IsCopyOf(id) {
		id = t.SourceID()
	}
	throttled := t != nil && config.Throttled(t.Configs[config.MirrorThrottledReplicas], tp.Partition, m.node)
	c.Send(child.pid, fetcher.Add{Number: p.number, Assignment: fetch.Assignment{
		TopicPartition: tp, TopicID: id, LeaderEpoch: w.leader.Epoch,
		Sink: w.req.sink, Lag: w.req.lag, Notify: m.wrapNotify(c, tp.Topic, w.req.notify), Throttled: throttled,
	}})
}

// wrapNotify returns a callback that passes fetch events on to notify. If an event says that the
// source topic was recreated, the callback also tells this actor, because a fetcher can see the new
// topic before a metadata refresh does.
func (m *mirrorActor) wrapNotify(c actor.Context, topic string, notify func(fetch.Event)) func(fetch.Event) {
	root, self := c.ActorSystem().Root, c.Self()
	return func(e fetch.Event) {
		if f, ok := e.(fetch.Failed); ok && errors.Is(f.Err, fetch.ErrTopicRecreated) {
			root.Send(self, suspectTopic{topic: topic})
		}
		notify(e)
	}
}

// nextSequence returns a number that is unique across restarts of this actor.
func (m *mirrorActor) nextSequence() int64 { return m.sequence.Add(1) }

func (m *mirrorActor) startRemoval(c actor.Context, p *assignment) {
	m.reply(c, p.target.replyTo, errSuperseded)
	p.target.replyTo = nil
	p.state, p.number = stateRemoving, m.nextSequence()
	c.Send(p.child.pid, fetcher.Remove{Partition: p.target.req.tp, Number: p.number})
}

func (m *mirrorActor) cancelNextAssignment(c actor.Context, p *assignment) {
	if p.next != nil {
		m.reply(c, p.next.replyTo, errSuperseded)
		p.next = nil
	}
}

func (m *mirrorActor) onFetcherDone(c actor.Context, d fetcher.Done) {
	p := m.assignments[d.Partition]
	switch {
	case p == nil || p.number != d.Number:
	case p.state == stateRemoving && d.Err == nil:
		m.onRemoved(c, p)
	case p.state == stateRemoving:
		// The Remove failed because the fetcher is closing. Its Stopped message will complete the
		// removal.
	case errors.Is(d.Err, fetch.ErrClosed), errors.Is(d.Err, context.Canceled):
		// The Add was interrupted because the fetcher is closing. onFetcherStopped will reassign or
		// drop the partition.
	case d.Err == nil:
		p.state = stateFetching
		m.reply(c, p.target.replyTo, nil)
		p.target.replyTo = nil
	default:
		m.onAddFailed(c, p, fmt.Errorf("fetcher %s: %w", p.child.key, d.Err))
	}
}

// onAddFailed drops the assignment and reports err to the caller that requested it. If no caller is
// waiting, it sends the partition a fetch.Failed event instead.
func (m *mirrorActor) onAddFailed(c actor.Context, p *assignment, err error) {
	w := p.target
	p.target.replyTo = nil
	m.onRemoved(c, p)
	if w.replyTo != nil {
		m.reply(c, w.replyTo, err)
		return
	}
	w.req.notify(fetch.Failed{Err: err})
}

// onRemoved runs once a partition has left its fetcher. It responds to the callers that waited for
// that, and assigns the partition to another fetcher if a move was pending (p.next).
func (m *mirrorActor) onRemoved(c actor.Context, p *assignment) {
	p.child.count--
	delete(m.assignments, p.target.req.tp)
	for _, to := range p.removers {
		m.reply(c, to, nil)
	}
	if p.next == nil {
		return
	}
	if err := m.checkCanFetch(); err != nil {
		m.reply(c, p.next.replyTo, err)
		return
	}
	m.assignToFetcher(c, *p.next)
}

// fetcherFor returns the fetcher for a partition and source leader, starting it if necessary.
func (m *mirrorActor) fetcherFor(c actor.Context, tp messages.TopicPartition, leader fetch.Leader) *fetcherChild {
	settings := m.settings()
	key := fetcher.Key{Broker: leader.ID, Number: messages.FetcherNumber(tp, max(1, settings.Fetchers))}
	child := m.fetchers[key]
	if child != nil && child.address != leader.Address() {
		m.log.Info("source broker address changed, restarting its fetcher", zap.Stringer("fetcher", key), zap.String("new_address", leader.Address()))
		moved := leader
		m.moveFetcherToNewAddress(c, child, &moved)
		child = nil
	}
	if child == nil {
		child = m.spawnFetcher(c, key, leader, settings)
	}
	return child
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

func (m *mirrorActor) spawnFetcher(c actor.Context, key fetcher.Key, leader fetch.Leader, settings Settings) *fetcherChild {
	config := settings.Worker
	config.Source, config.Mirror, config.Node = m.config, m.name, m.node
	config.SourceBroker, config.Address, config.Number = key.Broker, leader.Address(), key.Number
	config.ClusterID = sourceClusterID(m.view.Load(), m.host.Image().Mirror(m.name))
	config.Progress = m.gate
	config.RequestTimeout, config.Clock, config.Log = settings.RequestTimeout, m.clock, m.baseLog
	id := m.nextSequence()
	pid := c.SpawnPrefix(actors.Props(m.clock, m.log, fetcher.Producer(m.ctx, id, config, m.workers, m.log)), "fetcher-"+key.String())
	child := &fetcherChild{id: id, key: key, pid: pid, address: leader.Address()}
	m.fetchers[key] = child
	m.children[id] = child
	m.publishFetcherNames()
	return child
}

// retireFetcher stops a fetcher. If reassign is set, the fetcher's partitions move to a new fetcher
// afterwards.
func (m *mirrorActor) retireFetcher(c actor.Context, child *fetcherChild, reassign bool) {
	m.stopFetcher(c, child)
	for _, p := range m.assignments {
		if p.child != child || p.state == stateRemoving {
			continue
		}
		w := p.target
		if reassign {
			// Move the request to p.next without replying. The caller gets its reply once the
			// partition has been added to a new fetcher.
			p.target.replyTo, p.next = nil, &w
		} else {
			m.reply(c, w.replyTo, errSuperseded)
			p.target.replyTo = nil
		}
		p.state, p.number = stateRemoving, m.nextSequence()
	}
}

// moveFetcherToNewAddress stops a fetcher and moves its partitions to a new fetcher for the source
// leader's new address.
func (m *mirrorActor) moveFetcherToNewAddress(c actor.Context, child *fetcherChild, leader *fetch.Leader) {
	m.retireFetcher(c, child, true)
	for _, p := range m.assignments {
		if p.child == child && p.next != nil && p.next.leader.ID == leader.ID {
			p.next.leader.Host, p.next.leader.Port = leader.Host, leader.Port
		}
	}
}

func (m *mirrorActor) stopFetcher(c actor.Context, child *fetcherChild) {
	if child.retired {
		return
	}
	child.retired = true
	c.Stop(child.pid)
	if m.fetchers[child.key] == child {
		delete(m.fetchers, child.key)
	}
	m.publishFetcherNames()
}

// onFetcherStopped removes the partition assignments of a stopped fetcher and completes any pending
// moves. If this actor did not ask the fetcher to stop, the fetcher has panicked, and all its
// partitions move to a new fetcher.
func (m *mirrorActor) onFetcherStopped(c actor.Context, id int64) {
	child := m.children[id]
	if child == nil {
		return
	}
	if !child.retired {
		m.log.Error("fetcher failed, reassigning its partitions", zap.Stringer("fetcher", child.key), zap.Int("partitions", child.count))
		m.retireFetcher(c, child, true)
	}
	delete(m.children, id)
	var gone []*assignment
	for _, p := range m.assignments {
		if p.child == child {
			gone = append(gone, p)
		}
	}
	for _, p := range gone {
		m.onRemoved(c, p)
	}
}
