package persistence

import (
	"encoding/binary"
	"hash/crc32"
	"path/filepath"

	"kagami/messages"
)

// The manifest is a file that marks a clean shutdown, and lets a node open many logs without
// reading their files. It has one entry per cleanly closed log and is deleted at startup. A log
// goes through crash recovery if it has no entry, or if the size of its active segment differs from
// the size in its entry.
//
//	magic "KGMF" | version uint16 (1) | count uint32 | (length uvarint | entry)* | CRC32C
//
// manifestLog.encode defines the format of an entry.
const (
	manifestFile    = "kagami.manifest"
	manifestMagic   = "KGMF"
	manifestVersion = 1
	manifestHeader  = 10
)

// manifestLog summarizes one cleanly closed log, so that it can be reopened without reading its
// files.
type manifestLog struct {
	topic     string
	partition int32
	dirName   string // name of the log's directory; empty if it is the usual "topic-partition"
	topicID   messages.TopicID
	createdAt int64
	// sequence numbers the latest write to the log's state file, which stores offsets such as the log
	// start offset and the recovery point.
	sequence      uint64
	start, end    int64
	hasProducers  bool
	epochs        []EpochEntry
	segs          []manifestSegment
	firstTS       int64 // max timestamp of the active segment's first batch
	lastIndexedTS int64 // timestamp of the active segment's last time index entry
	// cleanedTo, purgedTo and cleaningTo record how far compaction has progressed. See the fields of
	// the same names in logState.
	cleanedTo  int64
	purgedTo   int64
	cleaningTo int64
}

type manifestSegment struct {
	base, size, next, maxTS, maxTSOffset int64
	txns                                 int64 // number of transaction index entries
}

func (l *manifestLog) encode() []byte {
	var b []byte
	str := func(s string) { b = append(binary.AppendUvarint(b, uint64(len(s))), s...) }
	num := func(vs ...int64) {
		for _, v := range vs {
			b = binary.AppendVarint(b, v)
		}
	}
	str(l.topic)
	str(l.dirName)
	b = append(b, l.topicID[:]...)
	has := int64(0)
	if l.hasProducers {
		has = 1
	}
	num(int64(l.partition), l.createdAt, int64(l.sequence), l.start, l.end, has, l.firstTS, l.lastIndexedTS)
	num(int64(len(l.epochs)))
	for _, x := range l.epochs {
		num(int64(x.Epoch), x.StartOffset)
	}
	num(int64(len(l.segs)))
	for _, s := range l.segs {
		num(s.base, s.size, s.next-s.base, s.maxTS, s.maxTSOffset-s.base, s.txns)
	}
	if l.cleanedTo != 0 || l.purgedTo != 0 || l.cleaningTo != 0 {
		num(l.cleanedTo, l.purgedTo)
	}
	if l.cleaningTo != 0 {
		num(l.cleaningTo)
	}
	return b
}

type entryReader struct {
	b   []byte
	bad bool
}

func (r *entryReader) readVarint() int64 {
	v, n := binary.Varint(r.b)
	if n <= 0 {
		r.bad, r.b = true, nil
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *entryReader) readBytes(n uint64) []byte {
	if n > uint64(len(r.b)) {
		r.bad, r.b = true, nil
		return nil
	}
	out := r.b[:n]
	r.b = r.b[n:]
	return out
}

func (r *entryReader) readString() string {
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad, r.b = true, nil
		return ""
	}
	r.b = r.b[n:]
	return string(r.readBytes(v))
}

func decodeManifestLog(encoded []byte) (*manifestLog, error) {
	r := entryReader{b: encoded}
	e := &manifestLog{topic: r.readString(), dirName: r.readString()}
	copy(e.topicID[:], r.readBytes(uint64(len(e.topicID))))
	e.partition, e.createdAt, e.sequence = int32(r.readVarint()), r.readVarint(), uint64(r.readVarint())
	e.start, e.end, e.hasProducers = r.readVarint(), r.readVarint(), r.readVarint() == 1
	e.firstTS, e.lastIndexedTS = r.readVarint(), r.readVarint()
	for n := r.readVarint(); n > 0 && !r.bad; n-- {
		e.epochs = append(e.epochs, EpochEntry{int32(r.readVarint()), r.readVarint()})
	}
	for n := r.readVarint(); n > 0 && !r.bad; n-- {
		s := manifestSegment{base: r.readVarint(), size: r.readVarint(), next: r.readVarint(), maxTS: r.readVarint(), maxTSOffset: r.readVarint(), txns: r.readVarint()}
		s.next += s.base
		s.maxTSOffset += s.base
		e.segs = append(e.segs, s)
	}
	if len(r.b) > 0 {
		e.cleanedTo, e.purgedTo = r.readVarint(), r.readVarint()
	}
	if len(r.b) > 0 {
		e.cleaningTo = r.readVarint()
	}
	if r.bad || len(e.segs) == 0 {
		return nil, &CorruptError{File: manifestFile, Pos: -1, Offset: -1, Reason: "malformed entry"}
	}
	return e, nil
}

