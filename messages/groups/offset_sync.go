package groups

import "kagami/messages"

// LookupOffsets reads a group's committed offsets for the given topics, without member validation.
// The response is *LookupOffsetsResponse.
type LookupOffsets struct {
	Group  string
	Topics map[string]struct{}
}

// LookupOffsetsResponse is the response to LookupOffsets. Type and State are empty if the group
// does not exist.
type LookupOffsetsResponse struct {
	Err       error
	Type      string
	State     string
	Live      bool // the group has members
	Positions []Position
}

// Follow commits offsets that were copied from a mirror's source. It fails with ErrNonEmptyGroup if
// the group has members. An entry of Positions fails with ErrSettingsChanged if the partition's
// committed offset has changed since the caller read it. The response is *Committed.
type Follow struct {
	Group     string
	Positions []FollowPosition
	// Check is called by the coordinator just before it writes. An error rejects the topic's positions,
	// for example because the topic is no longer mirrored.
	Check func(topic string) error
	// StoppedAt is set for the final offsets of a failover, and returns the Unix time in milliseconds of a topic's
	// stop. They ignore Expected, and replace every offset that no client of this cluster has committed since then.
	StoppedAt func(topic string) int64
}

// FollowPosition is an offset to commit, with the currently committed offset that the caller
// expects (-1 for none).
type FollowPosition struct {
	Position
	Expected int64
}

// GroupID implements [Request].
func (o LookupOffsets) GroupID() string { return o.Group }

// GroupID implements [Request].
func (f Follow) GroupID() string { return f.Group }

func (*LookupOffsetsResponse) response() {}

// Clamp lowers committed offsets on one topic partition to at most End. It applies to all groups
// in one partition of __consumer_offsets, whether or not they have members. The response is
// *Committed.
type Clamp struct {
	Topic     string
	Partition int32
	End       int64
	// ForgetEpochs also removes the leader epochs from the offsets that stay.
	ForgetEpochs bool
}

// GroupID returns "", because the request addresses a partition of __consumer_offsets rather than
// one group.
func (Clamp) GroupID() string { return "" }

// SkipMarkers moves the groups that have no record left to read past the markers of a failover. It applies to all
// groups in one partition of __consumer_offsets, except those that have members. The response is *Committed.
type SkipMarkers struct{ Ranges []MarkerRange }

// MarkerRange is the offsets [From, To) of a partition, which have no data record and end with the MIRROR_PID_RESET of
// a stop.
type MarkerRange struct {
	messages.TopicPartition
	From, To    int64
	LeaderEpoch int32 // of the marker
	// StoppedAt is the Unix time in milliseconds of the stop. An offset that a client has committed since then stays.
	StoppedAt int64
}

// GroupID returns "", like that of [Clamp].
func (SkipMarkers) GroupID() string { return "" }
