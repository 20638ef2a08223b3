package feed

import (
	"math"

	"kagami/messages"
	"kagami/messages/batch"
)

// Rewrite turns local batches, in place, into those that the target stores, and also returns the last one's header.
// Without a lineage, they keep their leader epochs. No batch is decompressed.
//
// It returns a prefix of batches that spans fewer than 2^31 offsets, because a Kafka follower cannot
// append more at once. The prefix ends before an offset jump that is not first, so that the follower appends the
// jump's batches together and cannot roll a segment between them. The error wraps batch.ErrCorrupt.
func Rewrite(p messages.TargetPartition, batches []byte) (_ []byte, last *batch.Header, _ error) {
	var header batch.Header
	first := messages.NoOffset
	for rest := batches; len(rest) > 0; {
		h, b, after, err := batch.Next(rest)
		switch {
		case err != nil:
			return nil, nil, err
		case first == messages.NoOffset:
			first = h.BaseOffset
		case h.LastOffset()-first >= math.MaxInt32 || h.BeginsJump():
			return batches[:len(batches)-len(rest)], last, nil
		}

		// A new CRC would hide corruption, and a follower would refetch a corrupt batch forever.
		if err := batch.CheckCRC(b); err != nil {
			return nil, nil, err
		}

		if len(p.Lineage) > 0 {
			batch.SetOffsetAndEpoch(b, h.BaseOffset, EpochAt(p.Lineage, h.BaseOffset))
		}
		if h.ProducerID >= 0 && p.ProducerMask != 0 {
			batch.SetProducerID(b, h.ProducerID^p.ProducerMask)
		}
		header, _ = batch.ParseHeader(b)
		last = &header
		rest = after
	}
	return batches, last, nil
}
