package batch

// An offset jump has three parts, of which the batches have the same timestamp and leader epoch:
//
//	| empty batch of one offset | hole | MIRROR_PID_RESET |
//
// The empty batch begins the stop's leader epoch at the end of the copy, where a failback looks for it. It does not
// span the hole, because share consumers and Kafka's share partitions keep an object for each offset of a batch. Some
// clients never get past an empty batch that ends a response, so it must stay in one append, and so in one segment,
// with the marker.
//
// Each batch identifies itself by its base sequence, which has no other meaning without a producer, and which the CRC
// covers.

// jumpSequence is the base sequence of a jump's empty batch. That of its marker is the size of the hole.
const jumpSequence = -2

// OffsetJump returns the batches of a jump over the offsets [from, to), of which there must be between 3 and 2^31.
func OffsetJump(from, to int64, leaderEpoch int32, millis int64, sourceClusterID string) []byte {
	empty := Emptied(Header{
		BaseOffset: from, LeaderEpoch: leaderEpoch, Magic: 2, MaxTimestamp: millis, ProducerID: NoProducer,
		ProducerEpoch: -1, BaseSequence: jumpSequence,
	})
	marker := Plain()
	marker.BaseOffset = to - 1
	marker.LeaderEpoch = leaderEpoch
	marker.BaseSequence = int32(to - from - 2)
	return appendPIDReset(empty, marker, millis, sourceClusterID)
}

// GapEnd returns a MIRROR_PID_RESET that leaves the offsets [from, to) without a record, of which there must be between
// 1 and 2^31. Like the marker of a jump, it is the last of them and has the size of the hole before it.
func GapEnd(from, to int64, leaderEpoch int32, millis int64) []byte {
	marker := Plain()
	marker.BaseOffset = to - 1
	marker.LeaderEpoch = leaderEpoch
	marker.BaseSequence = int32(to - from - 1)
	return appendPIDReset(nil, marker, millis, "")
}

// BeginsJump reports whether h is the empty batch of an offset jump.
func (h Header) BeginsJump() bool {
	return h.BaseSequence == jumpSequence && h.Records == 0 && h.LastOffsetDelta == 0 && h.ProducerID == NoProducer
}

// Hole returns how many offsets directly before the batch an offset jump has left unused. Unlike a gap from compaction,
// they never had records. It is 0 unless h is the marker of a jump.
func (h Header) Hole() int64 {
	if !h.IsControl() || h.ProducerID != NoProducer {
		return 0
	}
	return max(0, int64(h.BaseSequence))
}

// Follows reports whether the batch is the next one after offset next-1, without a gap other than its [Header.Hole].
func (h Header) Follows(next int64) bool {
	return h.BaseOffset-h.Hole() <= next && next <= h.BaseOffset
}
