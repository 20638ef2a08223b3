package replica

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Replica is this node's copy of a partition, and all changes to its log go through it. It is safe
// for concurrent use. Changes are serialized, while Log and State never wait for a writer. An idle
// replica has no goroutine and uses less than 1.5 KB besides its log.
//
// Changes fail with messages.ErrNotLeader if this node is not the leader, or if a leader change,
// truncation or mode change has fenced them. They fail with messages.ErrFencedLeaderEpoch for a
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

	quarantine *nodeQuarantine // nil if removed records are not quarantined
	disks      *disk.Guard     // nil if disk space is not checked

	// claimMu keeps two calls of Lead from both claiming the same leader epoch. The second claim would
	// fence the operations in flight.
	claimMu sync.Mutex

	mu    sync.Mutex // held for the duration of each change
	order orderer
	// localStart is set if each node advances its log start independently instead of through the
	// journal. That is the case for the metadata log.
	localStart bool
	claimed    atomic.Bool   // set when this process claims leadership, cleared when it resigns; written under pubMu
	resigned   atomic.Uint64 // number of resignations; written under pubMu
	closed     atomic.Bool
	leadership atomic.Uint64 // counts gains and losses of leadership, so it is odd while leading; written under pubMu

	gate atomic.Uint32
	// fenced is set while the topic has the config mirror.write.fence. The replica then rejects
	// producers' records but still accepts transaction markers.
	fenced atomic.Bool
	// retained is the log end offset at the last retention check, or when the replica was opened. A
	// log that has not grown since is checked less often.
	retained atomic.Int64
	// sourceStart is the last known log start offset of the source partition, or 0 if unknown. It
	// is reset by every leadership claim, truncation and mode change.
	sourceStart atomic.Int64

	// These fields track how much was truncated from the log; see checkpoint.Truncations.
	truncationsAtOpen  atomic.Pointer[checkpoint.Truncations] // totals from the checkpoint; nil if nothing had been truncated
	truncationsStored  atomic.Pointer[checkpoint.Truncations] // totals stored by the mirror coordinator; merged into the local totals at the next truncation
	hasTruncations     atomic.Bool
	truncatedSinceOpen atomic.Bool
	watchers           atomic.Pointer[[]*watcher]
	watchMu            sync.Mutex // serializes updates of watchers
	guards             txnGuards

	// The fields below publish the state to readers through a seqlock. Writers hold pubMu, and
	// version is odd during a write.
	pubMu      sync.Mutex
	version    atomic.Uint64
	epoch      atomic.Int32
	mode       atomic.Int32
	generation atomic.Int64
	logStart   atomic.Int64
	end        atomic.Int64
}

type watcher struct{ f func() }

// These are the bits of Replica.gate. Client writes are accepted only if gateAdmit alone is set.
// gateAdmit means that the topic is not mirrored or that the partition's mirror state is STOPPED.
// gateForced means that the metadata shows the topic as mirroring or paused. It overrides
// gateAdmit, because the partition actor that sets gateAdmit may not have seen that metadata yet.
const (
	gateAdmit  uint32 = 1
	gateForced uint32 = 2
)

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

	shard        *shardReplicas // nil in a single-node cluster
	created      bool           // the partition was created while this process ran
	startsEmpty  bool           // the partition is new and has had no operations
	added        bool           // the partition existed before it was assigned to this node
	shardStarted bool           // journal delivery has already begun, so the replica may have missed operations
}

// Open restores a replica from its log and checkpoint, and completes a truncation that a crash has
// interrupted. Appends fail until this node has become the leader by calling Claim.
func Open(o Options) (*Replica, error) {
	r := &Replica{key: o.Key, tp: o.Partition, node: o.Node, log: o.Log, checkpoints: o.Checkpoints, logger: o.Logger, quarantine: o.quarantine, disks: o.disks}
	if err := r.openOrderer(o); err != nil {
		return nil, fmt.Errorf("open replica %s: %w", o.Partition, err)
	}
	r.retained.Store(r.order.State().LogEnd)
	if truncations := r.order.truncationCount(); truncations.To > 0 {
		r.truncationsAtOpen.Store(&truncations)
		r.hasTruncations.Store(true)
	}
	if o.Admit {
		r.gate.Store(gateAdmit)
	}
	r.publishState()
	return r, nil
}

func (r *Replica) openOrderer(o Options) error {
	if o.shard == nil {
		d, err := openDirect(o)
		r.order = d
		return err
	}
	s, err := openReplicated(o)
	if err != nil {
		return err
	}
	s.applied = func() {
		r.publishState()
		r.notifyWatchers()
	}
	r.order = s
	return nil
}

