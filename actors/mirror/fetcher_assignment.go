package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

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
	target fetchTarget
	child  *fetcherChild
	state  assignmentState
	// Number of the latest Add or Remove sent to the fetcher; responses to earlier ones are ignored.
	number   int64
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

// fetcherPool holds a mirror's fetchers on this node and the partitions that are assigned to them. Only
// the mirror's actor uses it.
type fetcherPool struct {
	node     messages.NodeID
	image    func() *metadata.Image
	settings func() Settings
	log      *zap.Logger
	sequence *atomic.Int64             // see mirrorHandle
	names    *atomic.Pointer[[]string] // of the running fetchers, for Manager.Fetchers
	// checkCanFetch returns the error that prevents all fetching, or nil.
	checkCanFetch func() error
	spawn         func(actor.Context, *fetcherChild) *actor.PID

	fetchers    map[fetcher.Key]*fetcherChild // running fetchers, to which partitions can be assigned
	children    map[int64]*fetcherChild       // all fetchers by id, including those that are stopping
	assignments map[messages.TopicPartition]*assignment
}

// assignToFetcher adds a partition to the fetcher for the source leader w.leader. If another
// fetcher has the partition, it is removed there first and added when that removal has finished.
func (f *fetcherPool) assignToFetcher(c actor.Context, w fetchTarget) {
	tp := w.req.tp
	p := f.assignments[tp]
	if p != nil && p.state == stateRemoving {
		f.cancelNextAssignment(c, p)
		p.next = &w
		return
	}
	// If the source broker's address has changed, fetcherFor stops the old fetcher. That can change
	// p.state, so the switch below checks for stateRemoving again.
	child := f.fetcherFor(c, tp, w.leader)
	switch {
	case p == nil:
		p = &assignment{child: child}
		child.count++
		f.assignments[tp] = p
	case p.state == stateRemoving || p.child != child:
		f.cancelNextAssignment(c, p)
		p.next = &w
		if p.state != stateRemoving {
			f.startRemoval(c, p)
		}
		return
	default:
		reply(c, p.target.replyTo, errSuperseded)
	}
	p.target = w
	p.state = stateAdding
	p.number = f.sequence.Add(1)
	id := w.id
	// Fetch by the known topic id, so that the source itself rejects the fetch if the topic was
	// recreated. Sources without topic ids are fetched by name.
	t := f.image().Topic(tp.Topic)
	if t != nil && !t.IsCopyOf(id) {
		id = t.SourceID()
	}
	throttled := t != nil && config.Throttled(t.Configs[config.MirrorThrottledReplicas], tp.Partition, f.node)
	c.Send(child.pid, fetcher.Add{Number: p.number, Assignment: fetch.Assignment{
		TopicPartition: tp, TopicID: id, LeaderEpoch: w.leader.Epoch,
		Sink: w.req.sink, Lag: w.req.lag, Notify: f.wrapNotify(c, tp.Topic, w.req.notify), Throttled: throttled,
	}})
}

// wrapNotify returns a callback that passes fetch events on to notify. If an event says that the
// source topic was recreated, the callback also tells the mirror's actor, because a fetcher can see the new
// topic before a metadata refresh does.
func (f *fetcherPool) wrapNotify(c actor.Context, topic string, notify func(fetch.Event)) func(fetch.Event) {
	root := c.ActorSystem().Root
	self := c.Self()
	return func(e fetch.Event) {
		if failed, ok := e.(fetch.Failed); ok && errors.Is(failed.Err, fetch.ErrTopicRecreated) {
			root.Send(self, suspectTopic{topic: topic})
		}
		notify(e)
	}
}

func (f *fetcherPool) startRemoval(c actor.Context, p *assignment) {
	reply(c, p.target.replyTo, errSuperseded)
	p.target.replyTo = nil
	p.state = stateRemoving
	p.number = f.sequence.Add(1)
	c.Send(p.child.pid, fetcher.Remove{Partition: p.target.req.tp, Number: p.number})
}

func (f *fetcherPool) cancelNextAssignment(c actor.Context, p *assignment) {
	if p.next != nil {
		reply(c, p.next.replyTo, errSuperseded)
		p.next = nil
	}
}

