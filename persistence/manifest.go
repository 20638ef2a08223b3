package persistence

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"path/filepath"
	"slices"
	"sort"

	"kagami/messages"
)

// manifest says which segments a log consists of, and what has been flushed to them. Nothing else
// stores these facts. segment_set.go has the edits that change it.
type manifest struct {
	key           messages.PartitionKey
	logStart      int64
	recoveryPoint int64 // the batches below this offset are synced
	// indexCheckpoint is the offset up to which the indexes, the leader epochs and a producer
	// snapshot are durable.
	indexCheckpoint int64
	cleanedTo       int64 // first dirty offset for compaction
	purgedTo        int64 // compaction may have removed tombstones and transaction markers below this offset
	// End offset of an unfinished compaction pass, which may already have replaced segments; 0 if none.
	cleaningTo int64

	sealed     []segmentRecord // the segments before the last one; copy-on-write
	active     segmentRecord   // the last segment
	unfinished cleanup         // what the last edit has left to do
}

func newManifest(key messages.PartitionKey, start int64) manifest {
	return manifest{
		key:             key,
		logStart:        start,
		recoveryPoint:   start,
		indexCheckpoint: start,
		active:          unflushedRecord(start),
	}
}

func (m *manifest) segments() []segmentRecord { return append(slices.Clip(m.sealed), m.active) }

func (m *manifest) setSegments(list []segmentRecord) {
	m.sealed = list[:len(list)-1]
	m.active = list[len(list)-1]
}

// countBelow returns the number of segments that start below offset.
func (m *manifest) countBelow(offset int64) int {
	if m.active.base < offset {
		return len(m.sealed) + 1
	}
	return sort.Search(len(m.sealed), func(i int) bool { return m.sealed[i].base >= offset })
}

// find returns the record of the first segment that starts at or above base, or of the last one.
func (m *manifest) find(base int64) segmentRecord {
	if i := m.countBelow(base); i < len(m.sealed) {
		return m.sealed[i]
	}
	return m.active
}

func (m *manifest) lists(base int64) bool { return m.find(base).base == base }

// isComplete reports whether a segment has been rolled and flushed to its end. Offsets that it does
// not hold were then never written, or were removed by compaction.
func (m *manifest) isComplete(r segmentRecord) bool {
	return r.base < m.active.base && r.next == m.find(r.base+1).base
}

// compactedTo returns the offset below which compaction may have removed batches.
func (m *manifest) compactedTo() int64 { return max(m.cleanedTo, m.cleaningTo) }

// manifestFile stores a manifest in partition.manifest, a file that Kafka's tools ignore:
//
//	   0  header
//	 512  the same header again
//	1024  space for the list of sealed segments, which is a sequence of segment records
//
//	header: magic "KGLM" | topic ID | the int64 values of manifestFile.numbers | active segment | CRC32C
//
// The header has the list's position and CRC. A changed list is first written and synced next to the
// current one, which stays intact. One write then replaces both headers, and its sync is the commit
// point. The two copies tell a torn write from damage. They are in separate disk sectors, so a torn
// write leaves one that is valid, old or new. Once the write is synced, both are new, so damage to one
// cannot undo the edit. Any other damage makes the manifest unreadable.
//
// The file is at most three times as large as its longest list. Removing segments from either end of
// the list only moves its bounds, so retention and truncation need no free disk space.
type manifestFile struct {
	sequence int64 // number of the last header written; 0 if there is none
	listPos  int64
	listLen  int64 // in bytes
	listCRC  int64
	// badHeader is 1 or 2 if that header was torn, damaged or outdated when the file was read.
	badHeader int64
}

