package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/disk"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// LogStore manages the logs in a data directory. *persistence.Manager implements it. Calls for
// different partitions may be concurrent.
type LogStore interface {
	// Infos lists the logs on disk.
	Infos() []persistence.Info
	// Open opens an existing log. The error wraps persistence.ErrNotFound if the log does not
	// exist.
	Open(ctx context.Context, tp messages.TopicPartition, cfg persistence.Config) (persistence.Log, error)
	// Create creates an empty log. The error wraps persistence.ErrExists if the log already exists.
	Create(ctx context.Context, info persistence.Info, cfg persistence.Config) (persistence.Log, error)
	// Delete closes a log if it is open and removes it.
	Delete(ctx context.Context, tp messages.TopicPartition) error
}

// ReplicasOptions configures Replicas. Node, Logs, Checkpoints and Logger are required.
type ReplicasOptions struct {
	Node        messages.NodeID
	Logs        LogStore
	Checkpoints *checkpoint.Store
	// Replicator is nil in a single-node cluster.
	Replicator *Replicator
	// Metadata is the optional replica of the metadata log. On a single node, Replicas makes it
	// writable again after a disk failure, along with the other logs.
	Metadata *Replica
	// Quarantine keeps the records that mirroring removes. If nil, they are not kept.
	Quarantine *quarantine.Store
	// Disks keeps records out of the disks' reserves. If nil, they may fill the disks.
	Disks *disk.Guard
	// Static is the node's static broker configuration, by Kafka config name.
	Static map[string]string
	// FlushAlways fsyncs every append to any topic. By default only appends to internal topics are
	// fsynced. It has no effect with a Replicator, because the journal provides durability.
	FlushAlways bool
	// RetentionInterval is log.retention.check.interval.ms. Default 5 minutes.
	RetentionInterval time.Duration
	// Parallel is the number of partitions that are opened, closed or taken over as leader
	// concurrently. Default 32. A multi-node cluster takes over up to claimsMax concurrently.
	Parallel int
	// ClaimTimeout bounds one attempt to take over a partition's leadership. Default 10 s.
	ClaimTimeout time.Duration
	// ClaimRetry is the longest wait before a failed attempt to take over leadership is repeated.
	// Default 1 s.
	ClaimRetry time.Duration
	Clock      clock.Clock // default clock.Wall
	Logger     *zap.Logger
}

func (o ReplicasOptions) withDefaults() ReplicasOptions {
	o.RetentionInterval = cmp.Or(o.RetentionInterval, 5*time.Minute)
	o.Parallel = cmp.Or(o.Parallel, 32)
	o.ClaimTimeout = cmp.Or(o.ClaimTimeout, 10*time.Second)
	o.ClaimRetry = cmp.Or(o.ClaimRetry, time.Second)
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	return o
}

// Replicas owns the topic replicas on this node, much like Kafka's ReplicaManager. Following the
// metadata image, it opens, creates, configures and deletes logs, claims leadership, blocks client
// writes to mirror topics and runs retention. It does not own the metadata log's replica.
//
// Apply only queues a metadata image. reconcileLoop opens and deletes logs and never waits for the
// journal. claimLoop then claims leadership, which requires a round trip through the journal. A
// partition that fails to open is retried and does not affect the others. stopLoop lets a failover
// overtake both loops.
type Replicas struct {
	opts ReplicasOptions
	log  *zap.Logger

	quarantine *nodeQuarantine // nil without opts.Quarantine

	mu     sync.RWMutex
	byName map[string]*topicReplicas
	byID   map[messages.TopicID]*topicReplicas
	// latest is the newest metadata image received. It determines which topics reject client
	// writes, even before replicas have been opened or deleted to match it.
	latest *metadata.Image

	work          sync.Mutex // guards the fields below
	todo          map[string]struct{}
	target        *metadata.Image // metadata that reconcileLoop has yet to process, or nil
	newest        *metadata.Image // last metadata queued for reconcileLoop; queued again to retry failed opens
	brokerChanged bool            // broker configs changed, so every topic must be reconfigured
	wake          chan struct{}
	wanted        map[messages.TopicID]struct{} // topics that a journal shard is waiting for; they are opened first
	opened        int64                         // metadata offset up to which replicas have been opened
	// done is the metadata offset up to which replicas have been opened and this node has tried to
	// take over the leaderships assigned to it.
	done       int64
	stopsDone  int64         // metadata offset up to which stopLoop has applied all stops
	progressed chan struct{} // closed and replaced whenever reconciliation makes progress
	claims     claimWork     // leadership changes that reconcileLoop has queued for claimLoop
	subs       []*subscriber
	closed     bool

	announced announcements
	stopsWake chan struct{}

	stop          context.CancelCauseFunc
	running       sync.WaitGroup
	shardsStarted bool            // set once journal delivery to topic replicas has begun; used only by reconcileLoop
	previous      *metadata.Image // last reconciled image; used only by reconcileLoop
	// straysChecked is set once the startup check for logs that are not in the metadata has run.
	// Only reconcileLoop uses it.
	straysChecked bool

	diskMu sync.Mutex
	disk   map[messages.TopicPartition]persistence.Info // logs found at startup that are not yet opened or deleted
}

