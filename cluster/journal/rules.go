package journal

import (
	"fmt"

	"kagami/messages"
)

// OpKind is the kind of an operation in the journal.
type OpKind int8

// These are the operation kinds. A Claim makes a node the partition's leader. A Baseline announces
// a log that already exists when a single-node cluster grows. A Commit is an Append whose batches
// were sent directly to the replicas instead of through the journal. All kinds except Append,
// Commit and RaiseLogStart change State.Generation, which invalidates operations that were proposed
// earlier.
const (
	OpClaim OpKind = iota + 1
	OpAppend
	OpTruncate
	OpRestartAt
	OpRaiseLogStart
	OpMode
	OpBaseline
	OpCommit
	// OpUncleanElection makes an out-of-sync replica the leader, and all replicas adopt its log.
	// The proposing node does not know the partition's current state, so the operation is checked
	// only for a higher leader epoch and replaces the entire state. It uses the same fields as a
	// Baseline, plus Reason and Base. Base is the position up to which the proposing node had
	// applied the journal.
	OpUncleanElection
	// opMark is the kind of an entry that announces that old messages are about to be trimmed from
	// the stream, or that carries an operation over that trim. Decide refuses such an entry.
	opMark OpKind = 64
)

// String returns the kind's name, as used in logs and in the names of test crash points.
func (k OpKind) String() string {
	switch k {
	case OpClaim:
		return "Claim"
	case OpAppend:
		return "Append"
	case OpTruncate:
		return "Truncate"
	case OpRestartAt:
		return "RestartAt"
	case OpRaiseLogStart:
		return "RaiseLogStart"
	case OpMode:
		return "Mode"
	case OpBaseline:
		return "Baseline"
	case OpCommit:
		return "Commit"
	case OpUncleanElection:
		return "UncleanElection"
	case opMark:
		return "Mark"
	default:
		return fmt.Sprintf("OpKind(%d)", int8(k))
	}
}

// Operation is a proposed change to a partition. Each field's comment lists the kinds that use it.
// A Commit uses the fields of an Append, with Size and Digest in place of Batches.
type Operation struct {
	Kind OpKind
	// Generation is the partition's State.Generation as the proposing node last saw it. The operation
	// is refused if that value has changed since. Claim ignores it.
	Generation int64

	Class   messages.Class // for Append: whether a client, a mirror or the broker wrote the batches
	Base    int64          // for Append, Truncate and RestartAt: the log end offset that the proposing node saw
	End     int64          // for Append and Baseline: the log end offset after the operation
	Batches []byte         // for Append: the record batches, which this package does not parse
	Size    int32          // for Commit: the length of the batches in bytes
	Digest  uint64         // for Commit: a hash that identifies the batches

	Offset int64         // the new log end for Truncate; the new log start for RestartAt, RaiseLogStart and Baseline
	Mode   messages.Mode // for Mode and Baseline: whether the partition becomes writable, sealed or mirroring

	Epoch int32           // for Claim and Baseline: the leader epoch
	Node  messages.NodeID // for Claim and Baseline: the node that leads the partition

	// Reason says why a Truncate or RestartAt removes records. A RaiseLogStart has a reason only
	// if removed records must be quarantined. Base is then the first offset to quarantine, and End
	// is the proposing node's time in Unix milliseconds.
	Reason string
}

// State is the replicated state of a partition. It depends only on the sequence of operations, so
// all replicas agree on it.
type State struct {
	Sequence int64 // journal position of the last operation, accepted or not; 0 if there was none
	// Generation invalidates earlier operations. It is the position of the last accepted leader change, truncation,
	// mode change or Baseline.
	Generation int64
	Mode       messages.Mode
	Epoch      int32           // current leader epoch, or NoEpoch if the partition has never had a leader
	Node       messages.NodeID // the partition's leader in that epoch
	LogStart   int64
	LogEnd     int64
	// ModeOffset is the log end at the last mode change, capped at LogEnd. When mirroring stops,
	// the records below this offset determine the last mirror epoch.
	ModeOffset int64
	// TruncatedAt is the journal position (not a log offset) of the last operation that removed or
	// replaced the end of the log: a RestartAt, Baseline, UncleanElection, or Truncate that lowered
	// LogEnd. A replica that has applied the journal up to that position has no diverging records.
	TruncatedAt int64
}

