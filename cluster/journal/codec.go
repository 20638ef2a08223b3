package journal

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"strconv"
	"unicode/utf8"

	"kagami/messages"
)

// A message is encoded big-endian. The columns are byte offset, size and field.
//
//	 0   1  version
//	 1   1  zero
//	 2   2  number of entries
//	 4   4  CRC-32C of the rest of the message
//	 8   4  author's node
//	12  16  author's incarnation
//	28   8  message number
//	36      entries
//
// Every entry has all of the following fields, whatever the kind of its operation:
//
//	 0  16  topic ID
//	16   8  metadata offset of the topic's creation
//	24   4  partition
//	28   1  kind
//	29   1  class
//	30   1  mode
//	31   1  zero
//	32   8  generation
//	40   8  base
//	48   8  end
//	56   8  offset, or the digest of a Commit
//	64   4  epoch, or the size of a Commit
//	68   4  node
//	72   2  length of the reason
//	74   2  zero
//	76   4  length of the batches
//	80      reason, batches
//
// The checksum includes the batches, because Kafka's batch CRC does not cover the base offset and
// leader epoch.
//
// A message has version 2 only if it contains an operation kind that version 1 lacks. A node with
// older software stops reading the shard at such a message. Otherwise it would refuse an operation
// that the other nodes accept, and its replicas would diverge.
const (
	messageVersion    = 2
	messageHeaderSize = 36
	entryHeaderSize   = 80
)

const (
	// MessageEntriesMax is the maximum number of entries in one message.
	MessageEntriesMax = 1 << positionIndexBits
	// ReasonBytesMax is the length to which Operation.Reason is shortened when it is encoded.
	ReasonBytesMax = 1024
)

// positionIndexBits is the number of low bits of a journal position (see At) that store an entry's
// index within its message. The high bits store the message's stream sequence.
const positionIndexBits = 12

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// At returns the journal position of an entry, given its message's stream sequence and its index
// within that message. Positions increase in delivery order.
func At(sequence uint64, index int) int64 {
	return int64(sequence<<positionIndexBits | uint64(index))
}

// SequenceOf returns the stream sequence of the message that contains the entry at a journal
// position.
func SequenceOf(position int64) uint64 { return uint64(position) >> positionIndexBits }

// Author identifies the process that published a message. The random incarnation distinguishes it
// from earlier processes on the same node.
type Author struct {
	Node        messages.NodeID
	Incarnation [16]byte
}

// MessageID returns the ID by which the stream deduplicates a resent message.
func (a Author) MessageID(number uint64) string {
	return hex.EncodeToString(a.Incarnation[:]) + "-" + strconv.FormatUint(number, 10)
}

// Entry is an operation together with the partition that it applies to.
type Entry struct {
	Key messages.PartitionKey
	Op  Operation
}

// size returns the encoded size in bytes.
func (e *Entry) size() int {
	return entryHeaderSize + min(len(e.Op.Reason), ReasonBytesMax) + len(e.Op.Batches)
}

// Message is the unit that is published to a stream. A message without entries is a heartbeat: its
// delivery shows the author that the stream works. Heartbeats have their own series of numbers.
type Message struct {
	Author  Author
	Number  uint64 // each author numbers its messages to a journal shard from 1
	Entries []Entry
}

// AppendTo appends the encoded message to b. The message must have at most MessageEntriesMax
// entries.
func (m *Message) AppendTo(b []byte) []byte {
	begin := len(b)
	be := binary.BigEndian
	b = append(b, 1, 0)
	b = be.AppendUint16(b, uint16(len(m.Entries)))
	b = append(b, 0, 0, 0, 0)
	b = be.AppendUint32(b, uint32(m.Author.Node))
	b = append(b, m.Author.Incarnation[:]...)
	b = be.AppendUint64(b, m.Number)

	for i := range m.Entries {
		b = m.Entries[i].appendTo(b)
		if kind := m.Entries[i].Op.Kind; kind >= OpCommit && kind < opMark {
			b[begin] = messageVersion
		}
	}
	setChecksum(b[begin:])
	return b
}

func setChecksum(b []byte) {
	binary.BigEndian.PutUint32(b[4:], crc32.Checksum(b[8:], castagnoli))
}

