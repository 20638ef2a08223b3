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
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// Replica is this node's copy of one partition and the only way to change it.
//
// Changes are serialised by the replica and may be asked for from any
// goroutine; readers use Log and State, which never wait for a writer. A
// replica of a partition that nothing happens to holds no goroutine, no buffer
// and, beyond its log, well below 1.5 KB.
//
// Errors of all changes: a stale generation, or a replica that isn't led here
// (never claimed, closed, deleted) wraps messages.ErrNotLeader; a stale epoch
// messages.ErrFencedLeaderEpoch; a closed gate or a mode that doesn't take the
// batches messages.ErrReadOnlyTopic; a failing disk persistence.ErrStorage or
// messages.ErrStorage.
type Replica struct {
	suspensions atomic.Int32 // see SuspendCleanup

	key         messages.PartitionKey
	tp          messages.TopicPartition
	node        messages.NodeID
	log         persistence.Log
	checkpoints *Checkpoints
	logger      *zap.Logger

	quarantine *nodeQuarantine // nil: removed records are not kept

	mu    sync.Mutex // held for the whole of a change
	order orderer
	// localStart: the log start is this node's own business, with a stream too.
	localStart bool
	claimed    atomic.Bool   // by this process; what a checkpoint says is history. Written under pubMu
	resigned   atomic.Uint64 // so many times; written under pubMu
	closed     atomic.Bool
	leadership atomic.Uint64 // see Tenure; written under pubMu

	gate     atomic.Uint32
	retained atomic.Int64 // log end at open, or when retention last looked
	// sourceStart is the source's log start as last reported in this generation; 0 if unknown.
	sourceStart atomic.Int64

	// Counts of cuts, see cuts.go.
	truncationsAtOpen  atomic.Pointer[TruncationCount] // nil without any
	truncationsStored  atomic.Pointer[TruncationCount] // not yet taken over by the journal
	hasTruncations     atomic.Bool
	truncatedSinceOpen atomic.Bool // this process has cut
	watchers           atomic.Pointer[[]*watcher]
	watchMu            sync.Mutex // held to change watchers
	guards             txnGuards

	// The published state, a sequence lock: version is odd while it is written.
	// pubMu is held to write it.
	pubMu      sync.Mutex
	version    atomic.Uint64
	epoch      atomic.Int32
	mode       atomic.Int32
	generation atomic.Int64
	logStart   atomic.Int64
	end        atomic.Int64
}

type watcher struct{ f func() }

// The gate in front of client writes.
//
//	forced  the image says that the topic is being mirrored or paused: closed,
//	        whatever a partition actor believes, for its belief may be older
//	admit   the partition actor knows STOPPED, or the topic is no mirror topic
const (
	gateAdmit  uint32 = 1
	gateForced uint32 = 2
)

// Options of OpenReplica; all fields are required.
type Options struct {
	Key         messages.PartitionKey
	Partition   messages.TopicPartition
	Node        messages.NodeID // this node
	Log         persistence.Log // owned by the replica from now on
	Checkpoints *Checkpoints
	Admit       bool // gate open: true for everything but mirror topics
	Logger      *zap.Logger

	quarantine *nodeQuarantine

	shard        *shardReplicas // nil: the journal is direct
	startsEmpty  bool           // its topic was created just now: there was no operation yet
	shardStarted bool           // the shard is followed already: operations may have been missed
}

// Open makes a replica out of a log and its checkpoint; a cut that a
// crash interrupted is finished here. Nothing can be appended before Claim.
// [Replicas] does this for topics; the metadata log's owner does it itself.
func Open(o Options) (*Replica, error) {
	r := &Replica{key: o.Key, tp: o.Partition, node: o.Node, log: o.Log, checkpoints: o.Checkpoints, logger: o.Logger, quarantine: o.quarantine}
	if err := r.openOrder(o); err != nil {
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
	r.publish()
	return r, nil
}

func (r *Replica) openOrder(o Options) error {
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
		r.publish()
		r.notify()
	}
	r.order = s
	return nil
}

// replicated: changes go through a stream that other replicas follow too.
func (r *Replica) replicated() bool {
	_, ok := r.order.(*replicatedOrderer)
	return ok
}

// Key names this life of the partition.
func (r *Replica) Key() messages.PartitionKey { return r.key }

// TopicPartition names the partition for people and clients.
func (r *Replica) TopicPartition() messages.TopicPartition { return r.tp }

// Log is for reading. Whoever writes to it directly breaks the journal.
func (r *Replica) Log() persistence.Log { return r.log }

// State is a consistent snapshot; it takes no lock. LeaderEpoch is the epoch
// last claimed by anybody, NoEpoch before the first claim.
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
			runtime.Gosched() // a writer is between a few stores; it never waits there
			continue
		}
		s.HighWatermark = s.End
		s.ReadOnly = r.gate.Load() != gateAdmit || s.Mode != messages.ModeWritable
		return s
	}
}

