package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence"
)

// Replica is this node's copy of a partition, and all changes to its log go through it. It is safe
// for concurrent use. Changes are serialized, while Log and State never wait for a writer. An idle
// replica has no goroutine and uses less than 1.5 KB besides its log.
//
// Changes fail with messages.ErrNotLeader if this node is not the leader, or if a leader change,
// truncation or mode change has invalidated them. They fail with messages.ErrFencedLeaderEpoch for a
// stale epoch, and with messages.ErrReadOnlyTopic if the partition does not currently accept this
// kind of write. Disk errors wrap persistence.ErrStorage or messages.ErrStorage. Mirrored and
// produced records that would use a disk's reserve fail with messages.ErrLowDiskSpace.
type Replica struct {
	suspensions atomic.Int32 // retention and compaction are suspended while this is above zero

	key         messages.PartitionKey
	tp          messages.TopicPartition
	node        messages.NodeID
	log         persistence.Log
	checkpoints *checkpoint.Store
	logger      *zap.Logger

	quarantine *nodeQuarantine                     // nil if removed records are not quarantined
	disks      *disk.Guard                         // nil if disk space is not checked
	retainFrom func(messages.TopicPartition) int64 // see [ReplicasOptions.RetainFrom]
	windowFrom func(messages.TopicPartition) int64 // see [ReplicasOptions.WindowFrom]

	// claimMu keeps two calls of Lead from both claiming the same leader epoch. The second claim would
	// invalidate the operations in flight.
	claimMu sync.Mutex

	producing produceQueue

	mu    sync.Mutex // serializes changes; see lock and append
	order orderer
	// replicated is set in a multi-node cluster. Only the leader then changes the log, and the journal
	// makes the changes durable.
	replicated bool
	// localStart is set if each node advances its log start independently instead of through the
	// journal. That is the case for the replicated metadata log.
	localStart bool
	closed     atomic.Bool

	// retained is the log end offset at the last retention check, or when the replica was opened. A
	// log that has not grown since is checked less often.
	retained atomic.Int64
	expired  atomic.Int64                      // see [Replica.Expired]
	cuts     atomic.Pointer[[]persistence.Cut] // see [Replica.Cuts]
	// sourceStart is the last known log start offset of the source partition, or 0 if unknown. It
	// is reset by every leadership claim, truncation and mode change.
	sourceStart atomic.Int64

	published atomic.Pointer[persistence.ReplicaState] // what State returns, except ReadOnly
	gate      writeGate
	leadership
	watchList
	txnGuards
	truncationReport
}

// Options configures a Replica. All exported fields are required.
type Options struct {
	Key         messages.PartitionKey
	Partition   messages.TopicPartition
	Node        messages.NodeID
	Log         persistence.Log // closed when the replica is closed
	Checkpoints *checkpoint.Store
	Admit       bool // accept client writes initially; false for mirror topics
	Logger      *zap.Logger

	quarantine *nodeQuarantine
	disks      *disk.Guard
	retainFrom func(messages.TopicPartition) int64 // see [ReplicasOptions.RetainFrom]
	windowFrom func(messages.TopicPartition) int64 // see [ReplicasOptions.WindowFrom]

	replicator   *Replicator // nil in a single-node cluster
	created      bool        // the partition was created while this process ran
	startsEmpty  bool        // the partition is new and has had no operations
	added        bool        // the partition existed before it was assigned to this node
	shardStarted bool        // journal delivery has already begun, so the replica may have missed operations
}

// open restores a replica from its log and checkpoint, and completes a truncation that a crash has
// interrupted. Appends fail until this node has become the leader by calling Claim. In a multi-node
// cluster, open also returns the replica's orderer, which the caller must route.
func open(o Options) (r *Replica, replicated *replicatedOrderer, err error) {
	r = &Replica{
		key:         o.Key,
		tp:          o.Partition,
		node:        o.Node,
		log:         o.Log,
		checkpoints: o.Checkpoints,
		logger:      o.Logger,
		quarantine:  o.quarantine,
		disks:       o.disks,
		retainFrom:  o.retainFrom,
		windowFrom:  o.windowFrom,
	}
	if o.replicator == nil {
		r.order, err = openDirect(o)
	} else if replicated, err = openReplicated(o); err == nil {
		r.order = replicated
		r.replicated = true
		replicated.watchers = &r.watchList
		replicated.applied = func() {
			r.publishState()
			r.notifyWatchers()
		}
	}
	if err != nil {
		return nil, nil, fmt.Errorf("open replica %s: %w", o.Partition, err)
	}
	r.txnGuards.log = o.Log
	r.order.withLog(func(d *applier, _ bool) {
		r.retained.Store(d.state.LogEnd)
		r.resetReport(d.truncations)
	})
	r.gate.admit(o.Admit)
	r.publishState()
	return r, replicated, nil
}

