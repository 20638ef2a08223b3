package messages

// OldSource is what is stored about a stopped topic on the cluster from which it was mirrored, so that a new
// coordinator still notices the clients that have stayed there. See docs/design/protection.md. It must not be modified.
type OldSource struct {
	// Ends has, for each partition, the offset from which a record counts as written after the move. It is NoOffset
	// until the partition's leader has responded.
	Ends []int64 `json:"ends,omitempty"`
	// Groups describes the offsets of each group in the topic. It is nil until all groups have been read.
	Groups map[string]OffsetSum `json:"groups,omitzero"`

	Written    bool     `json:"written,omitempty"`    // the topic has taken records there since the move
	Committers []string `json:"committers,omitempty"` // groups that have committed there since the move, sorted

	// Rewritten means that a return has begun since the move, so the topic may have copies of later records there.
	Rewritten bool `json:"rewritten,omitempty"`
	// FailedBack means that the cluster has mirrored the topic from this one since the move, which ends the watch.
	FailedBack bool `json:"failedBack,omitempty"`
}

// OffsetSum summarizes a group's committed offsets in one topic.
type OffsetSum struct {
	Partitions int   `json:"n"`
	Sum        int64 `json:"sum"`
}

// UpdateOldSources replaces [TopicStop].OldSource. It skips the topics that have been started since.
type UpdateOldSources struct{ Topics []OldSourceUpdate }

// OldSourceUpdate is one topic of an UpdateOldSources command.
type OldSourceUpdate struct {
	Topic     string
	StoppedAt int64 // see [TopicStop].At
	OldSource OldSource
}

// UndoFence is the value of mirror.write.fence while an undo checks that a topic has taken no writes. On a topic that
// has moved to the target, it records that the undo may have locked it there.
const UndoFence = "kagami failover --undo has not finished"

// UndoFailover mirrors stopped topics from their source again, either all of them or none. The caller must have locked
// them where they were writable, and then have found that they have taken no writes there.
type UndoFailover struct {
	Start StartMirrorTopics
	// StoppedAt has [TopicStop].At of each topic, which identifies the stop that the caller has checked.
	StoppedAt map[string]int64
}

func (UpdateOldSources) command() {}
func (UndoFailover) command()     {}
