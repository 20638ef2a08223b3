package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// claimWork holds the topics for which claimLoop must take over partition leadership.
// Replicas.work guards it.
type claimWork struct {
	img            *metadata.Image
	last           *metadata.Image // most recent metadata image passed to queueClaims; used for retries
	topics         map[string]struct{}
	retry          map[string]struct{} // topics with a partition whose leadership claim failed
	retryScheduled bool
	notify         bool // set if the callbacks registered with Subscribe must be called
	wake           chan struct{}
}

func (w *claimWork) wakeLocked() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// queueClaims asks claimLoop to take over the leaderships that the metadata in img assigns to this
// node. The topics' replicas must be open. img is nil if the metadata has not changed.
func (rs *Replicas) queueClaims(img *metadata.Image, topics map[string]struct{}) {
	rs.work.Lock()
	defer rs.work.Unlock()
	w := &rs.claims
	if img != nil {
		w.img, w.last = img, img
		maps.Copy(w.topics, topics)
		if !rs.closed {
			rs.opened = img.Offset()
			rs.signalProgressLocked()
		}
	}
	w.notify = true
	w.wakeLocked()
}

func (rs *Replicas) signalProgressLocked() {
	close(rs.progressed)
	rs.progressed = make(chan struct{})
}

// claimLoop takes over the leadership of the partitions that the metadata assigns to this node,
// and then notifies subscribers.
func (rs *Replicas) claimLoop(ctx context.Context) {
	var applied *metadata.Image
	for {
		select {
		case <-ctx.Done():
			return
		case <-rs.claims.wake:
		}
		rs.work.Lock()
		w := &rs.claims
		img, topics, notify := w.img, w.topics, w.notify
		w.img, w.topics, w.notify = nil, make(map[string]struct{}), false
		rs.work.Unlock()
		if img != nil {
			rs.claimTopics(ctx, img, topics)
			if ctx.Err() != nil {
				return
			}
			applied = img
		}
		if notify {
			rs.notifySubscribers(applied, topics, img != nil)
		}
	}
}

// claimsMax limits the concurrent leadership claims in a multi-node cluster. It is high because
// the journal batches many claims into one message.
const claimsMax = 1024

// claimTopics claims the partitions of the given topics for which img names this node as leader.
func (rs *Replicas) claimTopics(ctx context.Context, img *metadata.Image, topics map[string]struct{}) {
	type claim struct {
		r    *Replica
		want metadata.Partition
		none bool // set if the topic does not belong to a mirror
	}
	var todo []claim
	for name := range topics {
		t := img.Topic(name)
		if t == nil {
			continue
		}
		for p, want := range t.Partitions {
			if want.Leader != rs.opts.Node {
				continue
			}
			r, err := rs.Get(messages.TopicPartition{Topic: name, Partition: int32(p)})
			if err == nil && r.key == t.Key(int32(p)) {
				todo = append(todo, claim{r: r, want: want, none: t.Desired == messages.DesiredNone})
			}
		}
	}
	again, unready := make([]bool, len(todo)), make([]bool, len(todo))
	at := rs.opts.Parallel
	if rs.opts.Replicator != nil {
		at = max(at, claimsMax)
	}
	inParallel(at, len(todo), func(i int) {
		c := todo[i]
		if ctx.Err() == nil {
			unready[i] = !c.r.order.ready()
			again[i] = !rs.claimPartition(ctx, c.r, c.want, c.none)
		}
	})
	retry := make(map[string]struct{})
	for i, c := range todo {
		if again[i] {
			retry[c.r.tp.Topic] = struct{}{}
		}
	}
	if len(retry) == 0 || ctx.Err() != nil {
		return
	}
	rs.claimLater(retry)
	// A replica that becomes ready triggers a retry only if its topic is already in the retry set.
	// If one became ready during the failed attempt, that trigger was missed, so retry now.
	for i, c := range todo {
		if again[i] && unready[i] && c.r.order.ready() {
			rs.claimNow(c.r.key.TopicID)
		}
	}
}