// topicReplicas holds the local replicas of one topic. It is immutable once it is stored in
// Replicas.byName.
type topicReplicas struct {
	topic    *metadata.Topic
	settings topicSettings
	replicas []*Replica // indexed by partition; nil if not assigned to this node or not open
	failed   []error    // why each partition failed to open; nil if none failed
}

type subscriber struct {
	f           func(AppliedImage)
	initialized bool
}

// AppliedImage is a metadata image for which this node has opened or deleted its replicas and tried
// to take over its leaderships.
type AppliedImage struct {
	// Image may have a stopped mirror topic in a version that is newer than the image's offset.
	Image *metadata.Image
	// Topics names the topics created, changed or deleted since the last notification. It is nil in
	// the first notification, which applies to all topics.
	Topics map[string]struct{}
}

// NewReplicas returns an empty Replicas. The caller must subscribe its Apply method to the metadata
// store. The background work runs until Close, even if ctx is cancelled.
func NewReplicas(ctx context.Context, o ReplicasOptions) *Replicas {
	o = o.withDefaults()
	ctx, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	rs := &Replicas{
		opts: o, log: o.Logger.Named("replicas"), stop: stop,
		byName: make(map[string]*topicReplicas), byID: make(map[messages.TopicID]*topicReplicas),
		todo: make(map[string]struct{}), wake: make(chan struct{}, 1), wanted: make(map[messages.TopicID]struct{}),
		opened: messages.NoOffset, done: messages.NoOffset, progressed: make(chan struct{}),
		stopsDone: messages.NoOffset, stopsWake: make(chan struct{}, 1), announced: announcements{ahead: make(map[string]topicVersion)},
		claims: claimWork{topics: make(map[string]struct{}), retry: make(map[string]struct{}), wake: make(chan struct{}, 1)},
	}
	if o.Quarantine != nil {
		rs.quarantine = &nodeQuarantine{Store: o.Quarantine, clock: o.Clock, log: rs.log}
		rs.running.Go(func() { rs.sweepQuarantine(ctx) })
	}
	rs.running.Go(func() { rs.reconcileLoop(ctx) })
	rs.running.Go(func() { rs.claimLoop(ctx) })
	rs.running.Go(func() { rs.stopLoop(ctx) })
	rs.running.Go(func() { rs.retentionLoop(ctx) })
	rs.running.Go(func() { rs.recoveryLoop(ctx) })
	return rs
}

// Get returns a local replica. It fails with messages.ErrUnknownTopicOrPartition, with
// messages.ErrNotLeader if the partition is not on this node, or with messages.ErrStorage if its
// log failed to open.
func (rs *Replicas) Get(tp messages.TopicPartition) (*Replica, error) {
	rs.mu.RLock()
	t := rs.byName[tp.Topic]
	rs.mu.RUnlock()
	return t.get(tp.Topic, tp.Partition)
}

// ByID is like Get but takes a topic ID. An unknown ID returns messages.ErrUnknownTopicID.
func (rs *Replicas) ByID(id messages.TopicID, partition int32) (*Replica, error) {
	rs.mu.RLock()
	t := rs.byID[id]
	rs.mu.RUnlock()
	if t == nil {
		return nil, fmt.Errorf("topic %s: %w", id, messages.ErrUnknownTopicID)
	}
	return t.get(t.topic.Name, partition)
}

