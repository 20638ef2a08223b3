package guard

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/minio/highwayhash"
	"github.com/nats-io/nats-server/v2/server"
)

// This file reads the on-disk formats of nats-server, which has no API that checks a store without
// truncating it. The tests check this code against files written by the nats-server version in
// go.mod. Raft logs and streams are both stores: directories of numbered blocks of records.
// Integers are little-endian, and the numbers below are sizes in bytes.
//
//	record    length 4 | sequence 8 | time 8 | subject length 2 | subject | [header length 4 | headers] | payload | hash 8
//	snapshot  term 8 | index 8 | peers length 4 | peers | state | hash 8
//	tav.idx   term 8 | [vote 8]
//	peers.idx group size 4 | peer count 4 | peers, 8 each
const (
	metaGroup    = "_meta_"
	blocksDir    = "msgs"
	snapshotsDir = "snapshots"
	voteFile     = "tav.idx"
	peersFile    = "peers.idx"
	indexFile    = "index.db"

	recordHeaderBytes   = 22
	snapshotHeaderBytes = 20
	hashBytes           = 8
	sectorBytes         = 512

	hasHeadersBit = 1 << 31 // set in a record's length field if the record has headers
	erasedBit     = 1 << 63 // set in the sequence field of a placeholder record without content
	tombstoneBit  = 1 << 62 // set in the sequence field to mark that sequence as removed
)

var le = binary.LittleEndian

func (g *Guard) groupDir(name string) string {
	return filepath.Join(g.opts.Dir, server.JetStreamStoreDir, server.DEFAULT_SYSTEM_ACCOUNT, "_js_", name)
}

func (g *Guard) streamDir(name string) string {
	return filepath.Join(g.opts.Dir, server.JetStreamStoreDir, server.DEFAULT_GLOBAL_ACCOUNT, "streams", name)
}

func missing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// hasher returns JetStream's checksum function for the store, block or group with the given name.
func hasher(name string) func(parts ...[]byte) []byte {
	key := sha256.Sum256([]byte(name))
	h, _ := highwayhash.New64(key[:]) // fails only for a key of another length
	return func(parts ...[]byte) []byte {
		h.Reset()
		for _, part := range parts {
			_, _ = h.Write(part)
		}
		return h.Sum(nil)
	}
}

// readStoreMeta verifies the metadata file of a JetStream store. If the store is a Raft log,
// readStoreMeta also returns the name of its stream.
func readStoreMeta(dir string) (stream string, intact bool) {
	// If the file is unreadable, the checksum below does not match.
	content, _ := os.ReadFile(filepath.Join(dir, server.JetStreamMetaFile))
	sum, _ := os.ReadFile(filepath.Join(dir, server.JetStreamMetaFileSum))
	var config struct {
		Metadata map[string]string `json:"metadata"`
	}
	intact = string(sum) == hex.EncodeToString(hasher(filepath.Base(dir))(content)) &&
		json.Unmarshal(content, &config) == nil
	return config.Metadata["stream"], intact
}

type record struct {
	sequence  uint64
	tombstone bool
	payload   []byte
}

type block struct {
	path       string
	records    []record // the valid records at the start of the file
	validBytes int
	rest       []byte // the bytes from the first invalid record on
}

