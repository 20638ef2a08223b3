package messages

import "time"

// QuarantineDamaged is the Reason of a quarantine entry whose manifest (the file that describes the
// entry) is missing or unreadable. Only the ID of such an entry is known, so it may belong to any
// topic.
const QuarantineDamaged RemovalReason = "damaged"

// QuarantineEntry describes records that were removed from a partition and can still be
// read. Its JSON form is part of the manifest on disk.
type QuarantineEntry struct {
	// ID is the same on every replica that applied the same removal.
	ID        string `json:"id"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// The records had offsets in [StartOffset, EndOffset).
	StartOffset int64 `json:"startOffset"`
	EndOffset   int64 `json:"endOffset"`
	Bytes       int64 `json:"bytes"`
	// Time is when records were last added. The entry's retention counts from then.
	Time      time.Time     `json:"time"`
	Reason    RemovalReason `json:"reason"`
	Principal string        `json:"principal"`
	Detail    string        `json:"detail"`
	// LostFrom is that of the [Removal]. It is not sent to clients.
	LostFrom int64 `json:"lostFrom,omitempty"`
	// Redundant is set once the log has been copied again up to EndOffset (see [RemovalReason.BecomesRedundant]), and
	// for [RemovalStopMarkers]. Any other entry may be the only copy of its records.
	Redundant bool `json:"redundant"`
}

// BecomesRedundant reports whether records are removed for this reason only to be mirrored again, from a source that is
// known to have got all of them. It is false for an unknown reason.
func (r RemovalReason) BecomesRedundant() bool { return r == RemovalReversal || r == RemovalReturn }

// QuarantineStats counts the data that one node has quarantined for one [RemovalReason].
type QuarantineStats struct {
	Entries, Bytes int64
	// EvictedBytes counts the bytes deleted ahead of their expiry to free space, since the node
	// started.
	EvictedBytes int64
}