// replicated reports whether the replica belongs to a multi-node cluster.
func (r *Replica) replicated() bool {
	_, ok := r.order.(*replicatedOrderer)
	return ok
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
	for {
		v := r.version.Load()
		s := persistence.ReplicaState{
			LeaderEpoch: r.epoch.Load(),
			Generation:  r.generation.Load(),
			Mode:        messages.Mode(r.mode.Load()),
			LogStart:    r.logStart.Load(),
			End:         r.end.Load(),
		}
		if v&1 == 1 || r.version.Load() != v {
			runtime.Gosched() // the writer never blocks, so this spin is short
			continue
		}
		s.HighWatermark = s.End
		s.ReadOnly = r.gate.Load() != gateAdmit || s.Mode != messages.ModeWritable
		return s
	}
}

// publishState copies the partition's current state to the atomic fields that State and Leads read.
func (r *Replica) publishState() {
	r.pubMu.Lock()
	defer r.pubMu.Unlock()
	s := r.order.State()
	r.version.Add(1)
	r.epoch.Store(s.Epoch)
	if r.generation.Swap(s.Generation) != s.Generation {
		r.sourceStart.Store(0)
	}
	r.mode.Store(int32(s.Mode))
	r.logStart.Store(s.LogStart)
	r.end.Store(s.LogEnd)
	r.version.Add(1)
	if leads := r.isLeader(s); leads != (r.leadership.Load()&1 == 1) {
		r.leadership.Add(1)
	}
}

// proposeLocked proposes one operation and makes the resulting state visible to readers. The
// caller must call notifyWatchers after unlocking.
func (r *Replica) proposeLocked(ctx context.Context, op journal.Operation) (Applied, error) {
	if r.closed.Load() {
		return Applied{}, fmt.Errorf("%s on %s: replica is closed: %w", op.Kind, r.tp, messages.ErrNotLeader)
	}
	if op.Kind != journal.OpClaim && r.replicated() {
		// The journal accepts any operation that carries the current fencing token (Generation).
		// Followers know that token too, so check here that this node is the leader.
		if s := r.order.State(); s.Generation == op.Generation {
			if err := r.checkLeader(s); err != nil {
				return Applied{}, fmt.Errorf("%s: %w", op.Kind, err)
			}
		}
	}
	done, err := r.order.Propose(ctx, op)
	r.publishState()
	if err != nil {
		return done, fmt.Errorf("%s: %w", r.tp, err)
	}
	return done, nil
}

// proposeAndNotify proposes op with the partition's current fencing token and notifies the
// watchers.
func (r *Replica) proposeAndNotify(ctx context.Context, op journal.Operation) (Applied, error) {
	r.mu.Lock()
	op.Generation = r.order.State().Generation
	done, err := r.proposeLocked(ctx, op)
	if now := r.order.State().Generation; errors.Is(err, messages.ErrNotLeader) && now != op.Generation && r.hasRetriedLocked() {
		// An earlier, failed truncation was completed just before op and changed the fencing token,
		// so op was refused. Retry with the new token.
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
	if offset <= r.logStart.Load() {
		return nil
	}
	if r.localStart && r.replicated() {
		return r.raiseLocalLogStart(offset)
	}
	_, err := r.proposeAndNotify(ctx, journal.Operation{Kind: journal.OpRaiseLogStart, Offset: offset})
	return err
}

// Roll starts a new segment in the local log only.
func (r *Replica) Roll(context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return fmt.Errorf("roll %s: %w", r.tp, cluster.ErrClosed)
	}
	if err := r.log.Roll(); err != nil {
		return fmt.Errorf("roll %s: %w", r.tp, err)
	}
	return nil
}

// raiseLocalLogStart advances the start of the metadata log on this node only. The change is not
// replicated, because other nodes may not have a snapshot of the removed records yet.
func (r *Replica) raiseLocalLogStart(offset int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return fmt.Errorf("raise log start of %s: %w", r.tp, cluster.ErrClosed)
	}
	if err := r.log.RaiseLogStart(min(offset, r.order.State().LogEnd)); err != nil {
		return fmt.Errorf("raise log start of %s: %w", r.tp, err)
	}
	return nil
}

