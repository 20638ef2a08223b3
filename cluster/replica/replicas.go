package replica

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/disk"
	"kagami/cluster/reconcile"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// ReplicasOptions configures Replicas. Node, Logs, Checkpoints and Logger are required.
type ReplicasOptions struct {
	Node        messages.NodeID
	Logs        LogStore
	Checkpoints *checkpoint.Store
	// Replicator is nil in a single-node cluster.
	Replicator *Replicator
	// PeersOpened is optional; see [reconcile.Options].
	PeersOpened func(offset int64) bool
	// Metadata is the optional replica of the metadata log. On a single node, Replicas makes it
	// writable again after a disk failure, along with the other logs.
	Metadata *Replica
	// Quarantine keeps the records that mirroring removes. If nil, they are not kept.
	Quarantine *quarantine.Store
	// Recopied, if set, reports whether this node leads a mirror partition that needs no records from the quarantine.
	Recopied func(messages.TopicPartition) bool
	// Disks keeps records out of the disks' reserves. If nil, they may fill the disks.
	Disks *disk.Guard
	// RetainFrom, if set, returns the offset from which records must be kept, whatever their retention. It must not
	// block.
	RetainFrom func(messages.TopicPartition) int64
	// WindowFrom is the same for the records that the rewind window needs. It does not apply to a writable log.
	WindowFrom func(messages.TopicPartition) int64
	// Static is the node's static broker configuration, by Kafka config name.
	Static map[string]string
	// RetentionInterval is log.retention.check.interval.ms. Default 5 minutes.
	RetentionInterval time.Duration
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
	o.ClaimTimeout = cmp.Or(o.ClaimTimeout, 10*time.Second)
	o.ClaimRetry = cmp.Or(o.ClaimRetry, time.Second)
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	return o
}

// partitionsParallel is the number of partitions that are opened or closed concurrently.
const partitionsParallel = 32

// claimsMax limits the concurrent leadership claims. It is high because they share one journal message or, on a
// single node, one sync of the checkpoint file.
const claimsMax = 1024

// Replicas owns the topic replicas on this node, much like Kafka's ReplicaManager. Its Reconciler
// has them opened, configured, led and deleted as the metadata image dictates. Replicas also blocks
// client writes to mirror topics and runs retention. It does not own the metadata log's replica.
type Replicas struct {
	*reconcile.Reconciler
	topicTable

	opts       ReplicasOptions
	log        *zap.Logger
	quarantine *nodeQuarantine // nil without opts.Quarantine
	stop       context.CancelCauseFunc
	running    sync.WaitGroup
}

// AppliedImage is the argument of the callbacks that are passed to Replicas.Subscribe.
type AppliedImage = reconcile.AppliedImage

// NewReplicas returns an empty Replicas. The caller must subscribe its Apply method to the metadata
// store. The background work runs until Close, even if ctx is cancelled.
func NewReplicas(ctx context.Context, o ReplicasOptions) *Replicas {
	o = o.withDefaults()
	o.Logger = o.Logger.Named("replicas")
	ctx, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	rs := &Replicas{opts: o, log: o.Logger, stop: stop}
	rs.byName = make(map[string]*topicReplicas)
	rs.byID = make(map[messages.TopicID]*topicReplicas)
	if o.Quarantine != nil {
		rs.quarantine = &nodeQuarantine{Store: o.Quarantine, clock: o.Clock, log: rs.log}
		rs.running.Go(func() { rs.sweepQuarantine(ctx) })
	}
	open := &opener{opts: o, log: rs.log, topics: &rs.topicTable, quarantine: rs.quarantine, logs: &logDirectory{
		LogStore: o.Logs, checkpoints: o.Checkpoints, replicated: o.Replicator != nil, log: rs.log,
		quarantine: rs.quarantine,
		found:      map[messages.TopicPartition]persistence.Info{},
	}}
	if o.Replicator != nil {
		open.startShards = func(ctx context.Context) { o.Replicator.startDataShards(ctx, rs) }
	}
	rs.Reconciler = reconcile.New(ctx, open, reconcile.Options{
		Node: o.Node, ClaimsMax: claimsMax, ClaimTimeout: o.ClaimTimeout, ClaimRetry: o.ClaimRetry,
		Clock: o.Clock, Logger: rs.log, PeersOpened: o.PeersOpened,
	})
	rs.running.Go(func() { rs.retentionLoop(ctx) })
	rs.running.Go(func() { rs.recoveryLoop(ctx) })
	return rs
}

// awaitPartition waits until this node has processed the metadata that created a partition, which may
// have been deleted since. If it has to wait, the topic is opened next.
func (rs *Replicas) awaitPartition(ctx context.Context, key messages.PartitionKey) error {
	if _, _, ok := rs.lookup(key); ok {
		return nil
	}
	return rs.Expedite(ctx, key, func(opened int64) bool {
		_, t, ok := rs.lookup(key)
		if ok {
			return true
		}
		return opened >= key.CreatedAt && (t == nil || t.topic.CreatedAt > key.CreatedAt)
	})
}

// Apply queues a metadata change without blocking. Topics that are now mirroring or paused reject
// client writes as soon as it returns.
func (rs *Replicas) Apply(d metadata.Delta) {
	rs.setLatest(d.New, d.Topics)
	for name := range d.Topics {
		old := d.Old.Topic(name)
		t := d.New.Topic(name)
		desiredChanged := old != nil && t != nil && old.Desired != t.Desired
		if rs.opts.Replicator != nil && desiredChanged {
			rs.opts.Replicator.noteRoleChange()
		}
	}
	rs.Reconciler.Apply(d)
}

// Close stops the background work, closes all logs and durably writes their checkpoints. It is
// idempotent.
func (rs *Replicas) Close() error {
	rs.stop(cluster.ErrClosed)
	rs.Reconciler.Close()
	rs.running.Wait()
	return closeReplicas(rs.opts.Checkpoints, true, slices.Collect(rs.Range)...)
}
