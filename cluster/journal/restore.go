package journal

import (
	"hash/fnv"
	"math"

	"kagami/messages"
)

// ShardRecord is a node's checkpointed position in a journal shard. The node's durable partition
// checkpoints include every operation of the shard up to Sequence.
type ShardRecord struct {
	Sequence    uint64 // stream sequence of the last checkpointed message; 0 if there is none
	Fingerprint uint64 // hash of the header of the message at Sequence; 0 if the node never received it
	// Covered is an offset in the metadata log. This node has missed no operation of the topics
	// that were created at or after that offset.
	Covered int64
	// SplitAt is the sequence in the parent's stream at which the shard was split off, or 0 if the
	// cluster was created with the shard.
	SplitAt uint64
}

// Fingerprint hashes a message's header, which includes its author, number and checksum.
func Fingerprint(payload []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(payload[:min(len(payload), messageHeaderSize)])
	return h.Sum64()
}

// Start says how a node must resume reading a shard.
type Start int8

const (
	// StartFollow means that the node can continue with the message after its checkpointed
	// position.
	StartFollow Start = iota + 1
	// StartCopy means that the messages that the node needs were trimmed, or that the node cannot
	// verify that the stream is unchanged. Its replicas must be copied from peers.
	StartCopy
	// StartRewound means that the stream was restored from a backup or recreated. The node's logs
	// may contain operations that the stream no longer has, so the node must not resume reading.
	StartRewound
)

// String returns the lower-case name.
func (s Start) String() string {
	switch s {
	case StartFollow:
		return "follow"
	case StartCopy:
		return "copy"
	case StartRewound:
		return "rewound"
	default:
		return "Start(?)"
	}
}

// AfterGap returns the position to checkpoint for a node that missed the messages up to and
// including sequence, because they were trimmed. It assumes that the gap affects every topic.
func AfterGap(sequence uint64) ShardRecord {
	return ShardRecord{Sequence: sequence, Covered: math.MaxInt64}
}

// Needs returns the first sequence that the node reads after a restart. If the message at Sequence
// has a fingerprint, the node rereads that message to verify that the stream is unchanged.
func (r ShardRecord) Needs() uint64 {
	if r.Fingerprint == 0 {
		return r.Sequence + 1
	}
	return r.Sequence
}

// Compare decides how to resume reading a stream, given the first and last sequence that the
// stream holds. payload is the stream's message at r.Sequence, or nil if there is none. Nodes
// check this at startup and after every reconnect.
func (r ShardRecord) Compare(first, last uint64, payload []byte) Start {
	switch {
	case last < r.Sequence:
		return StartRewound
	case r.Fingerprint == 0 && first <= r.Sequence+1:
		return StartFollow
	case first > r.Sequence || payload == nil:
		return StartCopy
	case Fingerprint(payload) != r.Fingerprint:
		return StartRewound
	default:
		return StartFollow
	}
}

// StartsEmpty reports whether a replica without a checkpoint may start with an empty log and the
// initial state. That is safe only if the node has missed no operation of the partition. Otherwise
// the replica would accept operations that all others refuse, so it must be copied from a peer.
//
// covered is a metadata offset: the node has received every operation of the topics created at or
// after it. It is zero if the node has read the journal shard from the start. skipped is true if
// the node received an operation of the partition while it had no replica.
func StartsEmpty(key messages.PartitionKey, covered int64, skipped bool) bool {
	return key.CreatedAt >= covered && !skipped
}

// RemovesBytes reports whether op truncates the log. Before applying op, a replica must flush its
// log and durably checkpoint the truncation as pending. Otherwise recovery from an older checkpoint
// could confuse records from before and after the truncation.
func RemovesBytes(op Operation) bool {
	return op.Kind == OpTruncate || op.Kind == OpRestartAt
}

// Newer reports whether state s is at least as recent as old, so that its checkpoint may replace
// the old one. A periodic checkpoint taken before a truncation must not overwrite the truncation's
// checkpoint.
func Newer(s, old State) bool { return s.Sequence >= old.Sequence }

// Extends reports whether the local log is a prefix of the peer's log and can catch up by
// appending at localEnd. The peer's state must not be older, and the peer must not have truncated
// since local.Sequence.
//
// If the result is false, the caller must empty the log, copy from peer.LogStart and reset
// local.Sequence to peer.TruncatedAt. If local.Sequence stayed higher, a later call could overlook
// a truncation and mistake the partial copy for a prefix of another peer's log.
func Extends(local State, localEnd int64, peer State) bool {
	isEarlierState := 0 < local.Sequence && local.Sequence <= peer.Sequence
	missedTruncation := local.Sequence < peer.TruncatedAt
	endsInPeersLog := peer.LogStart <= localEnd && localEnd <= peer.LogEnd
	return isEarlierState && !missedTruncation && endsInPeersLog
}

// Install returns the state that a replica adopts after copying a peer's log. The peer's state
// includes all operations up to peerPosition, and the replica has buffered all operations after
// bufferedAfter. ok is false if operations between the two are missing, in which case the copy
// must continue.
func Install(peer State, peerPosition, bufferedAfter int64) (s State, ok bool) {
	if peerPosition < bufferedAfter {
		return peer, false
	}
	peer.Sequence = max(peer.Sequence, peerPosition)
	return peer, true
}