// awaitReplica returns the local replica of a partition, or nil if this node has none. If the topic
// is not open yet, awaitReplica asks reconcileLoop to open it next and waits.
func (rs *Replicas) awaitReplica(ctx context.Context, key messages.PartitionKey) (*Replica, error) {
	if r, _, ok := rs.lookup(key); ok {
		return r, nil
	}
	for {
		rs.work.Lock()
		opened, moved, closed := rs.opened, rs.progressed, rs.closed
		rs.wanted[key.TopicID] = struct{}{}
		rs.work.Unlock()
		r, t, ok := rs.lookup(key)
		switch {
		case closed:
			return nil, cluster.ErrClosed
		case ok:
			return r, nil
		case opened >= key.CreatedAt && (t == nil || t.topic.CreatedAt > key.CreatedAt):
			return nil, nil // the topic has been deleted
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// lookup returns the local replica of a partition, or nil, without waiting. ok is false if the
// metadata processed so far does not include the partition. t is the topic that currently has the
// key's topic ID, which may be a recreated one.
func (rs *Replicas) lookup(key messages.PartitionKey) (r *Replica, t *topicReplicas, ok bool) {
	rs.mu.RLock()
	defer rs.mu.RUnlock()
	t = rs.byID[key.TopicID]
	if t != nil && t.topic.CreatedAt == key.CreatedAt && int(key.Partition) < len(t.replicas) {
		return t.replicas[key.Partition], t, true
	}
	return nil, t, false
}

// Leading returns a local replica like Get, but fails with messages.ErrNotLeader unless this node
// is the leader. If id is not zero and differs from the topic's ID, it returns
// messages.ErrUnknownTopicID.
func (rs *Replicas) Leading(tp messages.TopicPartition, id messages.TopicID) (*Replica, error) {
	r, err := rs.Get(tp)
	switch {
	case err != nil:
		return nil, err
	case !id.IsZero() && id != r.key.TopicID:
		return nil, fmt.Errorf("%s has topic id %s, not %s: %w", tp, r.key.TopicID, id, messages.ErrUnknownTopicID)
	case !r.Leads():
		return nil, fmt.Errorf("%s: %w", tp, messages.ErrNotLeader)
	default:
		return r, nil
	}
}

func (t *topicReplicas) get(topic string, partition int32) (*Replica, error) {
	if t == nil || partition < 0 || int(partition) >= len(t.replicas) {
		return nil, fmt.Errorf("%s-%d: %w", topic, partition, messages.ErrUnknownTopicOrPartition)
	}
	if r := t.replicas[partition]; r != nil {
		return r, nil
	}
	if t.failed != nil && t.failed[partition] != nil {
		return nil, fmt.Errorf("%s-%d: %w: %w", topic, partition, messages.ErrStorage, t.failed[partition])
	}
	return nil, fmt.Errorf("%s-%d is not on this node: %w", topic, partition, messages.ErrNotLeader)
}

// Range calls f for every replica, in no particular order, until f returns false.
func (rs *Replicas) Range(f func(*Replica) bool) {
	for _, t := range rs.allTopics() {
		for _, r := range t.replicas {
			if r != nil && !f(r) {
				return
			}
		}
	}
}

func (rs *Replicas) allTopics() []*topicReplicas {
	rs.mu.RLock()
	defer rs.mu.RUnlock()
	out := make([]*topicReplicas, 0, len(rs.byName))
	for _, t := range rs.byName {
		out = append(out, t)
	}
	return out
}

// Apply queues a metadata change without blocking. Topics that are now mirroring or paused reject
// client writes as soon as it returns.
func (rs *Replicas) Apply(d metadata.Delta) {
	for _, g := range rs.gateChanges(d.New, d.Topics) {
		g.apply()
	}
	rs.work.Lock()
	defer rs.work.Unlock()
	if rs.closed {
		return
	}
	for name := range d.Topics {
		rs.todo[name] = struct{}{}
	}
	rs.target, rs.newest = d.New, d.New
	rs.brokerChanged = rs.brokerChanged || d.Brokers
	rs.wakeLocked()
	rs.wakeStopLoop()
}

func (rs *Replicas) wakeLocked() {
	select {
	case rs.wake <- struct{}{}:
	default:
	}
}

// gateChange says whether the metadata blocks (close) or allows (admit) client writes to a replica.
// If neither is set, the mirror topic is stopped, and the partition's mirror state decides.
type gateChange struct {
	r            *Replica
	close, admit bool
	fence        bool // see Replica.fenced
}

func (g gateChange) apply() {
	g.r.forceGate(g.close)
	g.r.fenced.Store(g.fence)
	if g.admit {
		g.r.SetAdmit(true)
	}
}

func (rs *Replicas) gateChanges(img *metadata.Image, topics map[string]struct{}) []gateChange {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.latest = img
	var out []gateChange
	for name := range topics {
		now, have := img.Topic(name), rs.byName[name]
		if have == nil {
			continue
		}
		for _, r := range have.replicas {
			if r != nil {
				out = append(out, gateFor(r, now))
			}
		}
	}
	return out
}

// gateFor decides from a topic's metadata whether r accepts client writes. Writes are blocked if
// the topic is mirroring or paused, or was deleted or recreated.
func gateFor(r *Replica, t *metadata.Topic) gateChange {
	if t == nil || t.ID != r.key.TopicID || t.CreatedAt != r.key.CreatedAt {
		return gateChange{r: r, close: true}
	}
	return gateChange{
		r:     r,
		close: t.Desired == messages.DesiredActive || t.Desired == messages.DesiredPaused,
		admit: t.Desired == messages.DesiredNone,
		fence: t.Configs[config.MirrorWriteFence] != "",
	}
}

// WaitApplied waits until this node has acted on the metadata log up to the given offset: it has
// opened or deleted its replicas and tried to take over its leaderships. WaitApplied fails with the
// cause of ctx or cluster.ErrClosed.
func (rs *Replicas) WaitApplied(ctx context.Context, offset int64) error {
	return rs.waitFor(ctx, offset, func() int64 { return rs.done })
}

// WaitOpened waits until this node has opened or deleted its replicas for the metadata log up to
// the given offset. Unlike WaitApplied, it does not wait for the node to take over leaderships.
func (rs *Replicas) WaitOpened(ctx context.Context, offset int64) error {
	return rs.waitFor(ctx, offset, func() int64 { return rs.opened })
}

// waitFor waits until the progress function returns at least the given metadata offset. The
// function is called with rs.work held.
func (rs *Replicas) waitFor(ctx context.Context, offset int64, progress func() int64) error {
	for {
		rs.work.Lock()
		at, moved, closed := progress(), rs.progressed, rs.closed
		rs.work.Unlock()
		switch {
		case at >= offset:
			return nil
		case closed:
			return fmt.Errorf("wait for replicas at metadata offset %d: %w", offset, cluster.ErrClosed)
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("wait for replicas at metadata offset %d: %w", offset, context.Cause(ctx))
		}
	}
}

// Subscribe calls f after each metadata image has been applied, in order, starting with the current
// one. By then the image's replicas are open, and this node has tried to take over the leaderships
// assigned to it. f must not block or call WaitApplied or Close. A call of f may still be running
// when cancel returns.
func (rs *Replicas) Subscribe(f func(AppliedImage)) (cancel func()) {
	s := &subscriber{f: f}
	rs.work.Lock()
	defer rs.work.Unlock()
	rs.subs = append(rs.subs, s)
	rs.wakeLocked()
	return func() {
		rs.work.Lock()
		defer rs.work.Unlock()
		for i, o := range rs.subs {
			if o == s {
				rs.subs = append(rs.subs[:i:i], rs.subs[i+1:]...)
				return
			}
		}
	}
}

// Close stops the background work, closes all logs and durably writes their checkpoints. It is
// idempotent.
func (rs *Replicas) Close() error {
	rs.work.Lock()
	if rs.closed {
		rs.work.Unlock()
		return nil
	}
	rs.closed = true
	close(rs.progressed)
	rs.progressed = make(chan struct{})
	rs.work.Unlock()
	rs.stop(cluster.ErrClosed)
	rs.running.Wait()
	var replicas []*Replica
	rs.Range(func(r *Replica) bool { replicas = append(replicas, r); return true })
	cps := make([]*checkpoint.Record, len(replicas))
	errs := make([]error, len(replicas))
	rs.parallel(len(replicas), func(i int) {
		cp, dirty, err := replicas[i].closeLog()
		if dirty {
			cps[i] = &cp
		}
		errs[i] = err
	})
	var dirty []checkpoint.Record
	for _, cp := range cps {
		if cp != nil {
			dirty = append(dirty, *cp)
		}
	}
	err := errors.Join(errs...)
	if len(dirty) > 0 {
		if put := rs.opts.Checkpoints.Put(true, dirty...); put != nil {
			if rs.opts.Replicator != nil {
				rs.opts.Replicator.unclean.Store(true)
			}
			err = errors.Join(err, put)
		}
	}
	return err
}

func (rs *Replicas) parallel(n int, f func(i int)) { inParallel(rs.opts.Parallel, n, f) }

// inParallel calls f(0) to f(n-1) with limited concurrency and waits for them.
func inParallel(goroutines, n int, f func(i int)) {
	if n == 1 {
		f(0)
		return
	}
	next := make(chan int)
	var workers sync.WaitGroup
	for range min(n, goroutines) {
		workers.Go(func() {
			for i := range next {
				f(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	workers.Wait()
}

// latestOffset returns the offset of the newest metadata image received.
func (rs *Replicas) latestOffset() int64 {
	rs.mu.RLock()
	defer rs.mu.RUnlock()
	if rs.latest == nil {
		return messages.NoOffset
	}
	return rs.latest.Offset()
}