func (f *fetcherPool) onFetcherDone(c actor.Context, d fetcher.Done) {
	p := f.assignments[d.Partition]
	switch {
	case p == nil || p.number != d.Number:
	case p.state == stateRemoving && d.Err == nil:
		f.onRemoved(c, p)
	case p.state == stateRemoving:
		// The Remove failed because the fetcher is closing. Its Stopped message will complete the
		// removal.
	case errors.Is(d.Err, fetch.ErrClosed), errors.Is(d.Err, context.Canceled):
		// The Add was interrupted because the fetcher is closing. onFetcherStopped will reassign or
		// drop the partition.
	case d.Err == nil:
		p.state = stateFetching
		reply(c, p.target.replyTo, nil)
		p.target.replyTo = nil
	default:
		f.onAddFailed(c, p, fmt.Errorf("fetcher %s: %w", p.child.key, d.Err))
	}
}

// onAddFailed drops the assignment and reports err to the caller that requested it. If no caller is
// waiting, it sends the partition a fetch.Failed event instead.
func (f *fetcherPool) onAddFailed(c actor.Context, p *assignment, err error) {
	w := p.target
	p.target.replyTo = nil
	f.onRemoved(c, p)
	if w.replyTo != nil {
		reply(c, w.replyTo, err)
		return
	}
	w.req.notify(fetch.Failed{Err: err})
}

// onRemoved runs once a partition has left its fetcher. It responds to the callers that waited for
// that, and assigns the partition to another fetcher if a move was pending (p.next).
func (f *fetcherPool) onRemoved(c actor.Context, p *assignment) {
	p.child.count--
	delete(f.assignments, p.target.req.tp)
	for _, to := range p.removers {
		reply(c, to, nil)
	}
	if p.next == nil {
		return
	}
	if err := f.checkCanFetch(); err != nil {
		reply(c, p.next.replyTo, err)
		return
	}
	f.assignToFetcher(c, *p.next)
}

// fetcherFor returns the fetcher for a partition and source leader, starting it if necessary.
func (f *fetcherPool) fetcherFor(c actor.Context, tp messages.TopicPartition, leader fetch.Leader) *fetcherChild {
	key := fetcher.Key{Broker: leader.ID, Number: messages.FetcherNumber(tp, max(1, f.settings().Fetchers))}
	child := f.fetchers[key]
	if child != nil && child.address != leader.Address() {
		f.log.Info("source broker address changed, restarting its fetcher", zap.Stringer("fetcher", key),
			zap.String("new_address", leader.Address()))
		f.moveFetcherToNewAddress(c, child, leader)
		child = nil
	}
	if child == nil {
		child = &fetcherChild{id: f.sequence.Add(1), key: key, address: leader.Address()}
		child.pid = f.spawn(c, child)
		f.fetchers[key] = child
		f.children[child.id] = child
		f.publishFetcherNames()
	}
	return child
}

// retireFetcher stops a fetcher. If reassign is set, the fetcher's partitions move to a new fetcher
// afterwards.
func (f *fetcherPool) retireFetcher(c actor.Context, child *fetcherChild, reassign bool) {
	f.stopFetcher(c, child)
	for _, p := range f.assignments {
		if p.child != child || p.state == stateRemoving {
			continue
		}
		w := p.target
		if reassign {
			// Move the request to p.next without replying. The caller gets its reply once the
			// partition has been added to a new fetcher.
			p.target.replyTo = nil
			p.next = &w
		} else {
			reply(c, w.replyTo, errSuperseded)
			p.target.replyTo = nil
		}
		p.state = stateRemoving
		p.number = f.sequence.Add(1)
	}
}

// moveFetcherToNewAddress stops a fetcher and moves its partitions to a new fetcher for the source
// leader's new address.
func (f *fetcherPool) moveFetcherToNewAddress(c actor.Context, child *fetcherChild, leader fetch.Leader) {
	f.retireFetcher(c, child, true)
	for _, p := range f.assignments {
		if p.child == child && p.next != nil && p.next.leader.ID == leader.ID {
			p.next.leader.Host = leader.Host
			p.next.leader.Port = leader.Port
		}
	}
}

func (f *fetcherPool) stopFetcher(c actor.Context, child *fetcherChild) {
	if child.retired {
		return
	}
	child.retired = true
	c.Stop(child.pid)
	if f.fetchers[child.key] == child {
		delete(f.fetchers, child.key)
	}
	f.publishFetcherNames()
}

