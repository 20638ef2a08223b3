package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/internal/clock"
	"kagami/messages"
)

// ReplicatorOptions configures a Replicator. Checkpoints, Copier and Stager are required.
type ReplicatorOptions struct {
	shard.Options
	Checkpoints *checkpoint.Store
	// Copier fetches from other nodes the records that a replica has missed.
	Copier copier
	// Stager sends the batches of large appends directly to followers, which is called staging.
	Stager stager
	// StageBytesMax is the size of the largest append that is sent directly to followers. Default
	// 20 MiB.
	StageBytesMax int
	// NoSync makes a replica acknowledge directly sent (staged) batches without an fsync.
	NoSync bool
	// CheckpointInterval is how often changed replicas are flushed and checkpointed. Default 5 s.
	CheckpointInterval time.Duration
	// RepairRetry is the initial backoff after a failed repair. It doubles up to 5 s. Default 500 ms.
	RepairRetry time.Duration

	copyBytes     int // approximate size of one copied chunk; tests lower it
	stageBytesMin int // size from which an append is sent directly to followers; tests lower it
}

// repairWorkers is the number of replicas that are repaired concurrently.
const repairWorkers = 4

// Replicator connects the replicas of a node in a multi-node cluster to the journal's shards.
// It applies delivered operations, writes checkpoints and repairs replicas that have fallen
// behind. It is safe for concurrent use.
type Replicator struct {
	*shard.Set
	*routing
	opts        ReplicatorOptions
	log         *zap.Logger
	clock       clock.Clock
	checkpoints *checkpoint.Store
	stop        context.CancelCauseFunc
	running     sync.WaitGroup
	throttle    copyThrottle

	stagedBytes, fallbackBytes atomic.Int64
	roleChangedAt              atomic.Int64 // when a partition last changed its mode or leader, in Unix nanoseconds
	heldBack                   atomic.Bool  // a replica has kept the last checkpoint from storing a position

	// yielding is the set of partitions whose local log is damaged. This node should give up their
	// leadership so that it can repair them.
	yielding sync.Map
	// stalled is set for a data shard whose delivery has stopped at a split that this node cannot apply.
	stalled [journal.ShardsMax]atomic.Bool

	mu         sync.Mutex
	meta       *Replica
	data       *Replicas
	closed     bool
	repairs    map[*replicatedOrderer]*repairJob
	repairable []*repairJob // jobs whose backoff has elapsed, oldest first
	repairWake chan struct{}
}

// NewReplicator opens the journal shards. The metadata shard starts to deliver operations when
// StartMetadata is called. The data shards start once Replicas has opened the replicas of its first
// metadata image. ctx limits only this call.
func NewReplicator(ctx context.Context, o ReplicatorOptions) (*Replicator, error) {
	o.Options = o.WithDefaults()
	o.CheckpointInterval = cmp.Or(o.CheckpointInterval, 5*time.Second)
	o.RepairRetry = cmp.Or(o.RepairRetry, 500*time.Millisecond)
	o.copyBytes = cmp.Or(o.copyBytes, copyBytesMax)
	o.stageBytesMin = cmp.Or(o.stageBytesMin, stageBytesMin)
	o.StageBytesMax = cmp.Or(o.StageBytesMax, 20<<20)
	rep := &Replicator{
		opts: o, log: o.Logger.Named("journal"), clock: o.Clock, checkpoints: o.Checkpoints,
		routing: newRouting(), repairs: make(map[*replicatedOrderer]*repairJob), repairWake: make(chan struct{}, 1),
	}
	var err error
	if rep.Set, err = shard.Open(ctx, shardHost{rep}, o.Options); err != nil {
		return nil, err
	}
	ctx, rep.stop = context.WithCancelCause(context.WithoutCancel(ctx))
	rep.running.Go(func() { rep.checkpointLoop(ctx) })
	for range repairWorkers {
		rep.running.Go(func() { rep.repairLoop(ctx) })
	}
	return rep, nil
}

// Close fails the operations in flight and stops all goroutines. The caller then closes the
// replicas and calls Finish. Close is idempotent.
func (rep *Replicator) Close() {
	rep.mu.Lock()
	rep.closed = true
	rep.mu.Unlock()
	rep.stop(cluster.ErrClosed)
	rep.Set.Close()
	rep.running.Wait()
}

