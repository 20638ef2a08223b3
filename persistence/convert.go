package persistence

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/batch"
)

// This file is all that knows format version 2, in which a log had no manifest. A log is converted when
// it is first opened: readFormat2 derives a manifest from the old files, recovery stores it durably, and
// only then does removeFormat2 delete them. A crash in between repeats the conversion or the deletion.
const (
	format2State     = "kagami.state"    // two slots, of which the valid one with the higher sequence counts
	format2Inventory = "kagami.segments" // segment records, each followed by its CRC32C
	format2SwapExt   = ".swap"           // <base>.<next>.swap is a compacted segment whose swap is committed
)

// format2Slot is the newer slot of the state file. Its fields are at these byte positions:
//
//	  0 "KGST"           8 sequence           16 topic ID       40 created at     48 log start
//	 56 recovery point  64 index checkpoint   72 truncate to    80 restart at     88 cleaning to
//	 96 CRC32C         128 "KGCL"            136 sequence      144 cleaned to    152 purged to
//	160 CRC32C         164 the active segment's record, whose CRC is XORed with the one at 96
type format2Slot []byte

func (s format2Slot) at(pos int) int64 { return int64(binary.BigEndian.Uint64(s[pos:])) }

// checksumOK reports whether the four bytes at end are the CRC of b[:end], XORed with mask.
func checksumOK(b []byte, end int, mask uint32) bool {
	return len(b) >= end+4 && crc32.Checksum(b[:end], castagnoli)^mask == binary.BigEndian.Uint32(b[end:])
}

// readFormat2Slot returns nil if the log has no intact state file.
func readFormat2Slot(fsys FS, dir string) (newest format2Slot, err error) {
	b, err := fsys.ReadFile(filepath.Join(dir, format2State))
	if err != nil && !isNotExist(err) {
		return nil, storageError("read the state of", dir, err)
	}
	for chunk := range slices.Chunk(b, 512) {
		slot := make(format2Slot, 512)
		if copy(slot, chunk); string(slot[:4]) == "KGST" && checksumOK(slot, 96, 0) && (newest == nil || slot.at(8) > newest.at(8)) {
			newest = slot
		}
	}
	return newest, nil
}

// readFormat2Key returns the topic ID and creation offset in the state file, or zeros.
func readFormat2Key(fsys FS, dir string) (messages.PartitionKey, error) {
	slot, err := readFormat2Slot(fsys, dir)
	if slot == nil {
		return messages.PartitionKey{}, err
	}
	return messages.PartitionKey{TopicID: messages.TopicID(slot[16:32]), CreatedAt: slot.at(40)}, nil
}

// readFormat2 sets l.manifest if the directory has an intact state file.
func (l *layout) readFormat2(fsys FS, dir string) (ok bool, err error) {
	slot, err := readFormat2Slot(fsys, dir)
	if slot == nil {
		return false, err
	}
	if restartAt := slot.at(80); restartAt >= 0 {
		l.manifest = newManifest(l.key, restartAt)
		l.unfinished.kind = cleanupRestart
		return true, nil
	}
	l.manifest = manifest{logStart: slot.at(48), recoveryPoint: slot.at(56), indexCheckpoint: slot.at(64), cleaningTo: slot.at(88)}
	if checksumOK(slot[128:], 32, 0) && slot.at(136) == slot.at(8) {
		l.cleanedTo, l.purgedTo = slot.at(144), slot.at(152)
	}
	if checksumOK(slot[164:], segmentRecordSize, binary.BigEndian.Uint32(slot[96:])) {
		l.active = decodeSegmentRecord(slot[164:])
	}
	inventory, err := fsys.ReadFile(filepath.Join(dir, format2Inventory))
	if err != nil && !isNotExist(err) {
		return false, storageError("read the inventory of", dir, err)
	}
	records := map[int64]segmentRecord{}
	for b := range slices.Chunk(inventory, segmentRecordSize+4) {
		if checksumOK(b, segmentRecordSize, 0) {
			if r := decodeSegmentRecord(b); r.next > l.logStart && r.next <= l.active.base {
				records[r.base] = r
			}
		}
	}
	truncating := slot.at(72) >= 0
	if l.active.next > l.logStart || truncating {
		records[l.active.base] = l.active
	}
	return true, l.adoptFormat2Segments(fsys, dir, records, l.format2Bases(records, truncating))
}