// NewState returns the state of a newly created partition.
func NewState() State {
	return State{Mode: messages.ModeWritable, Epoch: messages.NoEpoch, Node: messages.NoNode}
}

// Refusal is the result of validating an operation.
type Refusal int8

// Every value except Accepted is a reason for refusing an operation.
const (
	Accepted          Refusal = iota + 1
	RefusedGeneration         // the operation was proposed before the latest leader change, mode change or truncation
	RefusedEpoch              // a leadership claim has an outdated epoch, or an epoch that another node already has
	RefusedBase               // the base offset is not the log end
	RefusedMode               // the partition's mode forbids this writer, such as a client while mirroring
	RefusedMalformed          // the fields are invalid, which indicates a bug in the proposing node
)

// String describes the result for error messages.
func (r Refusal) String() string {
	switch r {
	case Accepted:
		return "accepted"
	case RefusedGeneration:
		return "stale generation"
	case RefusedEpoch:
		return "stale leader epoch"
	case RefusedBase:
		return "base offset is not the log end"
	case RefusedMode:
		return "mode does not accept this class"
	case RefusedMalformed:
		return "malformed operation"
	default:
		return fmt.Sprintf("Refusal(%d)", int8(r))
	}
}

// RefusalError returns the error for the caller that proposed a refused operation, or nil for
// Accepted.
func RefusalError(r Refusal, s State, op Operation) error {
	switch r {
	case Accepted:
		return nil
	case RefusedGeneration:
		return fmt.Errorf("%s refused: %s %d, now %d: %w",
			op.Kind, r, op.Generation, s.Generation, messages.ErrNotLeader)
	case RefusedEpoch:
		return fmt.Errorf("%s refused: epoch %d of node %d conflicts with epoch %d of node %d: %w",
			op.Kind, op.Epoch, op.Node, s.Epoch, s.Node, messages.ErrFencedLeaderEpoch)
	case RefusedBase:
		return fmt.Errorf("%s refused: %w: base %d, log end %d", op.Kind, ErrNotLogEnd, op.Base, s.LogEnd)
	case RefusedMode:
		return fmt.Errorf("%s refused: partition is %s and does not accept %s batches: %w",
			op.Kind, s.Mode, op.Class, messages.ErrReadOnlyTopic)
	case RefusedMalformed:
		return fmt.Errorf("%s refused: %s (base %d, end %d, offset %d): %w",
			op.Kind, r, op.Base, op.End, op.Offset, messages.ErrInvalidRequest)
	default:
		return fmt.Errorf("%s refused: %s: %w", op.Kind, r, messages.ErrInvalidRequest)
	}
}

// Decide validates op, which is at journal position seq, against the partition's state s and
// returns the next state. It is deterministic. An operation is accepted if all of these hold:
//
//	its generation is current (Claim: its epoch is higher, or equal from the same node;
//	UncleanElection: its epoch is higher)
//	its base offset is the log end (Append, Commit, Truncate, RestartAt)
//	the mode accepts its class (Append, Commit)
//
// A refused operation changes only State.Sequence. A truncation is checked against the log end
// because it can still be delivered after its proposer has timed out. It must then not remove
// records that were acknowledged in the meantime.
func Decide(s State, seq int64, op Operation) (State, Refusal) {
	s.Sequence = seq

	switch {
	case isMalformed(op):
		return s, RefusedMalformed
	case op.electsLeader() && !op.mayLeadAfter(s):
		return s, RefusedEpoch
	case !op.electsLeader() && op.Generation != s.Generation:
		return s, RefusedGeneration
	case op.hasBase() && op.Base != s.LogEnd:
		return s, RefusedBase
	case op.appends() && !s.Mode.Accepts(op.Class):
		return s, RefusedMode
	}
	return stateAfter(s, seq, op), Accepted
}

