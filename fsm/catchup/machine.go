package catchup

import (
	"slices"

	"kagami/cluster/journal"
)

// Replica is the log and the checkpoint that a Machine brings in sync. Its methods must not call
// methods that change the Machine.
type Replica interface {
	// Local describes the replica as it is now.
	Local() Local
	// Execute validates an operation and applies it if it is accepted. The error is the disk error
	// if the outcome is Failed, and is ignored otherwise.
	Execute(position int64, op journal.Operation) (Outcome, error)
	// Perform carries out an effect. Only the Before effects of a Transition may fail.
	Perform(e Effect) error
	// Moved reports a transition that has taken place.
	Moved(t *Transition)
}

// Local describes a replica's log and checkpoint.
type Local struct {
	State        journal.State // the state after the last applied operation
	Checkpointed journal.State // the state in the last checkpoint that is not marked as behind
	LogStart     int64
	LogEnd       int64
	// Truncating is set while a truncation has failed partway. The next operation repeats it.
	Truncating bool
}

// Outcome is the result of executing an operation.
type Outcome int8

const (
	// Done means that the operation was applied or refused.
	Done Outcome = iota + 1
	// Failed means that a disk error has left the state unchanged, so the operation can be repeated.
	Failed
	// NeedsCopy means that the replica can get the operation's effect only by copying a peer's log.
	// An example is a Commit whose batches the replica never received.
	NeedsCopy
)

// PinnedCheckpointsMin is the number of periodic checkpoints for which a replica with a failing disk
// pins the journal before it checks whether a peer has its records.
const PinnedCheckpointsMin = 12

// Machine is the catch-up state of one replica. It allocates nothing while the replica is in sync.
// It is not safe for concurrent use.
type Machine struct {
	replica Replica
	state   State // assigned only by fire
	cause   error // the last disk error, or nil if a disk error is not why the replica is behind
	buffer  buffer

	replayNext        uint64 // the first journal sequence that a replay has yet to read
	pinnedCheckpoints int    // the number of periodic checkpoints since the replica pinned the journal
}

// New returns a Machine in the state Opening. Its buffer holds about bufferBytesMax bytes.
func New(r Replica, bufferBytesMax int) Machine {
	return Machine{replica: r, state: Opening, buffer: buffer{bytesMax: bufferBytesMax}}
}

// Transitions returns the rows of the table, which the caller must not change.
func Transitions() []Transition { return transitions }

func (t *Transition) matches(s State, e Event, f Facts) bool {
	factsMatch := f&t.If == t.If && f&t.Unless == 0
	return slices.Contains(t.On, e) && slices.Contains(t.From, s) && factsMatch
}

// input is an event with its details.
type input struct {
	event    Event
	facts    Facts
	position int64         // for StartBuffer
	stored   func() uint64 // for ReplayFromCheckpoint: returns the first sequence that the node needs after a crash
	cause    error
}

// fire makes the transition that matches an event, if there is one. It returns the error of a failed
// Before effect.
func (m *Machine) fire(in input) error {
	for i := range transitions {
		t := &transitions[i]
		if !t.matches(m.state, in.event, in.facts) {
			continue
		}
		for _, e := range t.Before {
			if err := m.replica.Perform(e); err != nil {
				m.cause = err
				return err
			}
		}
		if t.To != 0 {
			m.state = t.To
		}
		m.forgetObsolete(in.cause)
		for _, e := range t.Then {
			m.perform(e, in)
		}
		m.replica.Moved(t)
		break
	}
	return nil
}

// notify is fire for the events whose transitions have no Before effects, and so cannot fail.
func (m *Machine) notify(in input) { _ = m.fire(in) }

// forgetObsolete resets the details that the new state does not use.
func (m *Machine) forgetObsolete(cause error) {
	if cause != nil || m.CaughtUp() || m.NeedsPeer() {
		m.cause = cause
	}
	if !m.PinsJournal() {
		m.replayNext = 0
		m.pinnedCheckpoints = 0
	}
	if m.CaughtUp() {
		m.buffer = buffer{bytesMax: m.buffer.bytesMax}
	}
}

func (m *Machine) perform(e Effect, in input) {
	switch e {
	case StartBuffer:
		m.buffer.dropThrough(in.position)
	case ReplayFromBuffer:
		m.replayNext = journal.SequenceOf(m.buffer.after + 1)
	case ReplayFromCheckpoint:
		m.replayNext = in.stored()
		m.buffer.partial = true
	case RollBack, StoreCheckpoint, MarkChanged, ScheduleRepair:
		_ = m.replica.Perform(e) // a Then effect cannot fail
	}
}

