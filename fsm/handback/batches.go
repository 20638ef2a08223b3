package handback

import (
	"math"

	"kagami/messages"
	"kagami/messages/batch"
)

const foreignProducer = messages.RemappedProducerBit

// Rewrite turns local batches, in place, into those that the target stores for partition p. From
// p.CopyFrom on, they get the guest's leader epoch, or that of p.Lineage. From p.RemapFrom on, they also get a producer ID
// that the target never issues. No batch is decompressed.
//
// It returns a prefix of batches that spans fewer than 2^31 offsets, because a Kafka follower cannot
// append more at once. The prefix ends before an offset jump that is not first, so that the follower appends the
// jump's batches together and cannot roll a segment between them. The error wraps batch.ErrCorrupt.
func Rewrite(p messages.HandbackPartition, batches []byte) ([]byte, error) {
	first := messages.NoOffset
	for rest := batches; len(rest) > 0; {
		h, b, after, err := batch.Next(rest)
		switch {
		case err != nil:
			return nil, err
		case first == messages.NoOffset:
			first = h.BaseOffset
		case h.LastOffset()-first >= math.MaxInt32 || h.BeginsJump():
			return batches[:len(batches)-len(rest)], nil
		}
		// A new CRC would hide corruption, and a follower would refetch a corrupt batch forever.
		if err := batch.CheckCRC(b); err != nil {
			return nil, err
		}
		if h.BaseOffset >= p.CopyFrom {
			batch.SetOffsetAndEpoch(b, h.BaseOffset, epochAt(p, h.BaseOffset))
		}
		if h.BaseOffset >= p.RemapFrom && h.ProducerID >= 0 && h.ProducerID < foreignProducer {
			batch.SetProducerID(b, h.ProducerID|foreignProducer)
		}
		rest = after
	}
	return batches, nil
}

// SameOrigin reports whether a batch of the target has the offsets, producer and sequence of a local
// one, possibly after [Rewrite].
func SameOrigin(local, target batch.Header) bool {
	return local.BaseOffset == target.BaseOffset && local.LastOffsetDelta == target.LastOffsetDelta &&
		local.ProducerID|foreignProducer == target.ProducerID|foreignProducer && local.ProducerEpoch == target.ProducerEpoch && local.BaseSequence == target.BaseSequence
}