// forEachBlock reads the blocks of a store in order, one at a time.
func forEachBlock(dir string, f func(block) error) error {
	files, err := os.ReadDir(filepath.Join(dir, blocksDir))
	if err != nil {
		return ignoreMissing(err)
	}
	var numbers []int
	for _, file := range files {
		digits, ok := strings.CutSuffix(file.Name(), ".blk")
		if n, err := strconv.Atoi(digits); ok && err == nil {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	for _, n := range numbers {
		b := block{path: filepath.Join(dir, blocksDir, fmt.Sprintf("%d.blk", n))}
		if b.rest, err = os.ReadFile(b.path); err != nil {
			return err
		}
		hash := hasher(fmt.Sprintf("%s-%d", filepath.Base(dir), n))
		for raw := nextRecord(b.rest); raw != nil; raw = nextRecord(b.rest) {
			r, ok := parseRecord(raw, hash)
			if !ok {
				break
			}
			b.records = append(b.records, r)
			b.validBytes = b.validBytes + len(raw)
			b.rest = b.rest[len(raw):]
		}
		if err := f(b); err != nil {
			return err
		}
	}
	return nil
}

// nextRecord returns the bytes of the first record, or nil if its length is impossible.
func nextRecord(b []byte) []byte {
	if len(b) < recordHeaderBytes {
		return nil
	}
	n := int(le.Uint32(b) &^ hasHeadersBit)
	if n < recordHeaderBytes+hashBytes || n > len(b) {
		return nil
	}
	return b[:n]
}

func parseRecord(raw []byte, hash func(...[]byte) []byte) (r record, ok bool) {
	body := raw[recordHeaderBytes : len(raw)-hashBytes]
	sum := raw[len(raw)-hashBytes:]
	subjectBytes := int(le.Uint16(raw[20:]))
	if subjectBytes > len(body) {
		return r, false
	}
	subject := body[:subjectBytes]
	body = body[subjectBytes:]
	if le.Uint32(raw)&hasHeadersBit != 0 {
		// The record's hash is computed without the 4-byte length of the headers. Detect a corrupt
		// length by checking that it points just past the empty line that ends the headers.
		if len(body) < 4 || int(le.Uint32(body)) != bytes.Index(body[4:], []byte("\r\n\r\n"))+4 {
			return r, false
		}
		body = body[4:]
	}
	sequence := le.Uint64(raw[4:])
	r = record{sequence: sequence &^ (erasedBit | tombstoneBit), tombstone: sequence&tombstoneBit != 0, payload: body}
	return r, bytes.Equal(sum, hash(raw[4:20], subject, body))
}

// corrupt reports whether the block has an invalid record that an interrupted write cannot explain.
// An interrupted write leaves a record that is too short or that has zeros in place of some
// sectors.
func (b block) corrupt() bool {
	raw := nextRecord(b.rest)
	return raw != nil && raw[len(raw)-1] != 0 && !bytes.Contains(raw, make([]byte, sectorBytes))
}

// readSnapshot returns the index and state of a group's newest snapshot, if it has one.
func readSnapshot(dir string) (index uint64, state []byte, err error) {
	files, err := os.ReadDir(filepath.Join(dir, snapshotsDir))
	var path string
	for _, file := range files {
		var term, at uint64
		_, invalid := fmt.Sscanf(file.Name(), "snap.%d.%d", &term, &at)
		if invalid == nil && at > index && file.Name() == fmt.Sprintf("snap.%d.%d", term, at) {
			index = at
			path = filepath.Join(dir, snapshotsDir, file.Name())
		}
	}
	if err != nil || path == "" {
		return 0, nil, ignoreMissing(err)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, nil, err
	}
	end := len(b) - hashBytes
	if end < snapshotHeaderBytes || !bytes.Equal(b[end:], hasher(filepath.Base(dir))(b[:end])) {
		return 0, nil, fmt.Errorf("%w: wrong checksum in %s", errDamaged, path)
	}
	return index, b[min(end, snapshotHeaderBytes+int(le.Uint32(b[16:]))):end], nil
}

// purgedBelow looks for stream purge operations in a Raft log record. It returns the first stream
// sequence that the purges keep, or 0 if there is no purge. After its header, the record has
// entries with these fields and sizes in bytes: length 4 | type 1 | operation 1 | data.
func purgedBelow(payload []byte) (first uint64) {
	const headerBytes, purgePrefix = 42, "\x00\x05"
	for b := payload[min(headerBytes, len(payload)):]; len(b) >= 4 &&
		uint64(le.Uint32(b)) <= uint64(len(b)-4); b = b[4+le.Uint32(b):] {
		data, ok := bytes.CutPrefix(b[4:4+le.Uint32(b)], []byte(purgePrefix))
		if !ok {
			continue
		}
		var purge struct {
			Request server.JSApiStreamPurgeRequest `json:"request"`
		}
		if json.Unmarshal(data, &purge) == nil {
			first = max(first, purge.Request.Sequence)
		}
	}
	return first
}
