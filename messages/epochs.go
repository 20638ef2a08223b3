package messages

// The largest leader epoch and offset that a source may report. The copy continues both sequences after
// a failover, so there must be room above them: for 147 million leader changes and 2^62 records.
const (
	SourceEpochMax  int32 = 2_000_000_000
	SourceOffsetMax int64 = 1 << 62
)

// Epochs holds one leader epoch per partition of a topic, indexed by partition.
type Epochs []int32

// At returns the epoch of a partition, or NoEpoch if there is none.
func (e Epochs) At(partition int32) int32 {
	if partition < 0 || int(partition) >= len(e) {
		return NoEpoch
	}
	return e[partition]
}

// Trimmed returns e without trailing NoEpoch entries.
func (e Epochs) Trimmed() Epochs {
	for len(e) > 0 && e[len(e)-1] == NoEpoch {
		e = e[:len(e)-1]
	}
	return e
}