// attachedReplicas returns the replica of the metadata log and the set of topic replicas. Each is
// nil until the journal starts to deliver operations to it.
func (rep *Replicator) attachedReplicas() (meta *Replica, data *Replicas) {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	return rep.meta, rep.data
}

// StartMetadata starts delivering the operations of the metadata journal shard to meta, the local
// replica of the metadata log.
func (rep *Replicator) StartMetadata(meta *Replica) {
	rep.mu.Lock()
	rep.meta = meta
	rep.mu.Unlock()
	rep.Start(journal.MetadataShard, shardApplier{rep, journal.MetadataShard})
	rep.replica(meta.key).attach()
}

// markAbsentBehind runs at startup for partitions that have a checkpoint but no open replica. The
// node will skip their operations, so it durably marks their checkpoints as out of sync. Replicas
// that failed to open are not marked. They block trimming of the journal instead, because the
// journal may have the only copy of their acknowledged writes.
func (rep *Replicator) markAbsentBehind(unopened map[messages.PartitionKey]struct{}) error {
	var pins []messages.PartitionKey
	err := rep.checkpoints.Rewrite(func(cp *checkpoint.Record) bool {
		if !cp.Replicated || cp.Behind || journal.IsShardKey(cp.Key) {
			return false
		}
		if _, ok := unopened[cp.Key]; ok {
			pins = append(pins, cp.Key)
			return false
		}
		cp.Behind = true
		return true
	})
	if err == nil {
		for _, key := range pins {
			rep.pinUnopened(key)
		}
	}
	return err
}

// startDataShards starts delivering journal operations to the topic replicas. The replicas in the
// initial metadata must already have been opened.
func (rep *Replicator) startDataShards(ctx context.Context, rs *Replicas) {
	unopened := rs.unopenedKeys()
	for err := rep.markAbsentBehind(unopened); err != nil; err = rep.markAbsentBehind(unopened) {
		rep.log.Error("cannot mark the replicas that failed to open as out of sync; "+
			"this node replicates no topic until a retry succeeds", zap.Error(err))
		if rep.clock.Sleep(ctx, rep.opts.FollowRetry) != nil {
			return
		}
	}
	rep.mu.Lock()
	rep.data = rs
	rep.mu.Unlock()
	for s := range rep.All() {
		if s.ID() != journal.MetadataShard {
			rep.Start(s.ID(), shardApplier{rep, s.ID()})
		}
	}
}

// startsEmpty reports whether this node has seen a partition's entire history, so that a new
// replica need not be copied. That is never true for topics created while the cluster had only one
// node, because their history is not in the journal. The partition was created at or after the
// metadata offset createdAt.
func (rep *Replicator) startsEmpty(key messages.PartitionKey, createdAt int64) bool {
	return createdAt >= max(rep.ShardOf(key).Covered(), rep.SingleNodeEnd())
}

// WaitCaughtUp waits until this node has applied every message that was in a journal shard at the
// time of the call, and the local replicas of that shard's partitions are in sync.
func (rep *Replicator) WaitCaughtUp(ctx context.Context, shard int32) error {
	if err := rep.Shard(shard).CatchUp(ctx); err != nil {
		return err
	}
	for {
		if s := (shardApplier{rep, shard}); !slices.ContainsFunc(s.routed(s.has), (*replicatedOrderer).isBehind) {
			s.publishAll() // a repair publishes its result a moment later
			return nil
		}
		if err := rep.clock.Sleep(ctx, caughtUpPoll); err != nil {
			return fmt.Errorf("wait for copies in journal shard %d: %w", shard, context.Cause(ctx))
		}
	}
}

const caughtUpPoll = 20 * time.Millisecond

// SingleNodeEnd returns the metadata offset at which the cluster grew from a single node, or 0 if
// the cluster always had several nodes. Call it only after StartMetadata. The offset is the metadata
// log's ModeOffset, which is set to the log end when the cluster grows and never changes afterwards.
func (rep *Replicator) SingleNodeEnd() int64 {
	meta, _ := rep.attachedReplicas()
	if meta == nil {
		return 0
	}
	return meta.order.State().ModeOffset
}
