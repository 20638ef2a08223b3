package reconcile

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/internal/parallel"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Replica is an open replica that this node may have to lead.
type Replica interface {
	// Ready reports whether the replica is in sync and this node is receiving the journal.
	Ready() bool
	// Leads reports whether Lead would have nothing to do. It does not block.
	Leads(epoch int32, writable bool) bool
	// Lead makes this node the leader at the given epoch unless it is already. If writable is set, it
	// also opens the partition to client writes. The error wraps messages.ErrFencedLeaderEpoch for a
	// stale epoch, and messages.ErrNotLeader if the replica is not ready. Calls may be concurrent.
	Lead(ctx context.Context, epoch int32, writable bool) error
}

// claimQueue holds the work of claimLoop.
type claimQueue struct {
	wake chan struct{}

	mu             sync.Mutex
	img            *metadata.Image // the last image whose replicas were opened
	pending        bool            // claimLoop has yet to process img, or must do so again
	notify         bool            // subscribers must be called
	topics         map[string]struct{}
	failed         map[string]struct{} // topics with a partition whose leadership claim failed
	retryScheduled bool
}

// add queues the given topics of img, whose replicas must be open. img is nil if the metadata has not
// changed.
func (q *claimQueue) add(img *metadata.Image, topics map[string]struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	maps.Copy(q.topics, topics)
	q.img = cmp.Or(img, q.img)
	q.pending = q.pending || img != nil
	q.notify = true
	wakeup.Send(q.wake)
}

// take empties the queue. img is nil if there is nothing to claim.
func (q *claimQueue) take() (img *metadata.Image, topics map[string]struct{}, notify bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pending {
		img = q.img
	}
	topics = q.topics
	notify = q.notify
	q.topics = make(map[string]struct{})
	q.pending = false
	q.notify = false
	return img, topics, notify
}

// retryLater notes that a claim of the topic has failed, and retries it after at most delay.
func (q *claimQueue) retryLater(topic string, c clock.Clock, delay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.failed[topic] = struct{}{}
	if q.retryScheduled {
		return
	}
	q.retryScheduled = true
	c.AfterFunc(delay, func() {
		q.mu.Lock()
		q.retryScheduled = false
		q.mu.Unlock()
		q.retryAll()
	})
}

func (q *claimQueue) retryAll() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for topic := range q.failed {
		q.retryLocked(topic)
	}
}

func (q *claimQueue) retry(id messages.TopicID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.failed) == 0 {
		return
	}
	if t := q.img.TopicByID(id); t != nil {
		q.retryLocked(t.Name)
	}
}

func (q *claimQueue) retryLocked(topic string) {
	if _, ok := q.failed[topic]; ok {
		delete(q.failed, topic)
		q.topics[topic] = struct{}{}
		q.pending = true
		wakeup.Send(q.wake)
	}
}

// RetryClaims repeats a topic's failed leadership claims now, for example because one of its replicas
// was repaired. It does not block.
func (r *Reconciler) RetryClaims(id messages.TopicID) { r.claims.retry(id) }

// RetryAllClaims is like RetryClaims for all topics.
func (r *Reconciler) RetryAllClaims() { r.claims.retryAll() }

// claimLoop takes over the leadership of the partitions that the metadata assigns to this node,
// and then tells subscribers and callers of WaitApplied.
func (r *Reconciler) claimLoop(ctx context.Context) {
	var applied *metadata.Image
	for wakeup.Receive(ctx, r.claims.wake) {
		img, topics, notify := r.claims.take()
		if img != nil {
			r.claimTopics(ctx, img, topics)
			if ctx.Err() != nil {
				return
			}
			applied = img
		}
		if notify && applied != nil {
			r.announced.announce(applied, topics, img != nil)
			wakeup.Send(r.stopsWake) // a stop may have been waiting for this image
			r.progress.advance(func(at *offsets) { at.applied = applied.Offset() })
		}
	}
}

// claim is one attempt to take over a partition.
type claim struct {
	replica         Replica
	topic           *metadata.Topic
	index           int32
	unready, failed bool
}

// claimTopics claims the partitions of the given topics for which img names this node as leader.
func (r *Reconciler) claimTopics(ctx context.Context, img *metadata.Image, topics map[string]struct{}) {
	var todo []claim
	for name := range topics {
		t := img.Topic(name)
		if t == nil {
			continue
		}
		for i, p := range t.Partitions {
			if p.Leader != r.opts.Node {
				continue
			}
			replica := r.replicas.Replica(t.Key(int32(i)))
			if replica != nil && !replica.Leads(p.LeaderEpoch, t.Desired == messages.DesiredNone) {
				todo = append(todo, claim{replica: replica, topic: t, index: int32(i)})
			}
		}
	}
	parallel.For(len(todo), r.opts.ClaimsMax, func(i int) {
		c := &todo[i]
		if ctx.Err() == nil {
			c.unready = !c.replica.Ready()
			c.failed = !r.claim(ctx, c)
		}
	})
	for _, c := range todo {
		if !c.failed || ctx.Err() != nil {
			continue
		}
		r.claims.retryLater(c.topic.Name, r.opts.Clock, r.opts.ClaimRetry)
		// A replica that becomes ready triggers a retry only if its topic is already known to have
		// failed. If it became ready during the attempt, that trigger was missed, so retry now.
		if c.unready && c.replica.Ready() {
			r.claims.retry(c.topic.ID)
		}
	}
}

// claim claims leadership at the leader epoch from the metadata, and returns false if that must be
// retried. A topic outside any mirror is also made writable: a crash can leave a former mirror topic
// closed to writes, and no mirroring code runs for that topic any more to reopen it.
func (r *Reconciler) claim(ctx context.Context, c *claim) bool {
	ctx, cancel := context.WithTimeoutCause(ctx, r.opts.ClaimTimeout, messages.ErrTimedOut)
	defer cancel()
	epoch := c.topic.Partitions[c.index].LeaderEpoch
	err := c.replica.Lead(ctx, epoch, c.topic.Desired == messages.DesiredNone)
	if err == nil || errors.Is(err, messages.ErrFencedLeaderEpoch) { // outdated metadata needs an update, not a retry
		return true
	}
	fields := []zap.Field{
		zap.String(messages.FieldTopic, c.topic.Name), zap.Int32(messages.FieldPartition, c.index),
		zap.Int32(messages.FieldEpoch, epoch), zap.Error(err),
	}
	// Expected while the journal is unreachable or the replica is out of sync.
	if errors.Is(err, messages.ErrNotLeader) {
		r.opts.Logger.Debug("claiming partition leadership failed; will retry", fields...)
	} else {
		r.opts.Logger.Error("claiming partition leadership failed unexpectedly; will retry", fields...)
	}
	return false
}