func (l *manifestLog) latestEpoch() int32 { return (&epochCache{entries: l.epochs}).latest() }

func (l *manifestLog) size() int64 {
	n := int64(0)
	for _, s := range l.segs {
		n += s.size
	}
	return n
}

func (l *manifestLog) segments(dir string) []*segment {
	segs := make([]*segment, len(l.segs))
	for i, m := range l.segs {
		s := newSegment(dir, m.base)
		s.size, s.next, s.maxTS, s.maxTSOffset = m.size, m.next, m.maxTS, m.maxTSOffset
		s.tsKnown, s.synced = true, true
		s.txn.count = m.txns
		segs[i] = s
	}
	a := segs[len(segs)-1]
	a.firstTS, a.lastIndexedTS, a.synced = l.firstTS, l.lastIndexedTS, false
	return segs
}

func (l *manifestLog) state(key messages.PartitionKey) logState {
	st := newLogState(key, l.start)
	st.sequence, st.recoveryPoint, st.indexCheckpoint = l.sequence, l.end, l.end
	st.cleanedTo, st.purgedTo, st.cleaningTo = l.cleanedTo, l.purgedTo, l.cleaningTo
	return st
}

// encodeManifestEntry returns the log's entry for the clean-shutdown manifest. The log must be
// loaded and fully flushed. The caller holds writeMu and flushMu.
func (l *segmentLog) encodeManifestEntry() ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := manifestLog{
		topic: l.info.TopicPartition.Topic, partition: l.info.TopicPartition.Partition,
		topicID: l.info.Key.TopicID, createdAt: l.info.Key.CreatedAt, sequence: l.state.sequence,
		start: l.start.Load(), end: l.end.Load(), hasProducers: len(l.producers.entries) > 0, epochs: l.epochs.entries,
		cleanedTo: l.state.cleanedTo, purgedTo: l.state.purgedTo, cleaningTo: l.state.cleaningTo,
	}
	if f := filepath.Base(l.dir); f != l.info.TopicPartition.String() {
		e.dirName = f
	}
	for _, s := range l.segs {
		if err := s.loadStats(l.m.cache); err != nil {
			return nil, err
		}
		e.segs = append(e.segs, manifestSegment{s.base, s.size, s.next, s.maxTS, s.maxTSOffset, s.txn.count})
	}
	a := l.activeSegment()
	e.firstTS, e.lastIndexedTS = a.firstTS, a.lastIndexedTS
	return e.encode(), nil
}

func encodeManifest(entries [][]byte) []byte {
	b := append([]byte(manifestMagic), 0, manifestVersion)
	b = binary.BigEndian.AppendUint32(b, uint32(len(entries)))
	for _, l := range entries {
		b = append(binary.AppendUvarint(b, uint64(len(l))), l...)
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeManifest returns the entries as slices of b. It returns nil if b is corrupt or has an
// unknown version.
func decodeManifest(b []byte) [][]byte {
	be := binary.BigEndian
	n := len(b) - 4
	if n < manifestHeader || string(b[:4]) != manifestMagic || be.Uint16(b[4:]) != manifestVersion ||
		crc32.Checksum(b[:n], castagnoli) != be.Uint32(b[n:]) {
		return nil
	}
	count := int(be.Uint32(b[6:]))
	entries := make([][]byte, 0, count)
	for b = b[manifestHeader:n]; len(b) > 0; {
		size, k := binary.Uvarint(b)
		if k <= 0 || size > uint64(len(b)-k) {
			return nil
		}
		entries = append(entries, b[k:k+int(size):k+int(size)])
		b = b[k+int(size):]
	}
	if len(entries) != count {
		return nil
	}
	return entries
}
