package persistence

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"path/filepath"
	"slices"

	"kagami/messages"
)

// logState is the content of kagami.state, a file that Kafka's tools ignore. The file has two
// slots in separate disk sectors, which are written alternately. The valid slot with the higher
// sequence number wins. A slot has this layout, by byte position:
//
//	  0 magic "KGST"     4 version uint16 (1)   6 unused
//	  8 sequence        16 topic ID            32 partition int32
//	 36 unused          40 created at          48 log start
//	 56 recovery point  64 index checkpoint    72 truncate to
//	 80 restart at      88 cleaning to         96 CRC32C of bytes 0 to 95
//	128 magic "KGCL"   132 unused             136 sequence
//	144 cleaned to     152 purged to          160 CRC32C of bytes 128 to 159
//	164 record of the active segment (see inventory.go), whose CRC is XORed with the one at 96
//
// The compaction section at byte 128 is valid only if both sequence numbers match.
//
// A slot normally describes data that is already durable, so it needs no sync. The exceptions are
// fields that announce an operation, such as truncateTo and restartAt. They are synced before the
// operation begins, so that recovery can complete it.
type logState struct {
	sequence      uint64
	key           messages.PartitionKey
	logStart      int64
	recoveryPoint int64
	// indexCheckpoint is the offset up to which the indexes, the leader epochs and a producer
	// snapshot are durable.
	indexCheckpoint int64
	truncateTo      int64         // offset of an unfinished Truncate call, or NoOffset
	restartAt       int64         // offset of an unfinished RestartAt call, or NoOffset
	cleanedTo       int64         // first dirty offset for compaction
	purgedTo        int64         // compaction may have removed tombstones and transaction markers below this offset
	cleaningTo      int64         // end offset of an unfinished compaction pass, which may already have replaced segments; 0 if none
	active          segmentRecord // base offset, size and checksums of the active segment's flushed part
}

const (
	stateFile      = "kagami.state"
	stateSlotStep  = 512
	stateSlotSize  = 100
	stateCleanPos  = 128
	stateActivePos = stateCleanPos + 36
	stateMagic     = "KGST"
	stateClean     = "KGCL"
	stateVersion   = 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func newLogState(key messages.PartitionKey, start int64) logState {
	return logState{
		key: key, logStart: start, recoveryPoint: start, indexCheckpoint: start,
		truncateTo: messages.NoOffset, restartAt: messages.NoOffset,
	}
}

func (s logState) encode() []byte {
	be := binary.BigEndian
	b := make([]byte, stateActivePos)
	copy(b, stateMagic)
	be.PutUint16(b[4:], stateVersion)
	be.PutUint64(b[8:], s.sequence)
	copy(b[16:], s.key.TopicID[:])
	be.PutUint32(b[32:], uint32(s.key.Partition))
	for i, v := range []int64{s.key.CreatedAt, s.logStart, s.recoveryPoint, s.indexCheckpoint, s.truncateTo, s.restartAt, s.cleaningTo} {
		be.PutUint64(b[40+8*i:], uint64(v))
	}
	be.PutUint32(b[96:], crc32.Checksum(b[:96], castagnoli))
	c := b[stateCleanPos:]
	copy(c, stateClean)
	be.PutUint64(c[8:], s.sequence)
	be.PutUint64(c[16:], uint64(s.cleanedTo))
	be.PutUint64(c[24:], uint64(s.purgedTo))
	be.PutUint32(c[32:], crc32.Checksum(c[:32], castagnoli))
	b = s.active.appendTo(b)
	bindRecordToSlot(b)
	return b
}

// bindRecordToSlot ties the description of the active segment to the rest of slot, one encoded copy
// of the log's state, by XORing the description's CRC with the slot's CRC. After a torn write, a
// description left over from an earlier write then fails its CRC check. A second call undoes the
// first.
func bindRecordToSlot(slot []byte) {
	for i := range 4 {
		slot[stateActivePos+segmentRecordSize-4+i] ^= slot[96+i]
	}
}

// decodeCompactionSection reads cleanedTo and purgedTo from an encoded state. Older state files
// lack these fields, and their logs are treated as never compacted.
func (s *logState) decodeCompactionSection(b []byte) {
	be := binary.BigEndian
	if len(b) < stateActivePos {
		return
	}
	c := b[stateCleanPos:]
	if string(c[:4]) == stateClean && be.Uint64(c[8:]) == s.sequence && crc32.Checksum(c[:32], castagnoli) == be.Uint32(c[32:]) {
		s.cleanedTo, s.purgedTo = int64(be.Uint64(c[16:])), int64(be.Uint64(c[24:]))
	}
}

func decodeStateSlot(b []byte) (logState, bool) {
	be := binary.BigEndian
	if len(b) < stateSlotSize || string(b[:4]) != stateMagic || be.Uint16(b[4:]) != stateVersion ||
		crc32.Checksum(b[:96], castagnoli) != be.Uint32(b[96:]) {
		return logState{}, false
	}
	i64 := func(i int) int64 { return int64(be.Uint64(b[i:])) }
	s := logState{
		sequence: be.Uint64(b[8:]), logStart: i64(48), recoveryPoint: i64(56), indexCheckpoint: i64(64),
		truncateTo: i64(72), restartAt: i64(80), cleaningTo: i64(88),
	}
	copy(s.key.TopicID[:], b[16:])
	s.key.Partition = int32(be.Uint32(b[32:]))
	s.key.CreatedAt = i64(40)
	s.decodeCompactionSection(b)
	if len(b) >= stateActivePos+segmentRecordSize {
		b = slices.Clone(b)
		bindRecordToSlot(b)
		s.active = decodeSegmentRecord(b[stateActivePos:])
	}
	return s, true
}

// readState reads the state file, which holds two copies of the state, and returns the newer valid
// one. ok is false if there is none.
func readState(fsys FS, dir string) (s logState, ok bool, err error) {
	b, err := fsys.ReadFile(filepath.Join(dir, stateFile))
	if isNotExist(err) {
		return logState{}, false, nil
	}
	if err != nil {
		return logState{}, false, storageError("read state", dir, err)
	}
	for i := range 2 {
		if len(b) < i*stateSlotStep {
			break
		}
		if t, valid := decodeStateSlot(b[i*stateSlotStep:]); valid && (!ok || t.sequence > s.sequence) {
			s, ok = t, true
		}
	}
	return s, ok, nil
}

// writeState increments s.sequence and overwrites the older of the state file's two copies. After
// a failed write it restores the sequence, so that a retry cannot overwrite the only intact copy.
func writeState(fsys FS, dir string, s *logState, sync bool) error {
	s.sequence++
	name := filepath.Join(dir, stateFile)
	f, err := fsys.OpenFile(name, true)
	if err != nil {
		s.sequence--
		return storageError("write state", dir, &retriableWriteError{err})
	}
	if _, err = f.WriteAt(s.encode(), int64(s.sequence%2)*stateSlotStep); err != nil {
		s.sequence--
		return storageError("write state", dir, &retriableWriteError{errors.Join(err, f.Close())})
	}
	if sync {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return storageError("write state", dir, err)
	}
	return nil
}

// compactedTo returns the offset below which compaction may have removed batches.
func (s logState) compactedTo() int64 { return max(s.cleanedTo, s.cleaningTo) }