// electsLeader reports whether the operation is checked by its leader epoch instead of its generation, which a new
// leader need not know.
func (op *Operation) electsLeader() bool { return op.Kind == OpClaim || op.Kind == OpUncleanElection }

// mayLeadAfter reports whether the operation's leader epoch is recent enough. A leader may repeat its claim. An unclean
// election may not be repeated, because it would replace the log a second time.
func (op *Operation) mayLeadAfter(s State) bool {
	repeatsClaim := op.Kind == OpClaim && op.Epoch == s.Epoch && op.Node == s.Node
	return op.Epoch > s.Epoch || repeatsClaim
}

func (op *Operation) appends() bool { return op.Kind == OpAppend || op.Kind == OpCommit }

// hasBase reports whether the operation is accepted only if op.Base equals the log end offset.
func (op *Operation) hasBase() bool {
	return op.appends() || op.Kind == OpTruncate || op.Kind == OpRestartAt
}

// stateAfter returns the state after an accepted operation.
func stateAfter(s State, seq int64, op Operation) State {
	switch op.Kind {
	case OpAppend, OpCommit:
		s.LogEnd = op.End
		return s
	case OpRaiseLogStart:
		s.LogStart = max(s.LogStart, min(op.Offset, s.LogEnd))
		return s
	case OpClaim:
		s.Epoch = op.Epoch
		s.Node = op.Node
	case OpTruncate:
		if op.Offset < s.LogEnd {
			s.TruncatedAt = seq
		}
		s.LogEnd = min(s.LogEnd, op.Offset)
		s.LogStart = min(s.LogStart, s.LogEnd)
		s.ModeOffset = min(s.ModeOffset, s.LogEnd)
	case OpRestartAt:
		s.LogStart = op.Offset
		s.LogEnd = op.Offset
		s.ModeOffset = op.Offset
		s.TruncatedAt = seq
	case OpMode:
		if op.Mode != s.Mode {
			// Only a real mode change updates ModeOffset. A retried failover seals the partition a
			// second time, possibly after it has appended control records. ModeOffset must stay
			// before those records, because the last mirror epoch is read from the records below
			// it.
			s.Mode = op.Mode
			s.ModeOffset = s.LogEnd
		}
	case OpBaseline, OpUncleanElection:
		s.Mode = op.Mode
		s.Epoch = op.Epoch
		s.Node = op.Node
		s.LogStart = op.Offset
		s.LogEnd = op.End
		s.ModeOffset = op.End
		s.TruncatedAt = seq
	case opMark: // unreachable, because Decide refuses this kind as malformed
	}

	s.Generation = seq
	return s
}

// isMalformed reports whether op is invalid in every state.
func isMalformed(op Operation) bool {
	switch op.Kind {
	case OpClaim:
		return op.Epoch < 0 || op.Node < 0
	case OpAppend, OpCommit:
		hasOffsets := 0 <= op.Base && op.Base < op.End
		hasKnownClass := messages.ClassClient <= op.Class && op.Class <= messages.ClassInternal
		return op.Size < 0 || !hasOffsets || !hasKnownClass
	case OpTruncate, OpRestartAt:
		return op.Offset < 0 || op.Base < 0
	case OpRaiseLogStart:
		return op.Offset < 0
	case OpMode:
		return !KnownMode(op.Mode)
	case OpBaseline, OpUncleanElection:
		return op.Offset < 0 || op.End < op.Offset || !KnownMode(op.Mode)
	case opMark:
		return true
	default:
		return true
	}
}

// KnownMode reports whether m is a defined mode.
func KnownMode(m messages.Mode) bool {
	return m >= messages.ModeWritable && m <= messages.ModeMirroring
}
