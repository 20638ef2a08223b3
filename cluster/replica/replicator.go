package replica

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/internal/clock"
	"kagami/messages"
)

// JournalOptions configures a Replicator. Checkpoints and Copier are required.
type JournalOptions struct {
	shard.Options
	Checkpoints *Checkpoints
	// Copier fetches from other nodes the records that a replica has missed.
	Copier copier
	// CheckpointInterval is the time between checkpoint rounds. Default 5 s.
	CheckpointInterval time.Duration
	// RepairRetry is the initial backoff after a failed repair. It doubles up to a minute. Default 500 ms.
	RepairRetry time.Duration

	copyBytes int // approximate size of one copied chunk; tests lower it
}

// repairWorkers is the number of replicas that are repaired concurrently.
const repairWorkers = 4

// Journal connects the replicas of a node in a multi-node cluster to the journal's shards.
// It applies delivered operations, writes checkpoints and repairs replicas that have fallen
// behind. It is safe for concurrent use.
type Journal struct {
	*shard.Set
	opts        JournalOptions
	log         *zap.Logger
	clock       clock.Clock
	checkpoints *Checkpoints
	shards      map[int32]*shardReplicas
	stop        context.CancelCauseFunc
	running     sync.WaitGroup
	unclean     atomic.Bool // a replica's final checkpoint could not be written

	mu         sync.Mutex
	meta       *Replica
	data       *Replicas
	closed     bool
	repairs    map[*replicatedOrderer]*repairJob
	repairable []*repairJob // jobs whose backoff has elapsed, oldest first
	repairWake chan struct{}
}