const (
	manifestName       = "partition.manifest"
	manifestMagic      = "KGLM"
	manifestHeaderSize = 512
	manifestListStart  = 2 * manifestHeaderSize
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (f *manifestFile) numbers(m *manifest) []*int64 {
	return []*int64{
		&f.sequence, &f.listPos, &f.listLen, &f.listCRC, &m.key.CreatedAt, &m.logStart, &m.recoveryPoint,
		&m.indexCheckpoint,
		&m.cleanedTo, &m.purgedTo, &m.cleaningTo, (*int64)(&m.unfinished.kind), &m.unfinished.from, &m.unfinished.to,
	}
}

func (f *manifestFile) encodeHeaders(m *manifest) []byte {
	b := append(append(make([]byte, 0, manifestListStart), manifestMagic...), m.key.TopicID[:]...)
	for _, v := range f.numbers(m) {
		b = binary.BigEndian.AppendUint64(b, uint64(*v))
	}
	b = m.active.appendTo(b)[:manifestHeaderSize-4]
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return append(b, b...)
}

func encodeSegmentList(list []segmentRecord) (b []byte) {
	for _, r := range list {
		b = r.appendTo(b)
	}
	return b
}

// decodeManifest decodes the header at position pos of a manifest file, and the list that it refers to.
func decodeManifest(file []byte, pos int) (m manifest, f manifestFile, ok bool) {
	be := binary.BigEndian
	if len(file) < pos+manifestHeaderSize {
		return manifest{}, manifestFile{}, false
	}
	b := file[pos : pos+manifestHeaderSize-4]
	sum := be.Uint32(file[pos+manifestHeaderSize-4:])
	if !bytes.HasPrefix(b, []byte(manifestMagic)) || crc32.Checksum(b, castagnoli) != sum {
		return manifest{}, manifestFile{}, false
	}
	b = b[len(manifestMagic)+copy(m.key.TopicID[:], b[len(manifestMagic):]):]
	for _, v := range f.numbers(&m) {
		*v = int64(be.Uint64(b))
		b = b[8:]
	}
	m.active = decodeSegmentRecord(b)
	list := file[min(f.listPos, int64(len(file))):min(f.listPos+f.listLen, int64(len(file)))]
	if int64(len(list)) != f.listLen || int64(crc32.Checksum(list, castagnoli)) != f.listCRC {
		return manifest{}, manifestFile{}, false
	}
	for b := range slices.Chunk(list, segmentRecordSize) {
		m.sealed = append(m.sealed, decodeSegmentRecord(b))
	}
	return m, f, true
}

// readManifest returns a CorruptError if the log's manifest is missing or unreadable.
func readManifest(fsys FS, dir string) (manifest, manifestFile, error) {
	name := filepath.Join(dir, manifestName)
	b, err := fsys.ReadFile(name)
	if err != nil && !isNotExist(err) {
		return manifest{}, manifestFile{}, storageError("read", name, err)
	}
	m, f, ok := decodeManifest(b, 0)
	switch m2, f2, ok2 := decodeManifest(b, manifestHeaderSize); {
	case f2.sequence > f.sequence:
		m = m2
		f = f2
		ok = ok2
		f.badHeader = 1
	case f2.sequence < f.sequence:
		f.badHeader = 2
	}
	if !ok {
		return manifest{}, manifestFile{}, corruptFileError(name,
			"the list of the log's segments is missing or damaged")
	}
	return m, f, nil
}

// write replaces the stored manifest, old, with m. A change to the list of sealed segments is always
// synced. After a retriable error, the file still holds old.
func (f *manifestFile) write(out File, old, m *manifest, sync bool) (synced bool, err error) {
	if f.badHeader != 0 { // restore it first, because the write below could tear the only good one
		if _, err := out.WriteAt(f.encodeHeaders(old)[:manifestHeaderSize],
			(f.badHeader-1)*manifestHeaderSize); err != nil {
			return false, &retriableWriteError{err}
		}
		if err := out.Sync(); err != nil {
			return false, err
		}
		f.badHeader = 0
	}
	next := *f
	size, err := out.Size()
	if err != nil {
		return false, &retriableWriteError{err}
	}
	stored := old.sealed
	if f.listLen == 0 || size < f.listPos+f.listLen { // the second means that the file was lost while the log was open
		stored = nil
		next.listPos = manifestListStart
		next.listLen = 0
		next.listCRC = 0
	}
	if !slices.Equal(stored, m.sealed) {
		if err := next.storeList(out, stored, m.sealed); err != nil {
			return false, err
		}
		sync = true // or a later list could overwrite the one that the header on disk still refers to
	}
	next.sequence++
	if _, err := out.WriteAt(next.encodeHeaders(m), 0); err != nil {
		return false, &retriableWriteError{err}
	}
	*f = next
	if sync {
		err = out.Sync()
	}
	return sync, err
}

// storeList makes list durable without overwriting stored, the list that f refers to, and then makes f
// refer to list.
func (f *manifestFile) storeList(out File, stored, list []segmentRecord) error {
	b := encodeSegmentList(list)
	end := f.listPos + f.listLen
	f.listLen, f.listCRC = int64(len(b)), int64(crc32.Checksum(b, castagnoli))
	switch removed := len(stored) - len(list); {
	case removed > 0 && slices.Equal(list, stored[:len(list)]):
		return nil
	case removed > 0 && slices.Equal(list, stored[removed:]):
		f.listPos = end - f.listLen
		return nil
	case manifestListStart+f.listLen <= f.listPos:
		f.listPos = manifestListStart
	default:
		f.listPos = end
	}
	if _, err := out.WriteAt(b, f.listPos); err != nil {
		return &retriableWriteError{err}
	}
	return out.Sync()
}

// save opens the manifest file in dir and calls write.
func (f *manifestFile) save(fsys FS, dir string, old, m *manifest, sync bool) (synced bool, err error) {
	name := filepath.Join(dir, manifestName)
	out, err := fsys.OpenFile(name, true)
	if err != nil {
		return false, storageError("write", name, &retriableWriteError{err})
	}
	synced, err = f.write(out, old, m, sync)
	if err = errors.Join(err, out.Close()); err != nil {
		return false, storageError("write", name, err)
	}
	return synced, nil
}