// State returns the current state.
func (m *Machine) State() State { return m.state }

// Cause returns the disk error that keeps the replica out of sync, or nil.
func (m *Machine) Cause() error { return m.cause }

// CaughtUp reports whether the replica has applied every delivered operation, so that it may lead.
func (m *Machine) CaughtUp() bool { return m.state == InSync || m.state == Unannounced }

// PinsJournal reports whether the node's stored journal position must not advance. The journal could
// otherwise trim operations that the replica lacks and that may be stored nowhere else.
func (m *Machine) PinsJournal() bool { return m.state == Buffering || m.state == Replaying }

// NeedsPeer reports whether the replica can catch up only by copying a peer's log.
func (m *Machine) NeedsPeer() bool { return m.state == Copying || m.state == Replacing }

// Found is what a replica found when it opened.
type Found struct {
	Facts Facts // any of SingleNode, Complete and Late
	// Stored is the first journal sequence that the node needs after a crash. It is used only with Late.
	Stored uint64
}

// Open leaves the state Opening.
func (m *Machine) Open(f Found) {
	m.notify(input{event: Opened, facts: f.Facts, stored: func() uint64 { return f.Stored }})
}

// Attach reports that the journal now routes operations to the replica. applied is the last sequence
// that the node has applied. The next message may be in delivery, and may have passed the replica.
func (m *Machine) Attach(applied uint64) {
	m.notify(input{event: Attached, position: endOf(applied + 1)})
}

// SyncFailed reports a failed fsync. applied is the last journal sequence that the node has applied.
func (m *Machine) SyncFailed(applied uint64, cause error) {
	m.notify(input{event: DiskFailed, position: max(m.replica.Local().State.Sequence, endOf(applied)), cause: cause})
}

// BeginSkip is called when the node finds that journal messages were trimmed before it read them. It
// returns the position up to which the replica needs none of their operations. The caller then delivers
// the later ones if they were carried over, and calls Skip if not.
func (m *Machine) BeginSkip() (applied int64) {
	if !m.CaughtUp() && !m.PinsJournal() {
		return 0 // a copy may replace the state with an older one
	}
	applied = m.replica.Local().State.Sequence
	if m.PinsJournal() {
		m.buffer.dropThrough(applied)
	}
	return applied
}

// Skip reports that the replica has missed operations in the messages up to sequence.
func (m *Machine) Skip(sequence uint64) { m.notify(input{event: Missed, position: endOf(sequence)}) }

// Replace reports that the log is damaged, and that a peer's whole log is intact. applied is the last
// journal sequence that the node has applied.
func (m *Machine) Replace(applied uint64) {
	m.notify(input{event: Damaged, position: max(m.replica.Local().State.Sequence, endOf(applied))})
}

// Renewed reports that the log is writable again after a disk failure, and rolls it back if it has
// lost records. It calls stored after a rollback, to get the first journal sequence that the node
// needs after a crash. If it returns an error, the caller must call it again before any other repair.
func (m *Machine) Renewed(stored func() uint64) error {
	l := m.replica.Local()
	if l.Truncating || l.LogEnd >= l.State.LogEnd {
		return nil
	}
	in := input{event: LogShortened, stored: stored}
	if l.Checkpointed.LogEnd <= l.LogEnd && l.Checkpointed.Sequence <= l.State.Sequence {
		in.facts = Complete
	}
	return m.fire(in)
}

// CountCheckpoint reports that the replica's pin has kept a periodic checkpoint from advancing.
func (m *Machine) CountCheckpoint() { m.pinnedCheckpoints++ }

// PinnedLong reports whether the caller should ask for a peer that has applied the journal up to
// BufferAfter, and then call PeerHas.
func (m *Machine) PinnedLong() bool { return m.pinnedCheckpoints >= PinnedCheckpointsMin }

// PeerHas reports that a peer is in sync and has applied the journal up to position.
func (m *Machine) PeerHas(position int64) {
	if position < m.buffer.after {
		return
	}
	in := input{event: PeerHasRecords}
	if m.PinnedLong() {
		in.facts = PinnedLong
	}
	m.notify(in)
}

// endOf returns the last journal position of a message.
func endOf(sequence uint64) int64 { return journal.At(sequence+1, 0) - 1 }

// String returns the name of the state's constant.
func (s State) String() string {
	return [...]string{
		"State(0)", "Opening", "InSync", "Unannounced", "Buffering", "Replaying", "Copying", "Replacing", "Draining",
	}[s]
}
