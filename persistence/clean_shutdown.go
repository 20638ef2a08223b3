package persistence

import (
	"encoding/binary"
	"hash/crc32"

	"kagami/messages"
)

// The clean shutdown file lets a node open many logs without reading their files. It has a summary of
// each cleanly closed log and is deleted at startup. It is only a cache: a log goes through crash
// recovery if it has no summary, or if its active segment or its manifest disagrees with the summary.
//
//	magic "KGCS" | version uint16 (1) | count uint32 | (length uvarint | summary)* | CRC32C
const (
	cleanShutdownFile    = "kagami-clean-shutdown"
	cleanShutdownMagic   = "KGCS"
	cleanShutdownVersion = 1
	cleanShutdownHeader  = 10
)

// logSummary describes a cleanly closed log.
type logSummary struct {
	Info
	start, end, size       int64
	activeBase, activeSize int64
	firstTS                int64 // max timestamp of the active segment's first batch
	lastIndexedTS          int64 // timestamp of the active segment's last time index entry
	flags                  int64
	epochs                 []EpochEntry
}

const (
	summaryHasProducers = 1 // there is a producer snapshot at the log end
	summaryDurable      = 2 // the log's directory and the last edit of its manifest are synced
)

func (s *logSummary) numbers() []*int64 {
	return []*int64{
		&s.Key.CreatedAt, &s.start, &s.end, &s.size, &s.activeBase, &s.activeSize, &s.firstTS,
		&s.lastIndexedTS, &s.flags,
	}
}

func (s *logSummary) encode() []byte {
	b := append(binary.AppendUvarint(nil, uint64(len(s.TopicPartition.Topic))), s.TopicPartition.Topic...)
	b = binary.AppendVarint(append(b, s.Key.TopicID[:]...), int64(s.TopicPartition.Partition))
	for _, v := range s.numbers() {
		b = binary.AppendVarint(b, *v)
	}
	for _, e := range s.epochs {
		b = binary.AppendVarint(binary.AppendVarint(b, int64(e.Epoch)), e.StartOffset)
	}
	return b
}

// decodeSummary returns nil if b is empty or malformed.
func decodeSummary(b []byte) *logSummary {
	r := entryReader{b: b}
	s := new(logSummary)
	topic := string(r.readSized())
	copy(s.Key.TopicID[:], r.readBytes(uint64(len(s.Key.TopicID))))
	s.Key.Partition = int32(r.readVarint())
	s.TopicPartition = messages.TopicPartition{Topic: topic, Partition: s.Key.Partition}
	for _, v := range s.numbers() {
		*v = r.readVarint()
	}
	for len(r.b) > 0 {
		s.epochs = append(s.epochs, EpochEntry{int32(r.readVarint()), r.readVarint()})
	}
	if r.bad {
		return nil
	}
	return s
}

// describes reports whether the segments in m have the sizes that the log had when it was closed.
func (s *logSummary) describes(m *manifest) bool {
	size := m.active.size
	for _, r := range m.sealed {
		size += r.size
	}
	return size == s.size && m.active.base == s.activeBase && m.active.size == s.activeSize
}

type entryReader struct {
	b   []byte
	bad bool
}

func (r *entryReader) readVarint() int64 {
	v, n := binary.Varint(r.b)
	if n <= 0 {
		r.bad = true
		r.b = nil
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *entryReader) readBytes(n uint64) []byte {
	if n > uint64(len(r.b)) {
		r.bad = true
		r.b = nil
		return nil
	}
	out := r.b[:n:n]
	r.b = r.b[n:]
	return out
}

// readSized reads bytes that are preceded by their length.
func (r *entryReader) readSized() []byte {
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad = true
		r.b = nil
		return nil
	}
	r.b = r.b[n:]
	return r.readBytes(v)
}

func encodeSummaries(entries [][]byte) []byte {
	b := append([]byte(cleanShutdownMagic), 0, cleanShutdownVersion)
	b = binary.BigEndian.AppendUint32(b, uint32(len(entries)))
	for _, l := range entries {
		b = append(binary.AppendUvarint(b, uint64(len(l))), l...)
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeSummaries returns the entries as slices of b. It returns nil if b is corrupt or has an
// unknown version.
func decodeSummaries(b []byte) [][]byte {
	be := binary.BigEndian
	n := len(b) - 4
	hasKnownHeader := n >= cleanShutdownHeader && string(b[:4]) == cleanShutdownMagic &&
		be.Uint16(b[4:]) == cleanShutdownVersion
	if !hasKnownHeader || crc32.Checksum(b[:n], castagnoli) != be.Uint32(b[n:]) {
		return nil
	}
	count := int(be.Uint32(b[6:]))
	entries := make([][]byte, 0, count)
	r := entryReader{b: b[cleanShutdownHeader:n]}
	for len(r.b) > 0 {
		entries = append(entries, r.readSized())
	}
	if r.bad || len(entries) != count {
		return nil
	}
	return entries
}