// Key identifies the partition by topic ID, topic creation offset and partition number. A topic
// that is deleted and recreated therefore gets different keys.
func (r *Replica) Key() messages.PartitionKey { return r.key }

// TopicPartition returns the topic name and partition number.
func (r *Replica) TopicPartition() messages.TopicPartition { return r.tp }

// Log returns the log for reading. Writing to it directly would bypass the journal.
func (r *Replica) Log() persistence.Log { return r.log }

// State returns a consistent snapshot of the replica's offsets, epoch and mode, without locking.
// LeaderEpoch is the epoch of the latest leader, which need not be this node, or NoEpoch.
func (r *Replica) State() persistence.ReplicaState {
	s := *r.published.Load()
	s.ReadOnly = !r.gate.admits() || s.Mode != messages.ModeWritable
	return s
}

// publishState copies the partition's current state to the atomic fields that State and Leads read.
func (r *Replica) publishState() {
	r.pubMu.Lock()
	defer r.pubMu.Unlock()
	s := r.order.State()
	now := &persistence.ReplicaState{
		LeaderEpoch:   s.Epoch,
		Generation:    s.Generation,
		Mode:          s.Mode,
		ModeOffset:    s.ModeOffset,
		LogStart:      s.LogStart,
		End:           s.LogEnd,
		HighWatermark: s.LogEnd,
		Lineage:       s.TruncatedAt,
	}
	if old := r.published.Load(); old != nil && old.Generation != s.Generation {
		r.sourceStart.Store(0)
		r.expired.Store(0)
	}
	r.published.Store(now)
	r.setLeadingLocked(r.isLeader(s))
}

// lock locks r.mu for a change other than an append, and waits for the appends in flight.
func (r *Replica) lock() {
	r.mu.Lock()
	r.order.project(0)
}

// proposeLocked proposes one operation and makes the resulting state visible to readers. The
// caller must call notifyWatchers after unlocking.
func (r *Replica) proposeLocked(ctx context.Context, op journal.Operation) (Applied, error) {
	result, err := r.submitLocked(ctx, op)
	if err != nil {
		return Applied{}, err
	}
	return r.await(ctx, result)
}

// submitLocked is the first half of proposeLocked. Unless it fails, the caller must call await.
func (r *Replica) submitLocked(ctx context.Context, op journal.Operation) (submitted, error) {
	if r.closed.Load() {
		return submitted{}, fmt.Errorf("%s on %s: replica is closed: %w", op.Kind, r.tp, messages.ErrNotLeader)
	}
	if op.Kind != journal.OpClaim && r.replicated {
		// The journal accepts any operation that carries the current generation.
		// Followers know that generation too, so check here that this node is the leader.
		if s := r.order.State(); s.Generation == op.Generation {
			if err := r.checkLeader(s); err != nil {
				return submitted{}, fmt.Errorf("%s: %w", op.Kind, err)
			}
		}
	}
	result := r.order.submit(ctx, op)
	if result.inFlight == nil { // otherwise its delivery publishes the state
		r.publishState()
	}
	return result, nil
}

func (r *Replica) await(ctx context.Context, result submitted) (Applied, error) {
	done, err := result.wait(ctx)
	if err != nil {
		r.publishState() // the replica may have lost the journal or fallen behind
		return done, fmt.Errorf("%s: %w", r.tp, err)
	}
	return done, nil
}

// proposeAndNotify proposes op with the partition's current generation and notifies the
// watchers.
func (r *Replica) proposeAndNotify(ctx context.Context, op journal.Operation) (Applied, error) {
	r.lock()
	op.Generation = r.order.State().Generation
	done, err := r.proposeLocked(ctx, op)
	if now := r.order.State().Generation; errors.Is(err, messages.ErrNotLeader) && now != op.Generation &&
		r.hasRetriedLocked() {
		// An earlier, failed truncation was completed just before op and changed the generation,
		// so op was refused. Retry with the new generation.
		op.Generation = now
		done, err = r.proposeLocked(ctx, op)
	}
	r.mu.Unlock()
	if err == nil {
		r.notifyWatchers()
	}
	return done, err
}