func (e *Entry) appendTo(b []byte) []byte {
	be := binary.BigEndian
	op := e.Op
	if op.Kind == OpCommit {
		op.Offset = int64(op.Digest)
		op.Epoch = op.Size
	}
	reason := op.Reason
	if len(reason) > ReasonBytesMax {
		cut := ReasonBytesMax
		for cut > 0 && !utf8.RuneStart(reason[cut]) {
			cut--
		}
		reason = reason[:cut]
	}

	b = append(b, e.Key.TopicID[:]...)
	b = be.AppendUint64(b, uint64(e.Key.CreatedAt))
	b = be.AppendUint32(b, uint32(e.Key.Partition))
	b = append(b, byte(op.Kind), byte(op.Class), byte(op.Mode), 0)
	b = be.AppendUint64(b, uint64(op.Generation))
	b = be.AppendUint64(b, uint64(op.Base))
	b = be.AppendUint64(b, uint64(op.End))
	b = be.AppendUint64(b, uint64(op.Offset))
	b = be.AppendUint32(b, uint32(op.Epoch))
	b = be.AppendUint32(b, uint32(op.Node))
	b = be.AppendUint16(b, uint16(len(reason)))
	b = append(b, 0, 0)
	b = be.AppendUint32(b, uint32(len(op.Batches)))
	b = append(b, reason...)
	return append(b, op.Batches...)
}

// Parse decodes a message. The batches in the result point into b and are not copied. An error
// wraps ErrDamagedMessage or ErrNewerMessage. Parse does not validate the operations; Decide does.
func Parse(b []byte) (Message, error) {
	be := binary.BigEndian
	if len(b) > 0 && b[0] > messageVersion {
		return Message{}, fmt.Errorf("%w: version %d, but this build supports up to %d: update this node",
			ErrNewerMessage, b[0], messageVersion)
	}
	if len(b) < messageHeaderSize || b[0] == 0 {
		return Message{}, fmt.Errorf("%w: no valid header in %d bytes", ErrDamagedMessage, len(b))
	}
	sum := crc32.Checksum(b[8:], castagnoli)
	want := be.Uint32(b[4:])
	if sum != want {
		return Message{}, fmt.Errorf("%w: stored checksum %08x, computed %08x", ErrDamagedMessage, want, sum)
	}
	count := int(be.Uint16(b[2:]))
	if count > MessageEntriesMax || count*entryHeaderSize > len(b)-messageHeaderSize {
		return Message{}, fmt.Errorf("%w: %d entries in %d bytes", ErrDamagedMessage, count, len(b))
	}

	m := Message{Author: Author{Node: messages.NodeID(be.Uint32(b[8:]))}, Number: be.Uint64(b[28:])}
	copy(m.Author.Incarnation[:], b[12:28])
	rest := b[messageHeaderSize:]
	if count > 0 {
		m.Entries = make([]Entry, count)
	}
	for i := range m.Entries {
		var ok bool
		if rest, ok = m.Entries[i].parse(rest); !ok {
			return Message{}, fmt.Errorf("%w: entry %d of %d", ErrDamagedMessage, i, count)
		}
	}

	if len(rest) > 0 || b[1] != 0 {
		return Message{}, fmt.Errorf("%w: %d bytes after the last entry", ErrDamagedMessage, len(rest))
	}
	return m, nil
}

// parse decodes the first entry in b.
func (e *Entry) parse(b []byte) (rest []byte, ok bool) {
	be := binary.BigEndian
	if len(b) < entryHeaderSize || b[31]|b[74]|b[75] != 0 {
		return nil, false
	}
	reason := int(be.Uint16(b[72:]))
	batches := int64(be.Uint32(b[76:]))
	if reason > ReasonBytesMax || int64(len(b)-entryHeaderSize) < int64(reason)+batches {
		return nil, false
	}

	copy(e.Key.TopicID[:], b)
	e.Key.CreatedAt = int64(be.Uint64(b[16:]))
	e.Key.Partition = int32(be.Uint32(b[24:]))
	e.Op = Operation{
		Kind:       OpKind(b[28]),
		Class:      messages.Class(b[29]),
		Mode:       messages.Mode(b[30]),
		Generation: int64(be.Uint64(b[32:])),
		Base:       int64(be.Uint64(b[40:])),
		End:        int64(be.Uint64(b[48:])),
		Offset:     int64(be.Uint64(b[56:])),
		Epoch:      int32(be.Uint32(b[64:])),
		Node:       messages.NodeID(be.Uint32(b[68:])),
	}
	if op := &e.Op; op.Kind == OpCommit {
		op.Digest = uint64(op.Offset)
		op.Size = op.Epoch
		op.Offset = 0
		op.Epoch = 0
	}

	b = b[entryHeaderSize:]
	e.Op.Reason = string(b[:reason])
	end := reason + int(batches)
	if batches > 0 {
		e.Op.Batches = b[reason:end:end]
	}
	return b[reason+int(batches):], true
}
