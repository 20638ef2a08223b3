package messages

import (
	"fmt"
	"slices"
	"strings"
)

// RestorePoint is what a failover would have left of a mirror's topics at one moment. See docs/design/rewind.md.
// Its times are Unix milliseconds on this cluster's clock.
type RestorePoint struct {
	// At is a whole second. The point has nothing that was written later.
	At     int64                   `json:"atMs"`
	Topics map[string]RestoreTopic `json:"topics"`
}

// RestoreTopic is one topic of a [RestorePoint]. It must not be modified.
type RestoreTopic struct {
	// CompleteAt is a time before which everything that the source committed is part of the point.
	CompleteAt int64 `json:"completeAtMs,omitempty"`
	// Set is the same for the topics that shared a consistent point, and empty if the topic had none.
	Set string `json:"set,omitempty"`
	// Inexact means that group offsets no longer waited for the topic, or that it had transactions and its consistent
	// point was missing or incomplete.
	Inexact bool `json:"inexact,omitempty"`
	// Configs has the configs that were copied from the source, and Deferred those that a stop would have added.
	// Both are nil if none had been copied yet.
	Configs  map[string]string `json:"configs,omitempty"`
	Deferred map[string]string `json:"deferred,omitempty"`
	// Local has the effective values of the retention and compaction configs that were not copied.
	Local map[string]string `json:"local,omitempty"`
	// Partitions omits those that the source has created since.
	Partitions []RestorePartition `json:"partitions,omitempty"`
	// Groups has the offsets of the mirrored consumer groups, in the order of the partitions.
	Groups map[string][]PartitionOffset `json:"groups,omitempty"`
}

// Partition returns the entry of a partition. It is an empty log if the source has created the partition since.
func (t RestoreTopic) Partition(index int32) RestorePartition {
	if int(index) < len(t.Partitions) {
		return t.Partitions[index]
	}
	return RestorePartition{}
}

// RestorePartition is one log of a [RestorePoint].
type RestorePartition struct {
	// The log had the offsets [Start, Until).
	Start int64 `json:"start,omitempty"`
	Until int64 `json:"until,omitempty"`
	// No COMMIT marker at or above End counts. Stable is the first offset of the earliest transaction that is open at
	// End.
	End    int64 `json:"end,omitempty"`
	Stable int64 `json:"stable,omitempty"`
	// Commit lists the producers whose transaction is open at End and part of the point.
	Commit []int64 `json:"commit,omitempty"`
}

// PartitionOffset is a group's committed offset in one partition of a topic.
type PartitionOffset struct {
	Partition int32  `json:"partition,omitempty"`
	Offset    int64  `json:"offset,omitempty"`
	Metadata  string `json:"metadata,omitempty"`
}

// RewindAction says what a [RewindRequest] asks for. None changes a topic or a group.
type RewindAction string

// The actions of a [RewindRequest].
const (
	// RewindOffsets returns the offsets of one group at any point of the history.
	RewindOffsets RewindAction = "offsets"
	// RewindPreview returns what a rewind would do.
	RewindPreview RewindAction = "preview"
	// RewindExport also returns the point, for a drill.
	RewindExport RewindAction = "export"
)

// RewindTime selects the newest restore point that was complete by a time.
type RewindTime struct {
	// At is a Unix time in milliseconds. If it is 0, the time is AgoMillis before now on the cluster's clock.
	At        int64 `json:"atMs,omitempty"`
	AgoMillis int64 `json:"agoMs,omitempty"`
}

// RewindRequest asks a mirror's coordinator about a restore point.
type RewindRequest struct {
	Action RewindAction `json:"action"`
	Mirror string       `json:"mirror"`
	RewindTime
	Group string `json:"group,omitempty"` // for RewindOffsets
	// Topics has the names of the topics to stop. Those that are also in Keep keep their later records.
	Topics []string `json:"topics,omitempty"`
	Keep   []string `json:"keep,omitempty"`
	// AcceptLoss lets a rewind continue although a log cannot reach the point.
	AcceptLoss bool `json:"acceptLoss,omitempty"`
}

