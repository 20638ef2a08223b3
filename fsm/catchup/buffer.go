package catchup

import (
	"errors"
	"slices"

	"kagami/cluster/journal"
)

// buffer holds the operations that were delivered while a replica was behind.
type buffer struct {
	operations []journal.CarriedOperation // in journal order
	after      int64                      // operations has every delivered operation after this position
	bytes      int
	bytesMax   int
	// partial is set if the replica may lack operations that the buffer does not have, because the buffer has
	// overflowed or the replica has had to replay the journal. It is reset once the replica is in sync.
	partial bool
}

// operationOverhead is the approximate size of a buffered operation without its batches.
const operationOverhead = 128

func (b *buffer) dropThrough(position int64) {
	b.after = max(b.after, position)
	for len(b.operations) > 0 && b.operations[0].Position <= position {
		b.bytes -= len(b.operations[0].Op.Batches) + operationOverhead
		b.operations[0] = journal.CarriedOperation{}
		b.operations = b.operations[1:]
	}
}

// BufferAfter returns the journal position after which the buffer has every delivered operation. It
// is 0 while the replica is caught up.
func (m *Machine) BufferAfter() int64 { return m.buffer.after }

// Buffered returns the buffered operations in journal order. The caller must not change them.
func (m *Machine) Buffered() []journal.CarriedOperation { return m.buffer.operations }

// LacksOperations reports whether the node may have received operations of the partition that the replica has not
// applied. A restart loses the buffer, so the replica's checkpoint must then keep it from starting empty.
func (m *Machine) LacksOperations() bool { return m.buffer.partial || len(m.buffer.operations) > 0 }

// Buffer keeps a delivered operation for later, and copies its batches. If the replica is caught up, it
// returns false instead. The caller must then execute the operation, unless the replica's state
// already includes it, and call Executed.
//
// An operation is buffered even if the state includes it, because a copy may replace the state with
// an older one.
func (m *Machine) Buffer(position int64, op journal.Operation) bool {
	b := &m.buffer
	size := len(op.Batches) + operationOverhead
	if m.CaughtUp() {
		return false
	}
	if !m.LacksOperations() {
		m.perform(MarkChanged, input{})
	}
	switch {
	case len(b.operations) > 0 && position <= b.operations[len(b.operations)-1].Position: // a repeated delivery
	case b.bytes+size > b.bytesMax:
		b.partial = true
		m.notify(input{event: Overflowed, position: position})
	default:
		op.Batches = slices.Clone(op.Batches)
		b.operations = append(b.operations, journal.CarriedOperation{Position: position, Op: op})
		b.bytes = b.bytes + size
	}
	return true
}

// Executed reports the result of executing an operation. cause is used only with the outcome Failed.
func (m *Machine) Executed(position int64, op journal.Operation, outcome Outcome, cause error) {
	switch {
	case outcome == NeedsCopy:
		m.notify(input{event: Missed, position: position})
	case outcome == Failed && m.CaughtUp():
		m.notify(input{event: DiskFailed, position: position - 1, cause: cause})
		m.Buffer(position, op)
	case outcome == Failed:
		m.cause = cause
	case op.Kind == journal.OpBaseline && m.replica.Local().State.Generation == position:
		m.notify(input{event: Announced})
	}
}

// execute applies an operation from the buffer or from a replay, and returns its disk error.
func (m *Machine) execute(position int64, op journal.Operation) error {
	if position <= m.replica.Local().State.Sequence {
		return nil
	}
	outcome, err := m.replica.Execute(position, op)
	m.Executed(position, op, outcome, err)
	if outcome != Failed {
		return nil
	}
	return err
}

// ApplyBuffer applies the buffered operations if they are all that the replica lacks, which brings it
// in sync. It does nothing in other states. It can be called again after a disk error.
func (m *Machine) ApplyBuffer() error {
	for (m.state == Buffering || m.state == Draining) && len(m.buffer.operations) > 0 {
		next := m.buffer.operations[0]
		if err := m.execute(next.Position, next.Op); err != nil {
			return err
		}
		m.buffer.dropThrough(next.Position)
	}
	return m.fire(input{event: BufferApplied})
}

// ErrNotReplaying stops a replay that the replica no longer needs or cannot use.
var ErrNotReplaying = errors.New("the replica is not replaying the journal")

// ReplayRange returns the journal sequences, inclusive, whose operations the caller must pass to
// Replay before it calls Replayed. The range may be empty. ok is false unless the state is Replaying.
func (m *Machine) ReplayRange() (first, last uint64, ok bool) {
	first = max(m.replayNext, journal.SequenceOf(m.replica.Local().State.Sequence+1))
	return first, journal.SequenceOf(m.buffer.after), m.state == Replaying
}

// Replay applies an operation that was reread from the journal. It returns a disk error or
// ErrNotReplaying, either of which must end the replay.
func (m *Machine) Replay(position int64, op journal.Operation) error {
	if m.state != Replaying {
		return ErrNotReplaying
	}
	return m.execute(position, op)
}

// Replayed reports that a replay has ended, for whatever reason, and has passed all operations before
// the sequence next to Replay. trimmed means that the journal no longer has that sequence. Otherwise
// an unfinished replay continues there, so it ends even if every attempt times out.
func (m *Machine) Replayed(next uint64, trimmed bool) {
	if m.state != Replaying {
		return
	}
	m.replayNext = max(m.replayNext, next)
	if m.replayNext > journal.SequenceOf(m.buffer.after) {
		m.notify(input{event: Replayed})
	} else if trimmed {
		m.notify(input{event: ReplayTrimmed})
	}
}
