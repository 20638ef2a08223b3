package sources

import "kagami/messages/batch"

// SameBeforeCompaction reports whether compaction can explain why two headers differ.
// The log cleaner preserves a batch's offset range, leader epoch and producer fields.
func SameBeforeCompaction(a, b batch.Header) bool {
	rewritten := wasRewrittenByCleaner(a) || wasRewrittenByCleaner(b)
	samePosition := a.BaseOffset == b.BaseOffset && a.LastOffsetDelta == b.LastOffsetDelta &&
		a.LeaderEpoch == b.LeaderEpoch
	sameProducer := a.ProducerID == b.ProducerID && a.ProducerEpoch == b.ProducerEpoch &&
		a.BaseSequence == b.BaseSequence
	return rewritten && samePosition && sameProducer
}

// wasRewrittenByCleaner reports whether a log cleaner has changed the batch.
func wasRewrittenByCleaner(h batch.Header) bool {
	_, hasHorizon := h.DeleteHorizon()
	return hasHorizon || h.LacksRecords()
}