// claimLater retries the topics' failed leadership claims after the ClaimRetry delay. The retry
// comes sooner if the journal becomes reachable again or a replica is repaired.
func (rs *Replicas) claimLater(topics map[string]struct{}) {
	rs.work.Lock()
	defer rs.work.Unlock()
	w := &rs.claims
	maps.Copy(w.retry, topics)
	if w.retryScheduled {
		return
	}
	w.retryScheduled = true
	rs.opts.Clock.AfterFunc(rs.opts.ClaimRetry, func() {
		rs.work.Lock()
		defer rs.work.Unlock()
		w.retryScheduled = false
		rs.claimNowLocked(w.retry)
	})
}

// claimAllNow triggers a retry of all failed leadership claims without blocking.
func (rs *Replicas) claimAllNow() {
	rs.work.Lock()
	defer rs.work.Unlock()
	rs.claimNowLocked(rs.claims.retry)
}

// claimNow triggers a retry of one topic's failed leadership claims.
func (rs *Replicas) claimNow(id messages.TopicID) {
	rs.work.Lock()
	defer rs.work.Unlock()
	w := &rs.claims
	if w.last == nil {
		return
	}
	t := w.last.TopicByID(id)
	if t == nil {
		return
	}
	if _, ok := w.retry[t.Name]; ok {
		rs.claimNowLocked(map[string]struct{}{t.Name: {}})
	}
}

func (rs *Replicas) claimNowLocked(topics map[string]struct{}) {
	w := &rs.claims
	if rs.closed || w.last == nil || len(topics) == 0 {
		return
	}
	if w.img == nil {
		w.img = w.last
	}
	maps.Copy(w.topics, topics)
	maps.DeleteFunc(w.retry, func(topic string, _ struct{}) bool { _, ok := topics[topic]; return ok })
	w.wakeLocked()
}

// claimPartition claims leadership at the leader epoch from the metadata, and returns false if the
// claim must be retried. If makeWritable is set, it also makes the partition writable. The caller
// sets it for topics outside any mirror: a crash can leave a former mirror topic closed to writes,
// and no mirroring code runs for that topic any more to reopen it.
func (rs *Replicas) claimPartition(ctx context.Context, r *Replica, want metadata.Partition, makeWritable bool) bool {
	if !r.order.connected() {
		// The journal is unreachable. Fail silently, because the outage is logged elsewhere.
		return false
	}
	r.claimMu.Lock()
	defer r.claimMu.Unlock()
	ctx, cancel := context.WithTimeoutCause(ctx, rs.opts.ClaimTimeout, messages.ErrTimedOut)
	defer cancel()
	fields := func(err error) []zap.Field {
		return []zap.Field{
			zap.String(messages.FieldTopic, r.tp.Topic), zap.Int32(messages.FieldPartition, r.tp.Partition),
			zap.Int32(messages.FieldEpoch, want.LeaderEpoch), zap.Error(err),
		}
	}
	if !r.Leads() || r.State().LeaderEpoch != want.LeaderEpoch {
		err := r.Claim(ctx, want.LeaderEpoch)
		switch {
		case err == nil:
		case errors.Is(err, messages.ErrFencedLeaderEpoch), r.closed.Load():
			return true // the metadata is outdated, so wait for an update instead of retrying
		case errors.Is(err, messages.ErrNotLeader): // expected while the journal is unreachable or the replica is out of sync
			rs.log.Debug("claiming partition leadership failed; will retry", fields(err)...)
			return false
		default:
			rs.log.Error("claiming partition leadership failed unexpectedly; will retry", fields(err)...)
			return false
		}
	}
	if makeWritable && r.State().Mode != messages.ModeWritable {
		if _, err := r.SetMode(ctx, messages.ModeWritable); err != nil {
			rs.log.Warn("cannot make a partition writable after its mirror was deleted; will retry", fields(err)...)
			return false
		}
	}
	return true
}