// RewindPlan is the response to a [RewindRequest]. Its lists are sorted by name.
type RewindPlan struct {
	At int64 `json:"atMs"` // the time of the restore point
	// Began means that an earlier command has stopped the topics for this point. Topics and Groups are then empty.
	Began  bool          `json:"began,omitempty"`
	Topics []RewindTopic `json:"topics,omitempty"`
	Groups []RewindGroup `json:"groups,omitempty"`
	// Uncounted is the number of offsets that the leaders have yet to count. Each request continues the count.
	Uncounted int64 `json:"uncounted,omitempty"`
	// Nothing is rewound while there are Refusals.
	Refusals []RewindNote `json:"refusals,omitempty"`
	Warnings []RewindNote `json:"warnings,omitempty"`
	// Point is set for RewindOffsets and RewindExport. For the former, its topics have only Groups.
	Point *RestorePoint `json:"point,omitempty"`
}

// RewindTopic says what a rewind does to a topic.
type RewindTopic struct {
	Name string `json:"topic"`
	// Kept means that it keeps its later records. New means that the source has created it since the point.
	Kept bool `json:"kept,omitempty"`
	New  bool `json:"new,omitempty"`
	// Incomplete means that one of its logs cannot reach the point, and may lack records of any age.
	Incomplete bool `json:"incomplete,omitempty"`
	// CompleteAt is [RestoreTopic].CompleteAt, or 0 if the topic is Incomplete.
	CompleteAt int64 `json:"completeAtMs"`
	// Removed counts the committed records that stop being readable, and Restored the offsets that the source has
	// deleted and that are readable again.
	Removed  int64 `json:"removed"`
	Restored int64 `json:"restored"`
	// Configs has the configs that change, with an empty value for one that is removed. cleanup.policy is never
	// removed, but can become empty. Deferred is [RestoreTopic].Deferred if that changes.
	Configs  map[string]string `json:"configs,omitempty"`
	Deferred map[string]string `json:"deferred,omitempty"`
	// Written means that the source has had new records within the last seconds. Producers has the IDs of some of their
	// producers.
	Written   bool    `json:"written,omitempty"`
	Producers []int64 `json:"producers,omitempty"`
}

// RewindGroup is a consumer group whose offsets return to the point.
type RewindGroup struct {
	Name string `json:"group"`
	// Moved counts the partitions in which its offset changes or is removed.
	Moved int `json:"moved"`
	// ReadsOthers means that it also has offsets in topics that are not part of the rewind. Those stay.
	ReadsOthers bool `json:"readsOthers,omitempty"`
}

// RewindNote is a statement about some topics or groups. Text has no capital or final period, and names neither.
type RewindNote struct {
	Topics []string `json:"topics,omitempty"`
	Groups []string `json:"groups,omitempty"`
	Text   string   `json:"text"`
}

// Rewind makes a stop return its topics to a restore point.
type Rewind struct {
	At          int64 // the time of the point
	AcceptsLoss bool  // see [TopicStop]
	// Topics has Kept, Configs and Deferred of each topic that the stop may change.
	Topics map[string]RewindTopic
}

// RewoundGroups names the consumer groups whose offsets in a topic rewinds have deleted, because they had none at the
// restore point. The latest come last. Only this list tells their offsets on a target from those of its own groups.
type RewoundGroups []string

// rewoundGroupsBytesMax limits the names of a [RewoundGroups], which is stored in the metadata.
const rewoundGroupsBytesMax = 64 << 10

// With returns the groups of g and added, without the earliest ones if their names exceed 64 KiB.
func (g RewoundGroups) With(added []string) (all RewoundGroups) {
	seen := map[string]bool{}
	size := 0
	for _, name := range slices.Backward(slices.Concat(g, added)) {
		if !seen[name] && size+len(name) <= rewoundGroupsBytesMax {
			seen[name] = true
			size += len(name)
			all = append(all, name)
		}
	}
	slices.Reverse(all)
	return all
}

// AddRewoundGroups adds to the [RewoundGroups] of topics, by name. It skips the topics that do not exist.
type AddRewoundGroups struct{ Topics map[string]RewoundGroups }

func (AddRewoundGroups) command() {}

// rewindFailure is stored with the state of a partition, and read by the clients of other builds.
const rewindFailure = "the log cannot reach the restore point"

// RewindError returns the error of a partition that stays read-only because it cannot reach its restore point.
func RewindError(cause error) error {
	return fmt.Errorf("%s: %w; repair that and repeat the command, or add --accept-data-loss", rewindFailure, cause)
}

// IsRewindError reports whether a partition's error, of which only the text is stored, wraps a [RewindError].
func IsRewindError(text string) bool { return strings.Contains(text, rewindFailure) }
