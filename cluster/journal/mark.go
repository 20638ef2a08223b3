package journal

import (
	"encoding/binary"

	"kagami/messages"
)

// Mark is a message that is published to a stream before the stream is trimmed. It tells readers
// which topics were created too recently to have any operation in the trimmed messages.
//
// A node that missed the trimmed messages can start its replicas of those topics with empty logs.
// Without the mark, a topic created after the trim while all its replicas were down would never
// start, because each replica would wait to copy another.
type Mark struct {
	// Sequence is the last stream message that the mark describes.
	Sequence uint64
	// Below is an offset in the metadata log. Topics created at or after it have no operations in
	// the messages up to Sequence.
	Below int64
	// CarriedBytes is the size of the operations that were carried over the trim (see Carried).
	CarriedBytes int64
	// Splits lists the shards that were split off this one, so that a reader learns of them although
	// the messages that split them are trimmed. A Mark that only splits a shard has Sequence 0.
	Splits []Split
}

// Split moves half of a shard's partitions to a new shard. Their operations in later messages of the
// parent's stream have no effect.
type Split struct {
	Shard int32
	At    uint64 // sequence of the first Mark that listed the shard; 0 in that Mark itself
}

// splitSize is the encoded size of a Split: one byte for the shard, and the sequence.
const splitSize = 9

// markKey is a reserved key that no partition uses.
var markKey = messages.PartitionKey{TopicID: messages.TopicID{15: 4}}

// Message returns the journal message that carries the mark. The message has no number for
// deduplication, because duplicate marks are harmless.
func (m Mark) Message(author Author) Message {
	op := Operation{Kind: opMark, Base: int64(m.Sequence), Offset: m.Below, End: m.CarriedBytes}
	for _, s := range m.Splits {
		op.Batches = binary.BigEndian.AppendUint64(append(op.Batches, byte(s.Shard)), s.At)
	}
	return Message{Author: author, Entries: []Entry{{Key: markKey, Op: op}}}
}

// MarkOf returns the mark that m carries, if any.
func MarkOf(m Message) (mark Mark, ok bool) {
	if len(m.Entries) != 1 || m.Entries[0].Key != markKey || m.Entries[0].Op.Kind != opMark {
		return Mark{}, false
	}
	op := m.Entries[0].Op
	mark = Mark{Sequence: uint64(op.Base), Below: op.Offset, CarriedBytes: op.End}
	for b := op.Batches; len(b) >= splitSize; b = b[splitSize:] {
		mark.Splits = append(mark.Splits, Split{Shard: int32(b[0]), At: binary.BigEndian.Uint64(b[1:])})
	}
	return mark, true
}

// Cover tells a node that missed the messages up to sequence gapEnd which topics are unaffected. It
// returns a metadata offset: topics created at or after that offset had no operations in the missed
// messages. covered is the previous such offset, which the mark can only lower.
func (m Mark) Cover(covered int64, gapEnd uint64) int64 {
	if m.Sequence < gapEnd {
		return covered // the node also missed later messages, about which the mark says nothing
	}
	return min(covered, m.Below)
}
