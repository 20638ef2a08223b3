package reconcile

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/internal/clock"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Replicas is the set of replicas on this node. Only Replica is called concurrently. The other
// methods must not wait for the journal, because journal shards wait for replicas to be opened.
type Replicas interface {
	// Prune deletes the replicas of those among the named topics that img has deleted or recreated.
	// It is the first call for each image.
	Prune(ctx context.Context, img *metadata.Image, topics map[string]struct{})
	// Update opens, reconfigures or deletes the replicas of a group of topics. A partition that fails
	// to open must not affect the others.
	Update(ctx context.Context, g Group)
	// Start is called once, when the replicas of the first image have been opened.
	Start(ctx context.Context)
	// Replica returns the open replica of a partition, or nil.
	Replica(key messages.PartitionKey) Replica
}

// Options configures a Reconciler. All fields except PeersOpened are required.
type Options struct {
	Node         messages.NodeID
	ClaimsMax    int           // number of leadership claims that may be in flight
	ClaimTimeout time.Duration // limit for one claim
	ClaimRetry   time.Duration // longest wait before a failed claim is repeated
	Clock        clock.Clock
	Logger       *zap.Logger
	// PeersOpened reports whether the other live nodes have opened their replicas up to a metadata offset. It must not
	// block.
	PeersOpened func(offset int64) bool
}

// Reconciler applies metadata images to Replicas, in order. It skips an image that is replaced while
// it waits. It is safe for concurrent use.
type Reconciler struct {
	opts     Options
	replicas Replicas

	images    imageQueue
	claims    claimQueue
	announced announcements
	progress  progress
	stopsWake chan struct{}

	stop    context.CancelCauseFunc
	running sync.WaitGroup
}

// New returns a Reconciler that does nothing until Apply is called. Its goroutines run until Close,
// even if ctx is cancelled.
func New(ctx context.Context, replicas Replicas, o Options) *Reconciler {
	r := &Reconciler{
		opts: o, replicas: replicas, stopsWake: make(chan struct{}, 1),
		images: imageQueue{
			topics: make(map[string]struct{}),
			wanted: make(map[messages.TopicID]struct{}),
			wake:   make(chan struct{}, 1),
		},
		claims: claimQueue{
			topics: make(map[string]struct{}),
			failed: make(map[string]struct{}),
			wake:   make(chan struct{}, 1),
		},
		announced: announcements{ahead: make(map[string]topicVersion)},
		progress: progress{
			at:    offsets{messages.NoOffset, messages.NoOffset, messages.NoOffset},
			moved: make(chan struct{}),
		},
	}
	ctx, r.stop = context.WithCancelCause(context.WithoutCancel(ctx))
	r.progress.closed = ctx.Done()
	r.running.Go(func() { r.openLoop(ctx) })
	r.running.Go(func() { r.claimLoop(ctx) })
	r.running.Go(func() { r.stopLoop(ctx) })
	return r
}

// Apply queues a metadata change without blocking.
func (r *Reconciler) Apply(d metadata.Delta) {
	r.images.add(d.New, d.Topics, d.Brokers)
	wakeup.Send(r.stopsWake)
}

// Close fails all waits and returns once the goroutines have stopped. It is idempotent.
func (r *Reconciler) Close() {
	r.stop(cluster.ErrClosed)
	r.running.Wait()
}

// Opened returns the offset of the last metadata image whose local replicas have been opened.
func (r *Reconciler) Opened() int64 {
	at, _ := r.progress.read()
	return at.opened
}

// WaitOpened waits until this node has opened or deleted its replicas for the metadata log up to
// the given offset. It fails with the cause of ctx or cluster.ErrClosed.
func (r *Reconciler) WaitOpened(ctx context.Context, offset int64) error {
	return r.progress.wait(ctx, offset, func(at offsets) bool { return at.opened >= offset })
}

// WaitApplied is like WaitOpened, but also waits until this node has tried to take over its
// leaderships.
func (r *Reconciler) WaitApplied(ctx context.Context, offset int64) error {
	return r.progress.wait(ctx, offset, func(at offsets) bool { return at.applied >= offset })
}

// WaitStopsApplied is like WaitApplied, but waits only for the stops of mirror topics up to the given
// offset. The logs of other topics may still be being created or deleted.
func (r *Reconciler) WaitStopsApplied(ctx context.Context, offset int64) error {
	return r.progress.wait(ctx, offset, func(at offsets) bool { return max(at.applied, at.stops) >= offset })
}

// Expedite has the partition's topic opened before others, and waits until done returns true. done
// is called with the value of Opened, at once and after every Update. The errors are those of WaitOpened.
func (r *Reconciler) Expedite(ctx context.Context, key messages.PartitionKey, done func(opened int64) bool) error {
	return r.progress.wait(ctx, key.CreatedAt, func(at offsets) bool {
		r.images.want(key.TopicID)
		return done(at.opened)
	})
}

// offsets says up to which metadata offset each goroutine has done its work.
type offsets struct{ opened, applied, stops int64 }

// progress lets callers wait for offsets.
type progress struct {
	closed <-chan struct{}

	mu    sync.Mutex
	at    offsets
	moved chan struct{} // closed and replaced by advance
}

// advance lets f change the offsets, and makes all waiters check their conditions.
func (p *progress) advance(f func(*offsets)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.at)
	close(p.moved)
	p.moved = make(chan struct{})
}

func (p *progress) read() (at offsets, moved <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.at, p.moved
}

// wait waits until done returns true. offset appears only in the error.
func (p *progress) wait(ctx context.Context, offset int64, done func(offsets) bool) error {
	var err error
	for err == nil {
		at, moved := p.read()
		if done(at) {
			return nil
		}
		select {
		case <-moved:
		case <-p.closed:
			err = cluster.ErrClosed
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	return fmt.Errorf("wait for replicas at metadata offset %d: %w", offset, err)
}
