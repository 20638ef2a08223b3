package simjournal

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
)

// batch is one appended record batch, with the offsets [base, end). id is the ID of the proposal
// that appended it.
type batch struct {
	base, end int64
	id        uint64
}

// modelLog is a simulated partition log. Each replica has one, and so does the oracle, the
// reference model that replicas are compared with.
type modelLog struct {
	start, end int64
	batches    []batch // Its elements are never overwritten, because snapshots of the log share them.
	sum        uint64  // A checksum of the batches field.
	synced     int64   // The offset up to which the log survives a power failure.

	staged       batch // The uncommitted batch that is stored after the log end, or the zero value.
	stagedSynced bool
	discarded    batch     // An uncommitted batch that was removed without a sync, so a power failure restores it.
	tails        [][]batch // The batches that each crash recovery removed from the log and saved durably.
	promises     []promise

	broken  bool // Writes and syncs fail.
	failed  bool // A sync has failed, so the log rejects writes until it is recovered or reopened.
	damaged bool // A segment is damaged, so the log is of no use to peers until it is replaced.
}

func (l *modelLog) writable() bool { return !l.broken && !l.failed }

// crash puts the log in the state in which recovery would find it. An uncommitted (staged) batch
// becomes part of the log, because a segment file does not distinguish it from committed batches.
// If power is set or a sync has failed, unsynced changes may be lost as well.
func (l *modelLog) crash(power bool, rng *rand.Rand) {
	if power && l.discarded != (batch{}) {
		l.truncate(l.discarded.base)
		l.staged = l.discarded
		l.stagedSynced = true
	}
	if l.staged != (batch{}) && l.append(l.staged) == nil && l.stagedSynced {
		l.synced = l.end
	}
	l.staged = batch{}
	l.stagedSynced = false
	l.discarded = batch{}
	if power || l.failed {
		l.loseUnsynced(rng)
	}
	l.failed = false
}

// loseUnsynced removes a random number of the batches that were not synced.
func (l *modelLog) loseUnsynced(rng *rand.Rand) {
	if l.synced < l.end {
		unsynced := len(l.batchesFrom(l.synced, len(l.batches)))
		l.truncate(l.batchStartOffset(len(l.batches) - unsynced + rng.IntN(unsynced+1)))
	}
}

func hashBatch(b batch) uint64 {
	h := b.id*0x9e3779b97f4a7c15 ^ uint64(b.base)*0xff51afd7ed558ccd ^ uint64(b.end)<<32
	h ^= h >> 29
	return h * 0xc4ceb9fe1a85ec53
}

func (l *modelLog) append(b batch) error {
	if b.base != l.end || b.end <= b.base {
		return fmt.Errorf("append of %d to %d to a log that ends at %d", b.base, b.end, l.end)
	}
	l.batches = append(l.batches, b)
	l.end = b.end
	l.sum += hashBatch(b)
	return nil
}

// truncate removes every batch that ends after offset.
func (l *modelLog) truncate(offset int64) {
	if offset >= l.end {
		return
	}
	n := len(l.batches)
	for n > 0 && l.batches[n-1].end > offset {
		n--
		l.sum -= hashBatch(l.batches[n])
	}
	l.batches = slices.Clip(l.batches[:n]) // Clip keeps later appends from overwriting batches that snapshots share.
	l.end = offset
	l.start = min(l.start, offset)
	l.synced = min(l.synced, offset)
}

func (l *modelLog) restartAt(offset int64) {
	*l = modelLog{start: offset, end: offset, synced: offset, broken: l.broken, damaged: l.damaged}
}

func (l *modelLog) raiseStart(offset int64) {
	offset = min(offset, l.end)
	if offset <= l.start {
		return
	}
	l.start = offset
	for len(l.batches) > 0 && l.batches[0].end <= offset {
		l.sum -= hashBatch(l.batches[0])
		l.batches = l.batches[1:]
	}
}

func (l *modelLog) lastBatchID() uint64 {
	if len(l.batches) == 0 {
		return 0
	}
	return l.batches[len(l.batches)-1].id
}

// batchesFrom returns up to n batches, starting at offset.
func (l *modelLog) batchesFrom(offset int64, n int) []batch {
	i, _ := slices.BinarySearchFunc(l.batches, offset, func(b batch, at int64) int { return int(b.base - at) })
	return l.batches[i:min(len(l.batches), i+n)]
}

func (l *modelLog) clone() *modelLog {
	c := *l
	c.batches = slices.Clip(c.batches)
	c.tails = slices.Clone(c.tails)
	c.promises = slices.Clip(c.promises)
	return &c
}

// batchStartOffset returns the first offset of batch i, or the log end if there is no such batch.
func (l *modelLog) batchStartOffset(i int) int64 {
	if i >= len(l.batches) {
		return l.end
	}
	return max(l.batches[i].base, l.start)
}

// encodeProposalID encodes a proposal ID as the payload of an append.
func encodeProposalID(id uint64) []byte { return binary.BigEndian.AppendUint64(nil, id) }

func decodeProposalID(b []byte) uint64 { return binary.BigEndian.Uint64(b) }