// notifySubscribers tells subscribers and callers of WaitApplied that the local replicas now
// reflect the metadata in img. If isNew is false, img was announced before, and only subscribers
// that have never been called are notified.
func (rs *Replicas) notifySubscribers(img *metadata.Image, topics map[string]struct{}, isNew bool) {
	if img == nil {
		return
	}
	rs.announced.mu.Lock()
	rs.announceLocked(img, topics, isNew)
	rs.announced.mu.Unlock()
	rs.wakeStopLoop() // a stop may have been waiting for img
	rs.work.Lock()
	defer rs.work.Unlock()
	if isNew && !rs.closed {
		rs.done = img.Offset()
		rs.signalProgressLocked()
	}
}

// announceLocked calls the subscribers. The caller holds rs.announced.mu.
func (rs *Replicas) announceLocked(img *metadata.Image, topics map[string]struct{}, isNew bool) {
	rs.announced.advanceLocked(img)
	rs.work.Lock()
	subs := append([]*subscriber(nil), rs.subs...)
	rs.work.Unlock()
	for _, s := range subs {
		switch {
		case !s.initialized:
			s.initialized = true
			s.f(AppliedImage{Image: rs.announced.image})
		case isNew:
			s.f(AppliedImage{Image: rs.announced.image, Topics: topics})
		}
	}
}

// Leads reports whether this node is the partition's leader and can reach the journal.
func (r *Replica) Leads() bool { return r.leadership.Load()&1 == 1 && r.order.connected() }

// Readable reports whether consumers may read this replica even if it is a follower: the replica is
// in sync, and this node is receiving the journal. The method waits for a change of the log that is
// in progress. If the result is true, State reflects every truncation that began before the call.
func (r *Replica) Readable() bool {
	return r.InSync() && r.order.connected() && (!r.replicated() || r.order.State().Generation == r.generation.Load())
}

// LeadershipVersion returns a counter that increases whenever this node gains or loses leadership,
// and is odd while the node leads. If two calls return the same odd value, no other node has led in
// between. Callbacks registered with Watch are called when it changes. The method does not block.
func (r *Replica) LeadershipVersion() uint64 { return r.leadership.Load() }

// Claim makes this node the leader at the given epoch and fences all operations that were proposed
// earlier. Claiming the current epoch again needs no disk write. Claim returns
// messages.ErrFencedLeaderEpoch for a lower epoch, and messages.ErrNotLeader if the node resigns
// during the call.
func (r *Replica) Claim(ctx context.Context, epoch int32) error {
	before := r.resigned.Load()
	r.mu.Lock()
	_, err := r.proposeLocked(ctx, journal.Operation{Kind: journal.OpClaim, Epoch: epoch, Node: r.node})
	if err == nil && !r.completeClaim(before) {
		err = fmt.Errorf("claim %s: leadership has moved to another node: %w", r.tp, messages.ErrNotLeader)
	}
	r.mu.Unlock()
	r.notifyWatchers()
	return err
}

// resign ends this node's leadership of the partition. A concurrent call of Claim fails, and resign
// does not wait for it.
func (r *Replica) resign() {
	r.pubMu.Lock()
	r.resigned.Add(1)
	r.claimed.Store(false)
	if r.leadership.Load()&1 == 1 {
		r.leadership.Add(1)
	}
	r.pubMu.Unlock()
	r.order.abort(fmt.Errorf("%s is led by another node: %w", r.tp, messages.ErrNotLeader))
	r.notifyWatchers()
}

// completeClaim marks this node as the leader, unless the node resigned while the claim was in
// flight. The argument is the value of r.resigned from when the claim started.
func (r *Replica) completeClaim(resigned uint64) bool {
	r.pubMu.Lock()
	ok := r.resigned.Load() == resigned
	if ok {
		r.claimed.Store(true)
	}
	r.pubMu.Unlock()
	if ok {
		r.publishState()
	}
	return ok
}
