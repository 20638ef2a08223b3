package persistence

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"maps"
	"slices"
)

// Kafka's producer snapshot, version 1, file <offset>.snapshot: the state of
// all producers after everything below that offset.
//
//	version int16 = 1 | crc uint32, CRC32C of what follows | count int32 |
//	entries: producer id int64 | epoch int16 | last sequence int32 | last offset int64 |
//	  offset delta int32 | timestamp int64 | coordinator epoch int32 | first offset of the open transaction int64
//
// An entry has room for one batch, and Kafka writes one entry per producer. Kagami writes one for each remembered
// batch, oldest first, so that it recognizes all retries after a restart. Kafka's tools print them all, and a Kafka
// broker keeps the last. Retired producers have negative IDs.
const (
	snapshotVersion   = 1
	snapshotHeader    = 10
	snapshotEntrySize = 46
)

func (s *producerState) encode() []byte {
	be := binary.BigEndian
	b := make([]byte, snapshotHeader, snapshotHeader+len(s.entries)*snapshotEntrySize)
	be.PutUint16(b, snapshotVersion)
	for _, id := range slices.Sorted(maps.Keys(s.entries)) {
		p := s.entries[id]
		for _, earlier := range p.Batches[:max(0, len(p.Batches)-1)] {
			b = appendSnapshotEntry(b, p, earlier, earlier.Timestamp)
		}
		b = appendSnapshotEntry(b, p, p.lastBatch(), p.LastTimestamp)
	}
	be.PutUint32(b[6:], uint32((len(b)-snapshotHeader)/snapshotEntrySize))
	be.PutUint32(b[2:], crc32.Checksum(b[6:], castagnoli))
	return b
}

func appendSnapshotEntry(b []byte, p *ProducerEntry, of ProducerBatch, timestamp int64) []byte {
	be := binary.BigEndian
	b = be.AppendUint64(b, uint64(p.ProducerID))
	b = be.AppendUint16(b, uint16(p.ProducerEpoch))
	b = be.AppendUint32(b, uint32(of.LastSequence))
	b = be.AppendUint64(b, uint64(of.LastOffset))
	b = be.AppendUint32(b, uint32(of.LastOffset-of.FirstOffset))
	b = be.AppendUint64(b, uint64(timestamp))
	b = be.AppendUint32(b, uint32(p.CoordinatorEpoch))
	return be.AppendUint64(b, uint64(p.TxnFirstOffset))
}

func decodeProducers(name string, b []byte) (producerState, error) {
	be := binary.BigEndian
	bad := func(why string) (producerState, error) {
		return producerState{}, corruptFileError(name, why)
	}
	switch {
	case len(b) < snapshotHeader:
		return bad("producer snapshot is too short")
	case be.Uint16(b) != snapshotVersion:
		return bad("unknown version of the producer snapshot")
	case crc32.Checksum(b[6:], castagnoli) != be.Uint32(b[2:]):
		return bad("producer snapshot has a CRC mismatch")
	case int64(be.Uint32(b[6:]))*snapshotEntrySize != int64(len(b)-snapshotHeader):
		return bad("producer snapshot's entry count does not match its size")
	}
	var s producerState
	for b = b[snapshotHeader:]; len(b) > 0; b = b[snapshotEntrySize:] {
		p := s.getOrCreate(int64(be.Uint64(b)))
		p.ProducerEpoch = int16(be.Uint16(b[8:]))
		lastSeq := int32(be.Uint32(b[10:]))
		lastOffset := int64(be.Uint64(b[14:]))
		delta := int32(be.Uint32(b[22:]))
		p.LastTimestamp = int64(be.Uint64(b[26:]))
		p.CoordinatorEpoch = int32(be.Uint32(b[34:]))
		p.TxnFirstOffset = int64(be.Uint64(b[38:]))
		if lastOffset >= 0 {
			p.remember(ProducerBatch{
				FirstSequence: sequenceBefore(lastSeq, delta), LastSequence: lastSeq,
				FirstOffset: lastOffset - int64(delta), LastOffset: lastOffset, Timestamp: p.LastTimestamp,
			})
		}
	}
	s.rebuildOpenTransactions()
	return s, nil
}

func sequenceBefore(seq, by int32) int32 {
	if seq < by {
		return int32(int64(seq) - int64(by) + 1<<31)
	}
	return seq - by
}

// rebuildOpenTransactions rebuilds the list of open transactions from the entries.
func (s *producerState) rebuildOpenTransactions() {
	s.open = nil
	for id, p := range s.entries {
		if p.TxnFirstOffset >= 0 {
			s.open = append(s.open, OpenTransaction{
				ProducerID:    id,
				ProducerEpoch: p.ProducerEpoch,
				FirstOffset:   p.TxnFirstOffset,
			})
		}
	}
	slices.SortFunc(s.open, func(a, b OpenTransaction) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
}
