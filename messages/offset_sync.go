package messages

import "time"

// OffsetSync describes how current the consumer group offsets copied from the source were when
// mirroring of a topic was stopped.
type OffsetSync struct {
	// Final is true if the offsets were read from the source after the stop was requested.
	Final bool
	// Age is the time since the last complete sync began; negative if it is unknown.
	Age time.Duration
}

// NewerOffsets names the topics of a stop that take newer group offsets than those in effect.
type NewerOffsets struct {
	Latest []string // the newest known ones, even if the results of that work were not copied
	Copied []string // the newest whose results were copied, even if they are beyond the consistent point
}
