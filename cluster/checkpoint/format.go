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
// the next one. The header is the magic string, the version as a big-endian uint32, and four zero
// bytes. storedRecord is the layout of a record.
const (
	magic      = "KAGAMICP"
	version    = 3
	headerSize = 16
	recordSize = 144

	kindPut    = 1
	kindDelete = 2
)

// storedRecord is encoded as big-endian fields in order, without padding.
type storedRecord struct {
	Checksum uint32 // CRC-32C of the rest of the record
	Kind     byte
	Mode     messages.Mode
	Pending  journal.OpKind
	Flags    byte // 1 replicated, 2 behind, 4 added
	Key      messages.PartitionKey
	Epoch    int32
	Node     messages.NodeID
	_        uint32

	Sequence, Generation, LogStart, LogEnd, ModeOffset, PendingOffset int64

	Records, Bytes, From, To int64 // see Truncations
	Mirror                   uint64
	TruncatedAt              int64
}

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
		return fmt.Errorf("%w: it does not start with %s; delete it, and the node restores its state from its logs "+
			"or its peers", ErrDamaged, magic)
	}
	if v := binary.BigEndian.Uint32(b[8:]); v != version {
		return fmt.Errorf("%w: it has version %d, but this build reads only version %d; start the build that wrote it",
			ErrDamaged, v, version)
	}
	return nil
}

func appendRecord(dst []byte, kind byte, c Record) []byte {
	s := c.State
	t := c.Truncations
	r := storedRecord{
		Kind: kind, Key: c.Key, Pending: c.Pending, PendingOffset: c.PendingOffset,
		Mode: s.Mode, Epoch: s.Epoch, Node: s.Node, Sequence: s.Sequence, Generation: s.Generation,
		LogStart: s.LogStart, LogEnd: s.LogEnd, ModeOffset: s.ModeOffset, TruncatedAt: s.TruncatedAt,
		Records: t.Records, Bytes: t.Bytes, From: t.From, To: t.To, Mirror: t.Mirror,
	}
	for bit, set := range [...]bool{c.Replicated, c.Behind, c.MustCopy} {
		if set {
			r.Flags |= 1 << bit
		}
	}
	n := len(dst)
	dst, _ = binary.Append(dst, binary.BigEndian, &r) // all fields have a fixed size
	binary.BigEndian.PutUint32(dst[n:], crc32.Checksum(dst[n+4:], castagnoli))
	return dst
}

// parseRecord decodes b, which must be exactly one record. ok is false if it is corrupt.
func parseRecord(b []byte) (kind byte, c Record, ok bool) {
	var r storedRecord
	if _, err := binary.Decode(b, binary.BigEndian, &r); err != nil || r.Checksum != crc32.Checksum(b[4:], castagnoli) {
		return 0, c, false
	}
	return r.Kind, Record{
		Key: r.Key, Pending: r.Pending, PendingOffset: r.PendingOffset,
		Replicated: r.Flags&1 != 0, Behind: r.Flags&2 != 0, MustCopy: r.Flags&4 != 0,
		State: journal.State{
			Mode: r.Mode, Epoch: r.Epoch, Node: r.Node, Sequence: r.Sequence, Generation: r.Generation,
			LogStart: r.LogStart, LogEnd: r.LogEnd, ModeOffset: r.ModeOffset, TruncatedAt: r.TruncatedAt,
		},
		Truncations: Truncations{
			Mirror:     r.Mirror,
			Truncation: persistence.Truncation{Records: r.Records, Bytes: r.Bytes, From: r.From, To: r.To},
		},
	}, r.Kind == kindPut || r.Kind == kindDelete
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
			c.Pending = 0
			c.PendingOffset = 0
			live[k] = c
		}
	}
}