// Flush makes all appends survive a power failure. It does nothing in a multi-node cluster, where
// a quorum has already stored them.
func (r *Replica) Flush(context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return fmt.Errorf("flush %s: %w", r.tp, cluster.ErrClosed)
	}
	if r.replicated() {
		return nil
	}
	if err := r.log.Sync(); err != nil {
		return fmt.Errorf("flush %s: %w", r.tp, err)
	}
	return nil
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
	r.setGate(func(g uint32) uint32 {
		if admit && g&gateForced == 0 {
			return g | gateAdmit
		}
		return g &^ gateAdmit
	})
}

// gateFor blocks or allows client writes as a topic's metadata demands. They are blocked if the topic
// is mirroring or paused, or was deleted or recreated. If its mirror is stopped, SetAdmit decides.
func (r *Replica) gateFor(t *metadata.Topic) {
	gone := t == nil || t.Key(r.key.Partition) != r.key
	r.forceGate(gone || t.Desired == messages.DesiredActive || t.Desired == messages.DesiredPaused)
	r.fenced.Store(!gone && t.Configs[config.MirrorWriteFence] != "")
	if !gone && t.Desired == messages.DesiredNone {
		r.SetAdmit(true)
	}
}

// forceGate(true) blocks client writes and revokes an earlier SetAdmit(true). While that block is
// in place, SetAdmit cannot allow writes. forceGate(false) lifts the block.
func (r *Replica) forceGate(closed bool) {
	r.setGate(func(g uint32) uint32 {
		if closed {
			return gateForced
		}
		return g &^ gateForced
	})
}

func (r *Replica) setGate(f func(uint32) uint32) {
	for {
		old := r.gate.Load()
		g := f(old)
		if g == old {
			return
		}
		if r.gate.CompareAndSwap(old, g) {
			r.notifyWatchers()
			return
		}
	}
}

// Watch calls f after the high watermark, log start, epoch, mode or read-only status changes, and
// when the replica closes. f must not block or change the replica. A call of f may still be running
// when cancel returns.
func (r *Replica) Watch(f func()) (cancel func()) {
	w := &watcher{f: f}
	r.setWatchers(func(ws []*watcher) []*watcher { return append(ws, w) })
	return func() {
		r.setWatchers(func(ws []*watcher) []*watcher {
			kept := ws[:0]
			for _, o := range ws {
				if o != w {
					kept = append(kept, o)
				}
			}
			return kept
		})
	}
}

func (r *Replica) setWatchers(f func([]*watcher) []*watcher) {
	r.watchMu.Lock()
	defer r.watchMu.Unlock()
	var ws []*watcher
	if old := r.watchers.Load(); old != nil {
		ws = append(make([]*watcher, 0, len(*old)+1), *old...)
	}
	if ws = f(ws); len(ws) == 0 {
		r.watchers.Store(nil)
		return
	}
	r.watchers.Store(&ws)
}

func (r *Replica) notifyWatchers() {
	if ws := r.watchers.Load(); ws != nil {
		for _, w := range *ws {
			w.f()
		}
	}
}

// Close closes the log and writes the checkpoint. It is idempotent.
func (r *Replica) Close() error {
	cp, dirty, err := r.closeLog()
	if dirty {
		if put := r.checkpoints.Put(false, cp); put != nil {
			if s, ok := r.order.(*replicatedOrderer); ok {
				s.shard.replicator.unclean.Store(true)
			}
			err = errors.Join(err, put)
		}
	}
	return err
}

// closeLog closes the log and returns the final checkpoint without writing it, so that Replicas
// can write all checkpoints with one fsync.
func (r *Replica) closeLog() (cp checkpoint.Record, dirty bool, err error) {
	if !r.rejectChanges() {
		return checkpoint.Record{}, false, nil
	}
	if err := r.log.Close(); err != nil {
		if s, ok := r.order.(*replicatedOrderer); ok {
			// The log may have unflushed records. Keep this node's stored journal position from
			// advancing, so that the next start replays them from the journal.
			s.shard.pinnedAtClose.Store(true)
		}
		return checkpoint.Record{}, false, fmt.Errorf("close %s: %w", r.tp, err)
	}
	cp, dirty = r.order.finalCheckpoint()
	return cp, dirty, nil
}

// rejectChanges rejects all further changes but leaves the log open. It returns true on the first call.
func (r *Replica) rejectChanges() bool {
	first := r.closed.CompareAndSwap(false, true)
	r.order.stopApplying()
	r.order.abort(fmt.Errorf("%s is closed: %w", r.tp, messages.ErrNotLeader))
	r.mu.Lock()
	r.publishState()
	r.mu.Unlock()
	if first {
		r.notifyWatchers()
	}
	return first
}