// format2Bases returns the base offsets of the log's segments, and sets l.unfinished. Every segment file
// counts, because the inventory omitted segments that had just been rolled or compacted.
func (l *layout) format2Bases(records map[int64]segmentRecord, truncating bool) []int64 {
	bases := slices.AppendSeq(l.bases(), maps.Keys(records))
	slices.Sort(bases)
	for _, r := range records {
		// A segment starts where the previous one ends, even if both its file and its record are gone. The
		// exception is a gap of about 2^31 offsets or more, which rollOverOffsetGap creates on purpose.
		if i, _ := slices.BinarySearch(bases, r.next); r.base < l.active.base && i < len(bases) && bases[i]-r.next < math.MaxInt32/2 {
			bases = slices.Insert(bases, i, r.next)
		}
	}
	if swap, base, next := l.format2Swap(); swap != "" {
		l.unfinished = cleanup{cleanupSwap, base, next}
		bases = append(slices.DeleteFunc(bases, func(b int64) bool { return b >= base && b < next }), base)
		delete(records, base)
	} else if truncating {
		l.unfinished = cleanup{cleanupTruncate, l.active.base + 1, math.MaxInt64}
		bases = slices.DeleteFunc(bases, func(b int64) bool { return b > l.active.base })
	}
	slices.Sort(bases)
	bases = slices.Compact(bases)
	for l.unfinished.kind <= cleanupRetire && len(bases) > 1 && bases[1] <= l.logStart {
		bases, l.unfinished = bases[1:], cleanup{cleanupRetire, 0, bases[1]}
	}
	if len(bases) == 0 || bases[0] > l.logStart { // the first segment is lost
		bases = slices.Insert(bases, 0, l.logStart)
	}
	return bases
}

// adoptFormat2Segments lists the segments. One without a record gets its digest when it is first verified.
func (l *layout) adoptFormat2Segments(fsys FS, dir string, records map[int64]segmentRecord, bases []int64) error {
	list := make([]segmentRecord, len(bases))
	for i, base := range bases {
		r, recorded := records[base]
		if !recorded {
			r = unflushedRecord(base)
		}
		if i+1 < len(bases) && bases[i+1] <= l.recoveryPoint {
			st, err := fsys.Stat(filepath.Join(dir, l.fileName(base)))
			switch {
			case isNotExist(err) && !recorded:
				r = segmentRecord{base: base, size: batch.HeaderSize} // a size that an empty file cannot pass for
			case err != nil && !isNotExist(err):
				return storageError("stat a segment in", dir, err)
			case !recorded, base == l.active.base && st.Size > r.size:
				r = segmentRecord{base: base, size: st.Size}
			}
			r.next = bases[i+1]
		}
		list[i] = r
	}
	l.setSegments(list)
	return nil
}

// format2Swap returns the name of the .swap file and the offsets that it covers, if there is one.
func (l *layout) format2Swap() (name string, base, next int64) {
	for _, name := range l.names {
		first, rest, _ := strings.Cut(name, ".")
		if next, ok := parseSegmentName(rest, format2SwapExt); ok {
			base, _ = parseSegmentName(first, "")
			return name, base, next
		}
	}
	return "", 0, 0
}

// removeFormat2 deletes the files that the stored manifest has replaced. It must precede finishEdit.
func (s *segmentSet) removeFormat2(l *layout) error {
	d := s.files
	swap, base, _ := l.format2Swap()
	if swap == "" && !l.has(format2State) && !l.has(format2Inventory) {
		return nil
	}
	if err := cmp.Or(s.sync(), d.syncDir()); err != nil {
		return err
	}
	if cleaned := d.path(base, logSuffix+cleanedSuffix); swap != "" && !exists(d.fs, cleaned) {
		if err := d.fs.Link(filepath.Join(d.dir, swap), cleaned); err != nil {
			return storageError("link", cleaned, err)
		}
		if err := d.syncDir(); err != nil {
			return err
		}
	}
	if err := d.removeWhere(func(name string) bool { return name == swap || name == format2State || name == format2Inventory }); err != nil {
		return err
	}
	return d.syncDir()
}

// isFormat2NodeFile reports whether an entry of the data directory is obsolete: the summary of a clean
// shutdown, without which the logs go through crash recovery once, or a single node's list of logs.
func isFormat2NodeFile(name string) bool { return name == "kagami.manifest" || name == "kagami-logs" }
