package replica

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// The checkpoint file consists of a header and fixed-size records, so a corrupt record cannot hide
// the next one. Fields are big-endian and listed by byte offset.
//
//	header   0 "KAGAMICP"   8 version uint32   12 zero uint32
//	record   0 CRC-32C of the rest of the record
//	         4 kind (1 put, 2 delete)   5 mode   6 pending operation
//	         7 flags (1 replicated, 2 behind, 4 added)
//	         8 topic ID   24 created at int64   32 partition int32
//	        36 epoch int32   40 node int32   44 zero uint32
//	        48 sequence   56 generation   64 log start   72 log end
//	        80 mode offset   88 pending offset (int64 each)
//	        96 truncated records   104 bytes   112 from   120 to (int64 each)
//	       128 hash of the mirror's name uint64
//	       136 sequence of the last truncation int64
//
// Version 1 records end at byte 96 and version 2 records at byte 136. Such files are upgraded when
// they are opened.
const (
	checkpointMagic       = "KAGAMICP"
	checkpointVersion     = 3
	checkpointHeaderSize  = 16
	checkpointRecordSize  = 144
	checkpointRecordSize1 = 96
	checkpointRecordSize2 = 136

	checkpointPut    = 1
	checkpointDelete = 2
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checkpoint is the durable form of a partition's journal state.
type Checkpoint struct {
	Key   messages.PartitionKey
	State journal.State
	// Pending is OpTruncate or OpRestartAt if a truncation of that kind was accepted but may not
	// have completed, and zero otherwise. State already reflects the truncation. Opening the
	// replica performs the truncation again.
	Pending       journal.OpKind
	PendingOffset int64
	// Truncations has the total records and bytes removed by truncations, including a pending one.
	Truncations TruncationCount
	// Replicated is set in a multi-node cluster, where State.Sequence is a position in the journal
	// instead of a local counter.
	Replicated bool
	// Behind means that the log has missed operations and must be copied from a peer.
	Behind bool
	// Added means that the replica was assigned to an existing partition and has yet to copy its log.
	// This node has then ignored the partition's earlier operations, so the log must not start empty.
	Added bool
}

func checkpointHeader() []byte {
	b := make([]byte, checkpointHeaderSize)
	copy(b, checkpointMagic)
	binary.BigEndian.PutUint32(b[8:], checkpointVersion)
	return b
}

// checkCheckpointHeader validates the file header at the start of b and returns the record size of
// the file's version.
func checkCheckpointHeader(b []byte) (recordSize int, err error) {
	if len(b) < checkpointHeaderSize || string(b[:8]) != checkpointMagic {
		return 0, fmt.Errorf("%w: it does not start with %s; delete it, and the node restores its state from its logs or its peers", ErrDamaged, checkpointMagic)
	}
	switch v := binary.BigEndian.Uint32(b[8:]); v {
	case checkpointVersion:
		return checkpointRecordSize, nil
	case 1:
		return checkpointRecordSize1, nil
	case 2:
		return checkpointRecordSize2, nil
	default:
		return 0, fmt.Errorf("%w: version %d, but this build supports up to %d", ErrDamaged, v, checkpointVersion)
	}
}

func appendCheckpointRecord(dst []byte, kind byte, c Checkpoint) []byte {
	n := len(dst)
	dst = append(dst, make([]byte, checkpointRecordSize)...)
	b := dst[n:]
	be := binary.BigEndian
	b[4], b[5], b[6] = kind, byte(c.State.Mode), byte(c.Pending)
	if c.Replicated {
		b[7] = 1
	}
	if c.Behind {
		b[7] |= 2
	}
	if c.Added {
		b[7] |= 4
	}
	copy(b[8:], c.Key.TopicID[:])
	be.PutUint64(b[24:], uint64(c.Key.CreatedAt))
	be.PutUint32(b[32:], uint32(c.Key.Partition))
	be.PutUint32(b[36:], uint32(c.State.Epoch))
	be.PutUint32(b[40:], uint32(c.State.Node))
	be.PutUint64(b[48:], uint64(c.State.Sequence))
	be.PutUint64(b[56:], uint64(c.State.Generation))
	be.PutUint64(b[64:], uint64(c.State.LogStart))
	be.PutUint64(b[72:], uint64(c.State.LogEnd))
	be.PutUint64(b[80:], uint64(c.State.ModeOffset))
	be.PutUint64(b[88:], uint64(c.PendingOffset))
	be.PutUint64(b[96:], uint64(c.Truncations.Records))
	be.PutUint64(b[104:], uint64(c.Truncations.Bytes))
	be.PutUint64(b[112:], uint64(c.Truncations.From))
	be.PutUint64(b[120:], uint64(c.Truncations.To))
	be.PutUint64(b[128:], c.Truncations.Mirror)
	be.PutUint64(b[136:], uint64(c.State.TruncatedAt))
	be.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	return dst
}

// parseCheckpointRecord decodes b, which must be exactly one record. ok is false if it is corrupt.
func parseCheckpointRecord(b []byte) (kind byte, c Checkpoint, ok bool) {
	be := binary.BigEndian
	if crc32.Checksum(b[4:], castagnoli) != be.Uint32(b) {
		return 0, c, false
	}
	copy(c.Key.TopicID[:], b[8:24])
	c.Key.CreatedAt = int64(be.Uint64(b[24:]))
	c.Key.Partition = int32(be.Uint32(b[32:]))
	c.State = journal.State{
		Mode:       messages.Mode(b[5]),
		Epoch:      int32(be.Uint32(b[36:])),
		Node:       messages.NodeID(be.Uint32(b[40:])),
		Sequence:   int64(be.Uint64(b[48:])),
		Generation: int64(be.Uint64(b[56:])),
		LogStart:   int64(be.Uint64(b[64:])),
		LogEnd:     int64(be.Uint64(b[72:])),
		ModeOffset: int64(be.Uint64(b[80:])),
	}
	c.Pending = journal.OpKind(b[6])
	c.PendingOffset = int64(be.Uint64(b[88:]))
	if len(b) >= checkpointRecordSize {
		c.Replicated, c.Behind, c.Added = b[7]&1 != 0, b[7]&2 != 0, b[7]&4 != 0
		c.State.TruncatedAt = int64(be.Uint64(b[136:]))
	}
	if len(b) >= checkpointRecordSize2 {
		c.Truncations = TruncationCount{Mirror: be.Uint64(b[128:]), Truncation: persistence.Truncation{
			Records: int64(be.Uint64(b[96:])), Bytes: int64(be.Uint64(b[104:])),
			From: int64(be.Uint64(b[112:])), To: int64(be.Uint64(b[120:])),
		}}
	}
	return b[4], c, b[4] == checkpointPut || b[4] == checkpointDelete
}

// replayCheckpoints decodes the contents of a checkpoint file. live has the latest checkpoint of
// each partition. damaged counts the corrupt records, including a partly written last one.
//
// A corrupt record may have marked a pending truncation as complete. Repeating that truncation
// could remove newer data, so truncations that were pending before the corrupt record are dropped.
//
// The partition of a corrupt record falls back to an older checkpoint, so the journal must be
// replayed from an older position. Journal positions after a corrupt record are therefore ignored.
func replayCheckpoints(b []byte) (live map[messages.PartitionKey]Checkpoint, records, damaged int, err error) {
	live = make(map[messages.PartitionKey]Checkpoint)
	size, err := checkCheckpointHeader(b)
	if err != nil {
		return nil, 0, 0, err
	}
	b = b[checkpointHeaderSize:]
	// tail counts the corrupt records since the last valid one. If a valid record follows them, one
	// of them may have marked a truncation as complete, so pending truncations are dropped. At the
	// end of the file, they are only an interrupted write.
	tail := 0
	for ; len(b) >= size; b = b[size:] {
		records++
		kind, c, ok := parseCheckpointRecord(b[:size])
		if !ok {
			damaged++
			tail++
			continue
		}
		if tail > 0 {
			tail = 0
			dropPending(live)
		}
		if kind == checkpointDelete {
			delete(live, c.Key)
		} else if damaged == 0 || !isShardKey(c.Key) {
			live[c.Key] = c
		}
	}
	if len(b) > 0 {
		damaged++
	}
	return live, records, damaged, nil
}

func dropPending(live map[messages.PartitionKey]Checkpoint) {
	for k, c := range live {
		if c.Pending != 0 {
			c.Pending, c.PendingOffset = 0, 0
			live[k] = c
		}
	}
}