// onFetcherStopped removes the partition assignments of a stopped fetcher and completes any pending
// moves. If the pool did not ask the fetcher to stop, the fetcher has panicked, and all its
// partitions move to a new fetcher.
func (f *fetcherPool) onFetcherStopped(c actor.Context, id int64) {
	child := f.children[id]
	if child == nil {
		return
	}
	if !child.retired {
		f.log.Error("fetcher failed, reassigning its partitions", zap.Stringer("fetcher", child.key),
			zap.Int("partitions", child.count))
		f.retireFetcher(c, child, true)
	}
	delete(f.children, id)
	var gone []*assignment
	for _, p := range f.assignments {
		if p.child == child {
			gone = append(gone, p)
		}
	}
	for _, p := range gone {
		f.onRemoved(c, p)
	}
}

func (f *fetcherPool) publishFetcherNames() {
	names := make([]string, 0, len(f.fetchers))
	for k := range f.fetchers {
		names = append(names, k.String())
	}
	f.names.Store(&names)
}

// rebalanceFetchers reassigns the partitions whose fetcher number, source leader, leader address,
// leader epoch or topic id has changed. It also fails the partitions whose metadata is invalid, and stops fetchers
// that have no partitions.
func (f *fetcherPool) rebalanceFetchers(c actor.Context, view *SourceView) {
	n := max(1, f.settings().Fetchers)
	var moves []fetchTarget
	for tp, p := range f.assignments {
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
		if l, id, known := view.Leader(tp); known && (l.Epoch >= w.leader.Epoch || f.epochRegressed(p, view.At)) {
			w.leader = l
			w.id = id
			p.regressedSince = time.Time{}
		}
		key := fetcher.Key{Broker: w.leader.ID, Number: messages.FetcherNumber(tp, n)}
		if key != p.child.key || w.leader != p.target.leader || w.id != p.target.id {
			moves = append(moves, w)
		}
	}
	if len(moves) > 0 {
		f.log.Info("reassigning partitions to fetchers", zap.Int("partitions", len(moves)),
			zap.Int32("fetchers_per_broker", n))
	}
	for _, w := range moves {
		f.assignToFetcher(c, w)
	}
	for _, child := range f.fetchers {
		if child.count == 0 {
			f.retireFetcher(c, child, false)
		}
	}
}

// epochRegressed is called while the source reports a lower leader epoch than the fetcher uses. It
// reports whether that has lasted for a whole refresh interval. A source broker with stale metadata
// would have caught up by then, so the topic was recreated or the source was restored from a
// backup. The fetcher must then switch to the lower epoch. Otherwise the source would reject every
// fetch, and the mirror would never find out whether the logs have diverged.
func (f *fetcherPool) epochRegressed(p *assignment, at time.Time) bool {
	if p.regressedSince.IsZero() {
		p.regressedSince = at
	}
	return at.Sub(p.regressedSince) >= f.settings().Refresh
}

// updateThrottle passes a topic's current throttle setting to the fetchers of its partitions.
func (f *fetcherPool) updateThrottle(c actor.Context, topic string) {
	t := f.image().Topic(topic)
	if t == nil {
		return
	}
	value := t.Configs[config.MirrorThrottledReplicas]
	for n := range t.Partitions {
		p := f.assignments[messages.TopicPartition{Topic: topic, Partition: int32(n)}]
		if p == nil {
			continue
		}
		now := config.Throttled(value, int32(n), f.node)
		c.Send(p.child.pid, fetcher.Throttle{Partition: p.target.req.tp, Throttled: now})
	}
}

// remove takes a partition from its fetcher, and responds once no append to it is running or can start.
func (f *fetcherPool) remove(c actor.Context, tp messages.TopicPartition, to *actor.PID) {
	p := f.assignments[tp]
	if p == nil {
		reply(c, to, nil)
		return
	}
	f.cancelNextAssignment(c, p)
	if p.state != stateRemoving {
		f.startRemoval(c, p)
	}
	if to != nil {
		p.removers = append(p.removers, to)
	}
}

// retireAll stops all fetchers, and does not reassign their partitions.
func (f *fetcherPool) retireAll(c actor.Context) {
	for _, p := range f.assignments {
		f.cancelNextAssignment(c, p)
	}
	for _, child := range f.fetchers {
		f.retireFetcher(c, child, false)
	}
}

// failAll drops all assignments and fails the callers that wait for them.
func (f *fetcherPool) failAll(c actor.Context, err error) {
	for _, p := range f.assignments {
		f.cancelNextAssignment(c, p)
		reply(c, p.target.replyTo, err)
		for _, to := range p.removers {
			reply(c, to, err) // the error makes the partition actor repeat its request to stop fetching
		}
	}
	clear(f.assignments)
}