// NewJournal opens the shards. Delivery begins with StartMetadata and, for data shards, once
// Replicas has opened its first image. ctx bounds only the opening.
func NewJournal(ctx context.Context, o JournalOptions) (*Journal, error) {
	o.Options = o.WithDefaults()
	o.CheckpointInterval = cmp.Or(o.CheckpointInterval, 5*time.Second)
	o.RepairRetry = cmp.Or(o.RepairRetry, 500*time.Millisecond)
	o.copyBytes = cmp.Or(o.copyBytes, copyBytesMax)
	rep := &Journal{
		opts: o, log: o.Logger.Named("journal"), clock: o.Clock, checkpoints: o.Checkpoints,
		shards: make(map[int32]*shardReplicas), repairs: make(map[*replicatedOrderer]*repairJob), repairWake: make(chan struct{}, 1),
	}
	var err error
	if rep.Set, err = shard.Open(ctx, shardHost{rep}, o.Options); err != nil {
		return nil, err
	}
	for id := journal.MetadataShard; id < o.Shards; id++ {
		rep.shards[id] = &shardReplicas{journalShard: rep.Shard(id), replicator: rep, id: id, log: rep.log.With(zap.Int32("shard", id)), dirty: make(map[*replicatedOrderer]struct{})}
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
func (rep *Journal) Close() {
	rep.mu.Lock()
	rep.closed = true
	rep.mu.Unlock()
	rep.stop(cluster.ErrClosed)
	rep.Set.Close()
	rep.running.Wait()
}

// attached returns the metadata replica and the topic replicas. Each is nil until its shards start.
func (rep *Journal) attached() (meta *Replica, data *Replicas) {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	return rep.meta, rep.data
}

// shardOf is the shard of a partition: for good, whatever nodes come and go.
func (rep *Journal) shardOf(key messages.PartitionKey) *shardReplicas {
	if key.TopicID == MetadataTopicID {
		return rep.shards[journal.MetadataShard]
	}
	return rep.shards[journal.ShardOf(key, rep.opts.Shards)]
}

// StartMetadata begins to follow the metadata log's shard.
func (rep *Journal) StartMetadata(meta *Replica) {
	rep.mu.Lock()
	rep.meta = meta
	rep.mu.Unlock()
	rep.Start(journal.MetadataShard, rep.shards[journal.MetadataShard])
	rep.attach(meta)
}

// markAbsentBehind makes durable that replicas which the first image has no place for are passed
// by from here on. For those that couldn't be opened the shards' records are held: what
// this node has acknowledged of them may be nowhere but in the stream.
func (rep *Journal) markAbsentBehind(unopened map[messages.PartitionKey]struct{}) error {
	var pins []messages.PartitionKey
	err := rep.checkpoints.Rewrite(func(cp *Checkpoint) bool {
		if !cp.Replicated || cp.Behind || isShardKey(cp.Key) {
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
			rep.shardOf(key).pinUnopened(key)
		}
	}
	return err
}

// startData begins to follow the data shards; the replicas of the first image are
// open.
func (rep *Journal) startData(ctx context.Context, rs *Replicas) {
	unopened := rs.unopened()
	for err := rep.markAbsentBehind(unopened); err != nil; err = rep.markAbsentBehind(unopened) {
		rep.log.Error("note replicas that aren't opened, tried again", zap.Error(err))
		if rep.clock.Sleep(ctx, rep.opts.FollowRetry) != nil {
			return
		}
	}
	rep.mu.Lock()
	rep.data = rs
	rep.mu.Unlock()
	for id := range rep.opts.Shards {
		rep.Start(id, rep.shards[id])
	}
}

// attach says that the follower finds the replica from now on.
func (rep *Journal) attach(r *Replica) {
	o := r.order.(*replicatedOrderer)
	if o.attach(); o.isBehind() {
		rep.scheduleRepair(o)
	}
	o.shard.unpin(r.key)
}

// checkpointNew makes the checkpoints of newborn replicas durable: that nothing was
// applied to them is known from here on.
func (rep *Journal) checkpointNew(opened []*Replica) error {
	cps := make([]Checkpoint, 0, len(opened))
	for _, r := range opened {
		o := r.order.(*replicatedOrderer)
		o.mu.Lock()
		if o.origin == originNewPartition {
			cps = append(cps, o.checkpointLocked())
		}
		o.mu.Unlock()
	}
	if len(cps) == 0 {
		return nil
	}
	return rep.checkpoints.Put(true, cps...)
}

// replicas calls f with the replicas of a shard on this node.
func (rep *Journal) replicas(id int32, f func(*Replica)) {
	rep.everyReplica(func(r *Replica) {
		if rep.shardOf(r.key).id == id {
			f(r)
		}
	})
}

// everyReplica calls f with the replicas on this node, that of the metadata log first.
func (rep *Journal) everyReplica(f func(*Replica)) {
	meta, data := rep.attached()
	if meta != nil {
		f(meta)
	}
	if data != nil {
		data.Range(func(r *Replica) bool { f(r); return true })
	}
}

// startsEmpty says how a replica begins that has neither log nor checkpoint: as a
// newborn when this node follows the shard from before its topic was created.
//
// What was created before a cluster of one grew has a history that no stream has: the
// metadata log's own baseline says until where. (Its mode never changes after it.)
func (rep *Journal) startsEmpty(key messages.PartitionKey) bool {
	meta, _ := rep.attached()
	covered := rep.shardOf(key).Covered()
	if meta != nil {
		covered = max(covered, meta.order.State().ModeOffset)
	}
	return journal.Newborn(key, covered, false)
}

// WaitCaughtUp waits until this node has applied what a shard had when it was
// called, and its replica is in order. It is for the metadata log at the start.
func (rep *Journal) WaitCaughtUp(ctx context.Context, shard int32) error {
	if err := rep.Shard(shard).CatchUp(ctx); err != nil {
		return err
	}
	for {
		behind := false
		rep.replicas(shard, func(r *Replica) { behind = behind || r.order.(*replicatedOrderer).isBehind() })
		if !behind {
			return nil
		}
		if err := rep.clock.Sleep(ctx, caughtUpPoll); err != nil {
			return fmt.Errorf("wait for copies in journal shard %d: %w", shard, context.Cause(ctx))
		}
	}
}

// caughtUpPoll is how often WaitCaughtUp looks at copies that are being made.
const caughtUpPoll = 20 * time.Millisecond

// Alone is the metadata offset below which a cluster of one wrote before it grew; 0 if
// this was one of several from the start. The metadata log has to be followed.
func (rep *Journal) Alone() int64 {
	meta, _ := rep.attached()
	if meta == nil {
		return 0
	}
	return meta.order.State().ModeOffset
}
