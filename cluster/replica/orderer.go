package replica

import (
	"context"
	"sync"

	"kagami/cluster/checkpoint"
	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/persistence"
)

// orderer puts the operations of one partition in order and applies them to its log. A single node
// uses directOrderer, and a multi-node cluster uses replicatedOrderer. The caller must serialize the
// first three methods, which make a change.
type orderer interface {
	// project waits until at most inFlight operations are in flight. It returns the state with the log
	// end that the appends among them will produce.
	project(inFlight int) journal.State
	// stage stores the batches of an Append wherever they do not travel through the journal, and
	// returns the operation to submit instead. If release is not nil and the append fails at any step,
	// the caller must call it before the batches' buffer is reused.
	stage(ctx context.Context, op journal.Operation, c copies) (_ journal.Operation, release func(), _ error)
	// submit puts op behind the operations in flight. The caller must wait for the result.
	submit(ctx context.Context, op journal.Operation) submitted
	// abort fails the operations in flight with cause. They may still be applied.
	abort(cause error)
	// diskWrite returns the disk space that an append of this many bytes needs, and on which nodes.
	diskWrite(bytes int) disk.Write

	State() journal.State
	// connected reports whether this node is receiving the journal. It does not block.
	connected() bool
	// ready reports whether this replica can accept a proposal: it has caught up and is connected.
	ready() bool
	inSync() bool // see Replica.InSync

	// withLog calls f while no operation is being applied. complete is false if the replica has missed
	// operations, has an unfinished truncation or has yet to announce its log to the journal.
	withLog(f func(d *applier, complete bool))
	// checkpointThrough must be called before compaction or retention removes records below offset.
	checkpointThrough(offset int64) error
	// resetTruncations zeroes the truncation totals, both in memory and in the checkpoint.
	resetTruncations(mirror uint64) error

	// stopApplying makes the replica ignore further operations, because it is being closed.
	stopApplying()
	// deleteCheckpoint deletes the checkpoint of a replica that is about to be closed and deleted.
	deleteCheckpoint() error
	// finalCheckpoint returns the checkpoint to write at a clean shutdown. ok is false if nothing
	// has changed or the state must not be written.
	finalCheckpoint() (cp checkpoint.Record, ok bool)
	// holdPosition is called if the log or its final checkpoint could not be written. It keeps the
	// stored journal position from advancing, so that the next start replays the operations.
	holdPosition()
}

// copies says where the batches of an append must be stored.
type copies struct {
	replicasMin int // min.insync.replicas for acks=all, and otherwise 0
	route       disk.Route
}

// Applied is the result of an accepted operation.
type Applied struct {
	State      journal.State // the state after the operation
	Append     persistence.AppendInfo
	Truncation persistence.Truncation
}

// submitted is an operation that has either completed or is in flight.
type submitted struct {
	done     Applied
	err      error
	inFlight *proposal // nil if done and err are final
}

// wait returns once the operation was applied locally or refused; see journal.RefusalError. After any
// other error, the operation may still be applied later.
func (s submitted) wait(ctx context.Context) (Applied, error) {
	if s.inFlight == nil {
		return s.done, s.err
	}
	return s.inFlight.wait(ctx)
}

// directOrderer is the whole journal of a single-node cluster. It applies an operation when it is
// submitted, so none is ever in flight.
type directOrderer struct {
	mu    sync.Mutex // guards local
	local applier
}

func (o *directOrderer) submit(ctx context.Context, op journal.Operation) submitted {
	o.mu.Lock()
	defer o.mu.Unlock()
	d := &o.local
	if d.failed != nil && d.retry() != nil {
		return submitted{err: d.failed}
	}
	if ctx.Err() != nil {
		return submitted{err: context.Cause(ctx)}
	}
	done, _, err := d.apply(d.state.Sequence+1, op)
	return submitted{done: done, err: err}
}

func (o *directOrderer) State() journal.State {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.local.state
}

func (o *directOrderer) withLog(f func(*applier, bool)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f(&o.local, o.local.failed == nil)
}

func (o *directOrderer) resetTruncations(mirror uint64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	d := &o.local
	had := d.truncations
	d.truncations = checkpoint.Truncations{Mirror: mirror}
	if had.To == 0 {
		return nil
	}
	err := d.failed
	if err == nil {
		err = d.persist(false, d.state)
	}
	if err != nil {
		d.truncations = had
	}
	return err
}

func (o *directOrderer) finalCheckpoint() (checkpoint.Record, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	d := &o.local
	return d.checkpoint(d.state), d.failed == nil && d.state != d.durable
}

func (o *directOrderer) stage(_ context.Context, op journal.Operation, _ copies) (journal.Operation, func(), error) {
	return op, nil, nil
}

func (o *directOrderer) project(int) journal.State { return o.State() }
func (o *directOrderer) diskWrite(bytes int) disk.Write {
	return disk.Write{Bytes: int64(bytes), Quorum: 1}
}
func (o *directOrderer) deleteCheckpoint() error       { return o.local.checkpoints.Delete(o.local.key) }
func (o *directOrderer) checkpointThrough(int64) error { return nil }
func (o *directOrderer) connected() bool               { return true }
func (o *directOrderer) ready() bool                   { return true }
func (o *directOrderer) inSync() bool                  { return true }
func (o *directOrderer) abort(error)                   {}
func (o *directOrderer) stopApplying()                 {}
func (o *directOrderer) holdPosition()                 {}
