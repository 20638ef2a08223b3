package messages

// A reversal turns a mirror's target into its source, and lets the mirror adopt the former source's topics as its new
// target. See docs/design/reversal.md.

import "slices"

// AdoptedTopic is what must be remembered about a topic that the target had before it was fed.
type AdoptedTopic struct {
	Name       string  `json:"name"`
	TargetID   TopicID `json:"targetId"`
	Partitions int32   `json:"partitions"` // that it had
	// Kept has its own values of the configs that the mirror does not copy, and Replaced those of the keys in
	// [TargetLock].
	Kept     map[string]string `json:"kept,omitempty"`
	Replaced map[string]string `json:"replaced,omitempty"`
	// Retention is [RetentionOf] its own configs. It is nil if the topic was locked without [RetentionHold].
	Retention map[string]string `json:"retention,omitzero"`
	// Compacted is set if its own cleanup.policy included compaction.
	Compacted bool `json:"compacted,omitempty"`
	// HandedOver means that its applications have moved to the source. FedEpochs then has the last leader epoch in
	// which each partition of the source got its records, so that later epochs have only the source's own.
	HandedOver bool   `json:"handedOver,omitempty"`
	FedEpochs  Epochs `json:"fedEpochs,omitempty"`
	// CopiedEnds says how much of each partition the source got before it took over. It is empty if that is unknown.
	CopiedEnds []CopiedEnd `json:"copiedEnds,omitempty"`
	// GuestEpochs has the result of [TargetPartition.GuestSpan] for each partition, if this cluster has fed it before.
	GuestEpochs []EpochSpan `json:"guestEpochs,omitempty"`
	// SourceLacks means that it may have the only copy of older records. A return unsets it if their loss is accepted.
	SourceLacks bool `json:"sourceLacks,omitempty"`
	// KeepBelow then has the end of those records in each partition, as the plan has found it. The local log start does
	// not tell, because it may follow that of a new source only after the adoption.
	KeepBelow StartOffsets `json:"keepBelow,omitempty"`
	// ByReturn means that a return adopts it. FedEpochs then has the last leader epoch of each partition's mirrored
	// records.
	ByReturn bool `json:"handedBack,omitempty"`
	// Interim has the configs that it needs to store the copy, and gets with the lock. Replaced has its own values.
	Interim map[string]string `json:"interim,omitempty"`
	// Refills means that it takes a longer retention, and so gets back the records that it has deleted.
	Refills bool `json:"refills,omitempty"`
	// Rewound means that a rewind has restored records that it may have deleted, and that it must get again.
	Rewound bool `json:"rewound,omitempty"`
	// WasLocked means that it rejected writes before.
	WasLocked bool `json:"wasLocked,omitempty"`
}

// CopiedEnd identifies the part of a source's partition that had been copied when mirroring stopped: the batches below
// Offset whose leader epoch is at most Epoch. A source that has lost records writes others at their offsets in a later
// epoch. The zero value includes no batch.
type CopiedEnd struct {
	Offset int64 `json:"offset"`
	Epoch  int32 `json:"epoch"`
}

// EpochSpan has the leader epochs from its first element up to, but not including, its second.
type EpochSpan [2]int32

// GuestSpan returns the leader epochs in which the target has got copies from this cluster. All batches before such a
// copy are copies too. It is empty if the target has kept older records of its own.
func (p TargetPartition) GuestSpan() EpochSpan {
	epochs := slices.Concat(p.EarlierEpochs, p.GuestEpochs())
	if len(epochs) == 0 || p.KeepBelow > 0 {
		return EpochSpan{}
	}
	return EpochSpan{slices.Min(epochs), slices.Max(epochs) + 1}
}

// GuestSpans returns [AdoptedTopic].GuestEpochs for t, from the partitions of the feed that has ended.
func (t AdoptedTopic) GuestSpans(fed map[TopicPartition]TargetPartition) (spans []EpochSpan) {
	for n := range t.Partitions {
		spans = append(spans, fed[TopicPartition{Topic: t.Name, Partition: n}].GuestSpan())
	}
	return spans
}

// TopicOffsets holds the offsets of groups in one topic, by group and partition.
type TopicOffsets map[string]map[int32]int64

// PlannedAdoption says what adopting a topic does, summed over its partitions. Kept counts offsets. The other counts
// leave out offset jumps, and are upper bounds of the records.
type PlannedAdoption struct {
	Name string `json:"name"`
	// Kept counts what stays on the target. Replaced says why some partitions keep nothing, or is empty.
	Kept     int64  `json:"kept"`
	Replaced string `json:"replaced,omitempty"`
	// Quarantined counts what only the target has, and NewestAt is the Unix time in milliseconds of the newest such
	// record, or 0.
	Quarantined int64 `json:"quarantined"`
	NewestAt    int64 `json:"newestAtMs,omitempty"`
	ToSend      int64 `json:"toSend"`
}

