package journal

import "kagami/messages"

// Mark is published to a stream before it is trimmed. It states that topics created at metadata
// offset Below or later have no operation at or before Sequence.
//
// A node that later finds a gap learns from it that such topics have missed nothing. Without the
// mark, a topic created after the trim while all its replicas were down would never start, because
// each replica would wait to copy another.
type Mark struct {
	Sequence uint64
	Below    int64
}

// markKey is a reserved key that no partition uses.
var markKey = messages.PartitionKey{TopicID: messages.TopicID{15: 4}}

// Message encodes the mark. It needs no message number, because duplicates are harmless.
func (m Mark) Message(author Author) Message {
	return Message{Author: author, Entries: []Entry{{Key: markKey, Op: Operation{Kind: opMark, Base: int64(m.Sequence), Offset: m.Below}}}}
}

// MarkOf returns the mark that m carries, if any.
func MarkOf(m Message) (mark Mark, ok bool) {
	if len(m.Entries) != 1 || m.Entries[0].Key != markKey || m.Entries[0].Op.Kind != opMark {
		return Mark{}, false
	}
	op := m.Entries[0].Op
	return Mark{Sequence: uint64(op.Base), Below: op.Offset}, true
}

// Cover returns the new ShardRecord.Covered of a node whose gap ends at sequence.
func (m Mark) Cover(covered int64, sequence uint64) int64 {
	if m.Sequence < sequence {
		return covered // the mark does not span the whole gap
	}
	return min(covered, m.Below)
}
