package targets

import (
	"encoding/json"

	"kagami/messages"
)

// Group holds a group's offsets in some topics.
type Group struct {
	Name    string
	Share   bool
	Active  bool // the group has members
	Offsets []GroupOffset
}

// GroupOffset is a consumer group's committed offset, or a share group's start offset, in one
// partition.
type GroupOffset struct {
	messages.TopicPartition
	TopicID  messages.TopicID // on the target
	Offset   int64
	Metadata string
}

// Original is what Kagami stores on the target about a locked topic, so that the topic can be unlocked if Kagami is
// lost.
type Original struct {
	// Guest and Mirror identify the feed, of which a cluster can have several.
	Guest  int32  `json:"guest"`
	Mirror string `json:"mirror"`
	// Configs has the values that the lock has replaced. It lacks the keys for which the default applies.
	Configs map[string]string `json:"configs"`
	// Retention has the values that end [messages.RetentionHold], in the same way. It is nil if the topic has had none.
	Retention map[string]string `json:"retention,omitzero"`
	// Unchanged means that an adoption has only locked the topic, which still has its earlier records and group
	// offsets.
	Unchanged bool `json:"unchanged,omitempty"`
	// CompleteAt is the Unix time in milliseconds before which the topic has everything that the source committed,
	// together with the groups' offsets. It is 0 until the first complete sync cycle.
	CompleteAt int64 `json:"completeAtMs"`
	// Deleted means that the source has deleted the topic, so that CompleteAt says nothing about the other topics.
	Deleted bool `json:"deleted,omitempty"`
}

// Unlock returns the changes that remove the lock from a topic with the given config overrides. A nil value deletes
// one.
func (o Original) Unlock(configs map[string]string) map[string]*string {
	changes := map[string]*string{}
	for key := range messages.TargetLock() {
		changes[key] = nil
		if value, set := o.Configs[key]; set {
			changes[key] = &value
		}
	}
	if o.Retention == nil || !messages.HasRetentionHold(configs) {
		return changes
	}
	for key := range messages.RetentionOf(configs) {
		changes[key] = nil
	}
	for key, value := range messages.RetentionOf(o.Retention) {
		changes[key] = &value
	}
	return changes
}

// Offset returns the commit of [messages.OriginalsGroup] whose metadata stores o. It has no valid offset, so lag
// monitors ignore it.
func (o Original) Offset(topic string, id messages.TopicID) GroupOffset {
	encoded, _ := json.Marshal(o) // it has only plain fields
	return GroupOffset{
		TopicPartition: messages.TopicPartition{Topic: topic},
		TopicID:        id,
		Offset:         messages.NoOffset,
		Metadata:       string(encoded),
	}
}