// SetMode durably changes which writes the partition accepts, and returns the log end. If the
// partition is already in ModeSealed (closed to mirrored and client writes), setting that mode
// again returns the same offset as the first time, even after a restart. A retried failover
// therefore computes the same last mirror epoch.
func (r *Replica) SetMode(ctx context.Context, mode messages.Mode) (offset int64, err error) {
	done, err := r.proposeAndNotify(ctx, journal.Operation{Kind: journal.OpMode, Mode: mode})
	if err != nil {
		return messages.NoOffset, err
	}
	if mode == messages.ModeSealed {
		return done.State.ModeOffset, nil
	}
	return done.State.LogEnd, nil
}

// RaiseLogStart durably advances the log start to the given offset, capped at the log end. It also
// works on read-only mirror partitions, so the DeleteRecords handler must reject requests for those
// partitions itself.
func (r *Replica) RaiseLogStart(ctx context.Context, offset int64) error {
	if offset <= r.State().LogStart {
		return nil
	}
	if r.localStart {
		// Other nodes may not have a snapshot of the removed metadata records yet.
		return r.changeLocally("raise log start of", func() error {
			return r.log.RaiseLogStart(min(offset, r.order.State().LogEnd))
		})
	}
	_, err := r.proposeAndNotify(ctx, journal.Operation{Kind: journal.OpRaiseLogStart, Offset: offset})
	return err
}

// Roll starts a new segment in the local log only.
func (r *Replica) Roll(context.Context) error { return r.changeLocally("roll", r.log.Roll) }

// changeLocally makes a change that does not go through the journal. verb describes it in errors.
func (r *Replica) changeLocally(verb string, change func() error) error {
	r.lock()
	defer r.mu.Unlock()
	err := cluster.ErrClosed
	if !r.closed.Load() {
		err = change()
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", verb, r.tp, err)
	}
	return nil
}

// Flush makes all appends survive a power failure. It does nothing in a multi-node cluster, where
// a quorum has already stored them.
func (r *Replica) Flush(context.Context) error {
	return r.changeLocally("flush", func() error {
		if r.replicated {
			return nil
		}
		return r.log.Sync()
	})
}

// SetConfig applies new segment and flush settings from the next batch on. It does not wait for
// operations in flight.
func (r *Replica) SetConfig(c persistence.Config) {
	if !r.closed.Load() {
		r.log.SetConfig(c)
	}
}

// SetAdmit allows or rejects client writes to a mirror partition. SetAdmit(true) is ignored while
// the metadata shows the topic as mirroring or paused.
//
// The partition actor, which runs the partition's mirror state machine, allows writes when the
// mirror state is STOPPED and the metadata also shows the topic as stopped. The actor must repeat
// the call after every metadata change. If a mirror is started and quickly stopped again, the start
// blocks writes although the actor never changes state.
func (r *Replica) SetAdmit(admit bool) {
	if r.gate.admit(admit) {
		r.notifyWatchers()
	}
}

// Close closes the log and writes the checkpoint. It is idempotent.
func (r *Replica) Close() error { return closeReplicas(r.checkpoints, false, r) }

// closeReplicas closes logs in parallel and then writes all their checkpoints at once, with an fsync
// if durable is set.
func closeReplicas(checkpoints *checkpoint.Store, durable bool, replicas ...*Replica) error {
	var mu sync.Mutex
	var errs []error
	var changed []*Replica
	var records []checkpoint.Record
	parallel.For(len(replicas), partitionsParallel, func(i int) {
		r := replicas[i]
		if !r.rejectChanges() {
			return
		}
		err := r.log.Close()
		mu.Lock()
		defer mu.Unlock()
		if err != nil { // the log may have unflushed records
			r.order.holdPosition()
			errs = append(errs, fmt.Errorf("close %s: %w", r.tp, err))
		} else if cp, ok := r.order.finalCheckpoint(); ok {
			changed = append(changed, r)
			records = append(records, cp)
		}
	})
	if len(records) == 0 {
		return errors.Join(errs...)
	}
	err := checkpoints.Put(durable, records...)
	if err != nil {
		for _, r := range changed {
			r.order.holdPosition()
		}
	}
	return errors.Join(append(errs, err)...)
}

// rejectChanges rejects all further changes but leaves the log open. It returns true on the first call.
func (r *Replica) rejectChanges() bool {
	first := r.closed.CompareAndSwap(false, true)
	r.order.stopApplying()
	r.order.abort(fmt.Errorf("%s is closed: %w", r.tp, messages.ErrNotLeader))
	r.lock()
	r.publishState()
	r.mu.Unlock()
	if first {
		r.notifyWatchers()
	}
	return first
}
