package kafkacli

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"kagami/messages/batch"
)

// These are the entry sizes of Kafka's index files, in bytes.
const (
	indexEntry     = 8  // relative offset int32 | position int32
	timeIndexEntry = 12 // timestamp int64 | relative offset int32
	txnIndexEntry  = 34 // version int16 | producer id, first, last, last stable offset int64
)

// baseOffset parses the offset in a segment's file name.
func baseOffset(file string) (int64, error) {
	name, _, _ := strings.Cut(filepath.Base(file), ".")
	base, err := strconv.ParseInt(name, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("the file name of %s is not a base offset", file)
	}
	return base, nil
}

// readEntries splits a file into fixed-size entries and also returns the number of leftover bytes.
// Trailing entries may be zero, because Kafka preallocates the indexes of the active segment.
func readEntries(file string, entrySize int) ([][]byte, int, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, 0, err
	}
	var out [][]byte
	for i := 0; i+entrySize <= len(b); i += entrySize {
		out = append(out, b[i:i+entrySize])
	}
	return out, len(b) % entrySize, nil
}

// sanityCheck prints the result of --index-sanity-check for one index file. It returns false, and
// prints nothing, if that option was not given.
func (t *dumpTool) sanityCheck(file string, rest int) bool {
	if !*t.sanity {
		return false
	}
	if rest != 0 {
		t.outf("%s failed sanity check.\n", file)
	} else {
		t.outf("%s passed sanity check.\n", file)
	}
	return true
}

func (t *dumpTool) dumpIndex(file string) error {
	base, err := baseOffset(file)
	if err != nil {
		return err
	}
	list, rest, err := readEntries(file, indexEntry)
	if err != nil {
		return err
	}
	if len(list) == 0 {
		t.outf("%s is empty.\n", file)
		return nil
	}
	if t.sanityCheck(file, rest) {
		return nil
	}
	for i, e := range list {
		offset := base + int64(binary.BigEndian.Uint32(e))
		position := binary.BigEndian.Uint32(e[4:])
		if offset == base && i > 0 {
			return nil // The rest of the file is preallocated space.
		}
		t.checkIndexEntry(file, offset, int64(position))
		if !*t.verifyOnly {
			t.outf("offset: %d position: %d\n", offset, position)
		}
	}
	return nil
}

// checkIndexEntry prints an error if the batch at position does not contain offset.
func (t *dumpTool) checkIndexEntry(file string, offset, position int64) {
	log := strings.TrimSuffix(file, ".index") + ".log"
	f, err := os.Open(log)
	if err != nil {
		return // The index cannot be checked without its segment.
	}
	defer func() { _ = f.Close() }()
	head := make([]byte, batch.HeaderSize)
	if _, err := f.ReadAt(head, position); err == nil {
		if h, err := batch.ParseHeader(head); err == nil && h.BaseOffset <= offset && h.LastOffset() >= offset {
			return
		}
	}
	t.errf("Index position %d of %s does not point to a batch with offset %d\n", position, filepath.Base(file), offset)
}

func (t *dumpTool) dumpTimeIndex(file string) error {
	base, err := baseOffset(file)
	if err != nil {
		return err
	}
	list, rest, err := readEntries(file, timeIndexEntry)
	if err != nil {
		return err
	}
	if t.sanityCheck(file, rest) {
		return nil
	}
	for i, e := range list {
		timestamp := int64(binary.BigEndian.Uint64(e))
		offset := base + int64(binary.BigEndian.Uint32(e[8:]))
		if timestamp == 0 && i > 0 {
			return nil
		}
		if !*t.verifyOnly {
			t.outf("timestamp: %d offset: %d\n", timestamp, offset)
		}
	}
	return nil
}

func (t *dumpTool) dumpTxnIndex(file string) error {
	list, _, err := readEntries(file, txnIndexEntry)
	if err != nil {
		return err
	}
	for _, e := range list {
		be := binary.BigEndian
		t.outf("version: %d producerId: %d firstOffset: %d lastOffset: %d lastStableOffset: %d\n",
			int16(be.Uint16(e)), int64(be.Uint64(e[2:])), int64(be.Uint64(e[10:])), int64(be.Uint64(e[18:])),
			int64(be.Uint64(e[26:])))
	}
	return nil
}

// dumpProducers prints a producer snapshot:
//
//	version int16 = 1 | crc uint32 | count int32 | entries of 46 bytes
//
// entry: producer id int64 | epoch int16 | last sequence int32 | last offset int64 |
// offset delta int32 | timestamp int64 | coordinator epoch int32 | first offset of
// the open transaction int64
func (t *dumpTool) dumpProducers(file string) error {
	const head, entry = 10, 46
	b, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	be := binary.BigEndian
	hasHeader := len(b) >= head && be.Uint16(b) == 1
	if !hasHeader || (len(b)-head)%entry != 0 || (len(b)-head)/entry != int(be.Uint32(b[6:])) {
		t.errf("%s is not a version 1 producer snapshot\n", file)
		return nil
	}
	if crc32.Checksum(b[6:], crc32.MakeTable(crc32.Castagnoli)) != be.Uint32(b[2:]) {
		t.errf("CRC of %s does not match\n", file)
		return nil
	}
	for e := b[head:]; len(e) > 0; e = e[entry:] {
		open := "OptionalLong.empty"
		if first := int64(be.Uint64(e[38:])); first >= 0 {
			open = fmt.Sprintf("OptionalLong[%d]", first)
		}
		sequence := int32(be.Uint32(e[10:]))
		offset := int64(be.Uint64(e[14:]))
		delta := int32(be.Uint32(e[22:]))
		t.outf("producerId: %d producerEpoch: %d coordinatorEpoch: %d currentTxnFirstOffset: %s lastTimestamp: %d",
			int64(be.Uint64(e)), int16(be.Uint16(e[8:])), int32(be.Uint32(e[34:])), open, int64(be.Uint64(e[26:])))
		if offset >= 0 { // The offset is negative if the producer has no data batch.
			first := int64(sequence) - int64(delta)
			if first < 0 {
				first += 1 << 31 // sequences wrap around at 2147483647
			}
			t.outf(" firstSequence: %d lastSequence: %d lastOffset: %d offsetDelta: %d timestamp: %d",
				first, sequence, offset, delta, int64(be.Uint64(e[26:])))
		}
		t.outln()
	}
	return nil
}
