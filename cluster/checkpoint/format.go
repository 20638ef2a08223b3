package checkpoint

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
const (
	magic      = "KAGAMICP"
	version    = 3
	headerSize = 16
	recordSize = 144

	kindPut    = 1
	kindDelete = 2
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func header() []byte {
	b := make([]byte, headerSize)
	copy(b, magic)
	binary.BigEndian.PutUint32(b[8:], version)
	return b
}

// checkHeader validates the file header at the start of b.
func checkHeader(b []byte) error {
	if len(b) < headerSize || string(b[:8]) != magic {
		return fmt.Errorf("%w: it does not start with %s; delete it, and the node restores its state from its logs or its peers", ErrDamaged, magic)
	}
	if v := binary.BigEndian.Uint32(b[8:]); v != version {
		return fmt.Errorf("%w: it has version %d, but this build reads only version %d; start the build that wrote it", ErrDamaged, v, version)
	}
	return nil
}

func appendRecord(dst []byte, kind byte, c Record) []byte {
	n := len(dst)
	dst = append(dst, make([]byte, recordSize)...)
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

// parseRecord decodes b, which must be exactly one record. ok is false if it is corrupt.
func parseRecord(b []byte) (kind byte, c Record, ok bool) {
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
	c.Replicated, c.Behind, c.Added = b[7]&1 != 0, b[7]&2 != 0, b[7]&4 != 0
	c.State.TruncatedAt = int64(be.Uint64(b[136:]))
	c.Truncations = Truncations{Mirror: be.Uint64(b[128:]), Truncation: persistence.Truncation{
		Records: int64(be.Uint64(b[96:])), Bytes: int64(be.Uint64(b[104:])),
		From: int64(be.Uint64(b[112:])), To: int64(be.Uint64(b[120:])),
	}}
	return b[4], c, b[4] == kindPut || b[4] == kindDelete
}

// replay decodes the contents of a checkpoint file. live has the latest checkpoint of
// each partition. damaged counts the corrupt records, including a partly written last one.
//
// A corrupt record may have marked a pending truncation as complete. Repeating that truncation
// could remove newer data, so truncations that were pending before the corrupt record are dropped.
//
// The partition of a corrupt record falls back to an older checkpoint, so the journal must be
// replayed from an older position. Journal positions after a corrupt record are therefore ignored.
func replay(b []byte) (live map[messages.PartitionKey]Record, records, damaged int, err error) {
	live = make(map[messages.PartitionKey]Record)
	if err := checkHeader(b); err != nil {
		return nil, 0, 0, err
	}
	b = b[headerSize:]
	// tail counts the corrupt records since the last valid one. If a valid record follows them, one
	// of them may have marked a truncation as complete, so pending truncations are dropped. At the
	// end of the file, they are only an interrupted write.
	tail := 0
	for ; len(b) >= recordSize; b = b[recordSize:] {
		records++
		kind, c, ok := parseRecord(b[:recordSize])
		if !ok {
			damaged++
			tail++
			continue
		}
		if tail > 0 {
			tail = 0
			dropPending(live)
		}
		if kind == kindDelete {
			delete(live, c.Key)
		} else if damaged == 0 || !journal.IsShardKey(c.Key) {
			live[c.Key] = c
		}
	}
	if len(b) > 0 {
		damaged++
	}
	return live, records, damaged, nil
}

func dropPending(live map[messages.PartitionKey]Record) {
	for k, c := range live {
		if c.Pending != 0 {
			c.Pending, c.PendingOffset = 0, 0
			live[k] = c
		}
	}
}