// publish makes the journal's state visible to readers.
func (r *Replica) publish() {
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

// propose runs one operation under the lock and publishes what came of it. The
// caller calls notify after unlocking.
func (r *Replica) proposeLocked(ctx context.Context, op journal.Operation) (Applied, error) {
	if r.closed.Load() {
		return Applied{}, fmt.Errorf("%s on %s: replica is closed: %w", op.Kind, r.tp, messages.ErrNotLeader)
	}
	if op.Kind != journal.OpClaim && r.replicated() {
		// The generation may be another node's by now, whose operations are its own.
		if s := r.order.State(); s.Generation == op.Generation {
			if err := r.checkLeader(s); err != nil {
				return Applied{}, fmt.Errorf("%s: %w", op.Kind, err)
			}
		}
	}
	done, err := r.order.Propose(ctx, op)
	r.publish()
	if err != nil {
		return done, fmt.Errorf("%s: %w", r.tp, err)
	}
	return done, nil
}

// change is propose for operations that need nothing else under the lock. An
// op without generation goes under the current one.
func (r *Replica) change(ctx context.Context, op journal.Operation) (Applied, error) {
	r.mu.Lock()
	op.Generation = r.order.State().Generation
	done, err := r.proposeLocked(ctx, op)
	if now := r.order.State().Generation; errors.Is(err, messages.ErrNotLeader) && now != op.Generation && r.hasRetriedLocked() {
		op.Generation = now // a cut that had found no room was finished first
		done, err = r.proposeLocked(ctx, op)
	}
	r.mu.Unlock()
	if err == nil {
		r.notify()
	}
	return done, err
}

// SetMode is durable before it returns. Its result is the offset of the seal
// for ModeSealed (the log end when the partition was sealed: a repeated seal
// gives the first one's offset, also after a restart, so that LME is the same
// however often it is computed), and the log end for the other modes.
func (r *Replica) SetMode(ctx context.Context, mode messages.Mode) (offset int64, err error) {
	done, err := r.change(ctx, journal.Operation{Kind: journal.OpMode, Mode: mode})
	if err != nil {
		return messages.NoOffset, err
	}
	if mode == messages.ModeSealed {
		return done.State.ModeOffset, nil
	}
	return done.State.LogEnd, nil
}

// RaiseLogStart moves the log start up to offset, never down and at most to the
// log end, durably. The gate is the caller's business (DeleteRecords).
func (r *Replica) RaiseLogStart(ctx context.Context, offset int64) error {
	if offset <= r.logStart.Load() {
		return nil
	}
	if r.localStart && r.replicated() {
		return r.raiseLocalLogStart(offset)
	}
	_, err := r.change(ctx, journal.Operation{Kind: journal.OpRaiseLogStart, Offset: offset})
	return err
}

// Roll begins a new segment of this node's copy, see [persistence.Log].
func (r *Replica) Roll(context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return fmt.Errorf("begin a new segment of %s: %w", r.tp, cluster.ErrClosed)
	}
	if err := r.log.Roll(); err != nil {
		return fmt.Errorf("begin a new segment of %s: %w", r.tp, err)
	}
	return nil
}

// raiseLocalLogStart moves the log start of this node's copy alone: its snapshot covers what
// goes, another node's perhaps not yet.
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

// Flush makes everything appended so far durable against power loss. What came back
// from a stream is: a quorum has it as durable as it ever gets.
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

// SetConfig changes the log's segment and flush settings from the next batch on.
// It doesn't wait for changes on their way.
func (r *Replica) SetConfig(c persistence.Config) {
	if !r.closed.Load() {
		r.log.SetConfig(c)
	}
}

// SetAdmit opens or closes the gate for client writes of a mirror topic. Its
// partition actor calls it: true whenever it finds the partition STOPPED and
// the topic's desired state stopped, again after each new image, for a start
// that was taken back closes the gate without any change of state. While the
// image says that the topic is mirrored or paused the gate stays closed and
// true is ignored.
func (r *Replica) SetAdmit(admit bool) {
	r.setGate(func(g uint32) uint32 {
		if admit && g&gateForced == 0 {
			return g | gateAdmit
		}
		return g &^ gateAdmit
	})
}

// forceGate is what a new image says about the gate. Entering force takes back
// every earlier admission.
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
			r.notify()
			return
		}
	}
}

// Watch has f called after high watermark, log start, epoch, mode or gate
// changed, and when the replica is closed. f must not block and must not change
// the replica. It may still be running once when cancel returns.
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

func (r *Replica) notify() {
	if ws := r.watchers.Load(); ws != nil {
		for _, w := range *ws {
			w.f()
		}
	}
}

// Close closes the log and writes the checkpoint. It may be called twice.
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

// closeLog closes the log and returns the checkpoint to write, so that Replicas can
// write many at once.
func (r *Replica) closeLog() (cp Checkpoint, dirty bool, err error) {
	if !r.retire() {
		return Checkpoint{}, false, nil
	}
	if err := r.log.Close(); err != nil {
		if s, ok := r.order.(*replicatedOrderer); ok {
			s.shard.pinnedAtClose.Store(true) // its stream is applied again from the last round on
		}
		return Checkpoint{}, false, fmt.Errorf("close %s: %w", r.tp, err)
	}
	cp, dirty = r.order.finalCheckpoint()
	return cp, dirty, nil
}

// retire ends all changes and lets go of the log, which whoever deletes it
// closes. It reports whether it was the first to do so.
func (r *Replica) retire() bool {
	first := r.closed.CompareAndSwap(false, true)
	r.order.end() // nothing new after it
	r.order.abort(fmt.Errorf("%s is closed: %w", r.tp, messages.ErrNotLeader))
	r.mu.Lock()
	r.publish()
	r.mu.Unlock()
	if first {
		r.notify()
	}
	return first
}
