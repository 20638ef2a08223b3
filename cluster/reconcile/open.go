package reconcile

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// partitionsPerGroup is roughly how many partitions are opened before they become visible to
// lookups. It is small because a journal shard blocks when it delivers an operation for a
// partition that is not visible yet.
const partitionsPerGroup = 256

// A node that has created largeCreation partitions at once checks every peersPoll whether its peers have too.
const (
	largeCreation = 5000
	peersPoll     = 50 * time.Millisecond
)

// Group is a set of topics whose replicas are updated together.
type Group struct {
	Image      *metadata.Image
	Topics     []*metadata.Topic
	Partitions []Partition // all partitions of Topics
}

// Partition is what an image means for this node's replica of a partition.
type Partition struct {
	Topic    *metadata.Topic
	Index    int32
	Assigned bool // this node must have a replica
	Leader   bool // this node is the leader; otherwise its replica must resign
	// New means that the partition was created since the previous image, at the metadata offset
	// CreatedFrom or later. Added means that it is older and was assigned to this node since then.
	// In the first image after startup, New is false, and Added means that it was assigned at any time after its
	// creation.
	New, Added  bool
	CreatedFrom int64
}

// describe compares a partition with its version in the previous image, which is nil at startup.
func describe(node messages.NodeID, t *metadata.Topic, index int32, previous *metadata.Image) Partition {
	now := t.Partitions[index]
	p := Partition{Topic: t, Index: index, Leader: now.Leader == node}
	p.Assigned = p.Leader || slices.Contains(now.Holders(), node)
	if previous == nil {
		// A snapshot of an earlier build has only Adding.
		p.Added = p.Assigned && (slices.Contains(now.Joined, node) || slices.Contains(now.Adding, node))
		return p
	}
	if old := previous.Topic(t.Name); old != nil && old.Key(0) == t.Key(0) && int(index) < len(old.Partitions) {
		p.Added = p.Assigned && !slices.Contains(old.Partitions[index].Holders(), node)
	} else {
		// A partition that was added to a topic is newer than its key says.
		p.New = true
		p.CreatedFrom = max(t.CreatedAt, previous.Offset()+1)
	}
	return p
}

// imageQueue holds the work of openLoop.
type imageQueue struct {
	wake chan struct{}

	mu      sync.Mutex
	newest  *metadata.Image
	pending bool                          // openLoop has yet to process newest
	topics  map[string]struct{}           // topics that have changed since openLoop last took an image
	all     bool                          // broker configs have changed, so every topic must be reconfigured
	wanted  map[messages.TopicID]struct{} // topics that a journal shard is waiting for; they are opened first
}

// add queues the given topics of img, or of the newest image if img is nil.
func (q *imageQueue) add(img *metadata.Image, topics map[string]struct{}, all bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	maps.Copy(q.topics, topics)
	q.newest = cmp.Or(img, q.newest)
	q.pending = true
	q.all = q.all || all
	wakeup.Send(q.wake)
}

// take empties the queue. img is nil if it was empty.
func (q *imageQueue) take() (img *metadata.Image, topics map[string]struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.pending {
		return nil, nil
	}
	if q.all {
		for _, t := range q.newest.Topics() {
			q.topics[t.Name] = struct{}{}
		}
	}
	topics = q.topics
	q.topics = make(map[string]struct{})
	q.pending = false
	q.all = false
	return q.newest, topics
}

func (q *imageQueue) peek() *metadata.Image {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.newest
}

func (q *imageQueue) want(id messages.TopicID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wanted[id] = struct{}{}
}

// nextTopics picks the next group of topics to reconcile and removes them from the pending map. It
// first takes the topics that a journal shard is waiting for in order to deliver an operation. It
// then fills the group from the head of queue, and returns the remainder of queue as rest.
func (q *imageQueue) nextTopics(
	pending map[messages.TopicID]*metadata.Topic, queue []*metadata.Topic,
) (out, rest []*metadata.Topic) {
	partitions := 0
	take := func(t *metadata.Topic) {
		out = append(out, t)
		partitions = partitions + len(t.Partitions)
		delete(pending, t.ID)
	}
	q.mu.Lock()
	for id := range q.wanted {
		if t := pending[id]; t != nil {
			take(t)
		}
	}
	clear(q.wanted)
	q.mu.Unlock()
	for len(queue) > 0 && partitions < partitionsPerGroup {
		if t := queue[0]; pending[t.ID] == t {
			take(t)
		}
		queue = queue[1:]
	}
	return out, queue
}