// ReverseOptions has the options of kagami reverse. SourceConfig contains secrets and must not be logged.
type ReverseOptions struct {
	// SourceConfig has the mirror's connection settings for its new source. If it is empty, the mirror uses those that
	// it had for that cluster before, or else the guest's.
	SourceConfig map[string]string `json:"sourceConfig,omitempty"`
	// Exclude has further patterns for mirror.topics.exclude.
	Exclude []string `json:"exclude,omitempty"`
	// NoTarget leaves this cluster as the standby.
	NoTarget bool `json:"noTarget,omitempty"`
	// Topics holds regular expressions that select local topics. If it is empty, the mirror's topics are selected,
	// and those that join a return.
	Topics []string `json:"topics,omitempty"`
	// Rehearse makes a plan check a later return, if the mirror has no target and nothing has failed over.
	Rehearse bool `json:"rehearse,omitempty"`
}

// ReversalKind says what kagami reverse does. None of the kinds changes which cluster takes the writes.
type ReversalKind string

// The kinds of reversals.
const (
	// ReversalSwap exchanges the mirror's source and its standing target, on which the topics are writable.
	ReversalSwap ReversalKind = "swap"
	// ReversalReturn starts a return of topics that are writable on this cluster.
	ReversalReturn ReversalKind = "return"
	// ReversalMirror mirrors topics again that a return has moved to the source.
	ReversalMirror ReversalKind = "mirror"
	// ReversalNone only applies the options, because the right cluster follows already.
	ReversalNone ReversalKind = "none"
	// ReversalFailback does nothing. The source is Kagami too, and gets the topics back with a mirror of its own.
	ReversalFailback ReversalKind = "failback"
)

// ReversalReport describes a reversal or its plan.
type ReversalReport struct {
	Kind ReversalKind `json:"kind"`
	// Source has the bootstrap servers of the cluster that takes the writes, and Follower those of the cluster that
	// follows it afterwards. An empty one stands for this cluster.
	Source   string   `json:"source"`
	Follower string   `json:"follower"`
	Topics   []string `json:"topics,omitempty"` // sorted
	Done     bool     `json:"done"`
	// Rehearsal means that the topics have yet to move, so the plan only says whether a reversal would be possible
	// afterwards.
	Rehearsal bool `json:"rehearsal,omitempty"`
	// Selected lists the topics of the new source that the mirror's patterns select too, in order.
	Selected []string `json:"selected,omitempty"`
}

// TopicReversal is what must be remembered about a topic that is mirrored from its former target.
type TopicReversal struct {
	// ID is that of the former target, and tells one reversal of the topic from another.
	ID string `json:"id"`
	// Fed says how each partition of the new source got its batches from the log that the reversal replaces. It is
	// empty if the topic has been recreated there since.
	Fed []TargetPartition `json:"fed,omitempty"`
	Handover
	// HandedOverBy is the topic's ID on the former source. It is zero once a target has been added.
	HandedOverBy TopicID `json:"handedOverBy"`
	// Lacked says why the new source lacked records of the former one when the topic moved, or is 0.
	Lacked LossCause `json:"lacked,omitempty"`
	// Restarted means that the topic has been stopped and started again since. The other fields are then empty, except
	// for ID.
	Restarted bool `json:"restarted,omitempty"`
}

// FedEpochs returns [AdoptedTopic].FedEpochs.
func (r TopicReversal) FedEpochs() (epochs Epochs) {
	for _, p := range r.Fed {
		epochs = append(epochs, p.Epoch())
	}
	return epochs
}

// ReverseMirror makes a mirror copy the topics that have moved to its target from there.
type ReverseMirror struct {
	Mirror    string
	TargetID  string // see [Target].ID; the target must have ended
	Principal string
	// Source has the mirror's new connection settings, which may contain secrets.
	Source map[string]string
	// SourceIDs has the topics' IDs on the new source, by name. The mirror's other topics stay stopped.
	SourceIDs map[string]TopicID
	Exclude   []string // see [ReverseOptions]
	// Deleted names the topics that have been deleted on the new source, which may have used their names again. Their
	// copies move to the quarantine at AtMillis, a Unix time.
	Deleted  []string `json:",omitempty"`
	AtMillis int64    `json:",omitempty"`
	// Next has the settings to store, and the new target unless that has no ID.
	Next      StartTarget
	Handovers map[string]Handover `json:",omitempty"` // by topic
}

func (ReverseMirror) command() {}

// Handover says what a topic's applications took with them when they moved from the source to the target.
type Handover struct {
	// CopiedEnds has one element for each partition.
	CopiedEnds []CopiedEnd `json:"copiedEnds,omitempty"`
	// GroupOffsets omits the offsets that are unknown.
	GroupOffsets TopicOffsets `json:"groupOffsets,omitempty"`
}