// Reopen repeats the Update of the named topics, because some of their partitions failed to open. It
// does not block.
func (r *Reconciler) Reopen(topics map[string]struct{}) { r.images.add(nil, topics, false) }

// openLoop opens and deletes replicas as each new metadata image requires, and passes the image on to
// claimLoop.
func (r *Reconciler) openLoop(ctx context.Context) {
	var previous *metadata.Image
	for wakeup.Receive(ctx, r.images.wake) {
		img, topics := r.images.take()
		if img == nil {
			r.claims.add(nil, nil) // for a new subscriber
			continue
		}
		began := r.opts.Clock.Now()
		created := r.open(ctx, img, previous, topics)
		if ctx.Err() != nil {
			return
		}
		r.progress.advance(func(at *offsets) { at.opened = img.Offset() })
		if created >= largeCreation && r.opts.PeersOpened != nil {
			r.awaitPeers(ctx, previous, img.Offset(), r.opts.Clock.Now().Sub(began))
		}
		r.claims.add(img, topics)
		if previous == nil {
			r.replicas.Start(ctx)
		}
		previous = img
	}
}

// awaitPeers waits for at most patience until the other nodes have opened the replicas of an image. Claims would
// otherwise block a slower node's journal until it has created the remaining logs, and it would be fenced as sick.
// A new leader of an older partition ends the wait, because that partition can be neither used nor stopped meanwhile.
func (r *Reconciler) awaitPeers(ctx context.Context, previous *metadata.Image, offset int64, patience time.Duration) {
	for until := r.opts.Clock.Now().Add(patience); r.opts.Clock.Now().Before(until); {
		isOver := r.opts.PeersOpened(offset) || hasNewLeader(previous, r.images.peek())
		if isOver || r.opts.Clock.Sleep(ctx, peersPoll) != nil {
			return
		}
	}
}

// hasNewLeader reports whether a partition that both images have has changed its leader.
func hasNewLeader(before, now *metadata.Image) bool {
	for _, old := range before.Topics() {
		t := now.Topic(old.Name)
		if t == nil || t == old || t.Key(0) != old.Key(0) {
			continue
		}
		for i := range min(len(old.Partitions), len(t.Partitions)) {
			if t.Partitions[i].Leader != old.Partitions[i].Leader {
				return true
			}
		}
	}
	return false
}

// open updates the replicas of the topics, and returns the number of their new partitions.
func (r *Reconciler) open(
	ctx context.Context, img, previous *metadata.Image, topics map[string]struct{},
) (created int) {
	began := r.opts.Clock.Now()
	r.replicas.Prune(ctx, img, topics)
	left := make(map[messages.TopicID]*metadata.Topic, len(topics))
	for name := range topics {
		if t := img.Topic(name); t != nil {
			left[t.ID] = t
		}
	}
	// All nodes open topics in creation order. A follower has then usually opened a topic by the
	// time the leader's first journal operation for it arrives.
	order := slices.SortedFunc(maps.Values(left), func(a, b *metadata.Topic) int {
		return cmp.Compare(a.CreatedAt, b.CreatedAt)
	})
	partitions := 0
	for len(left) > 0 {
		g := Group{Image: img}
		g.Topics, order = r.images.nextTopics(left, order)
		for _, t := range g.Topics {
			for i := range t.Partitions {
				p := describe(r.opts.Node, t, int32(i), previous)
				g.Partitions = append(g.Partitions, p)
				if p.New {
					created++
				}
			}
		}
		r.replicas.Update(ctx, g)
		if ctx.Err() != nil {
			return created
		}
		r.progress.advance(func(*offsets) {}) // for callers of Expedite
		partitions += len(g.Partitions)
	}
	if partitions > 1000 {
		r.opts.Logger.Info("reconciled replicas with the metadata image", zap.Int("partitions", partitions),
			zap.Int64(messages.FieldOffset, img.Offset()), zap.Duration("took", r.opts.Clock.Now().Sub(began)))
	}
	return created
}
