package group

import (
	"iter"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// groupTopics adapts a metadata image to the topic lookups that KIP-848 assignors need.
type groupTopics struct {
	image   *metadata.Image
	version int64
}

// Version increases whenever a topic is created, deleted or expanded.
func (t *groupTopics) Version() int64 { return t.version }

// Topic returns a topic's id and partition count.
func (t *groupTopics) Topic(name string) (messages.TopicID, int32, bool) {
	topic := t.image.Topic(name)
	if topic == nil {
		return messages.TopicID{}, 0, false
	}
	return topic.ID, int32(len(topic.Partitions)), true
}

// Name returns the name of the topic with the given id.
func (t *groupTopics) Name(id messages.TopicID) (string, bool) {
	topic := t.image.TopicByID(id)
	if topic == nil {
		return "", false
	}
	return topic.Name, true
}

// Names iterates over all topic names.
func (t *groupTopics) Names() iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, topic := range t.image.Topics() {
			if !yield(topic.Name) {
				return
			}
		}
	}
}

// withImage returns a groupTopics for newer metadata, with a higher version if a topic may have
// been created, deleted or expanded. changed names the topics that may differ, and nil means all.
func (t *groupTopics) withImage(image *metadata.Image, changed map[string]struct{}) *groupTopics {
	out := &groupTopics{image: image, version: t.version}
	if changed == nil {
		out.version++
		return out
	}
	for name := range changed {
		before := t.image.Topic(name)
		current := image.Topic(name)
		createdOrDeleted := (before == nil) != (current == nil)
		recreatedOrExpanded := before != nil && current != nil &&
			(before.ID != current.ID || len(before.Partitions) != len(current.Partitions))
		if createdOrDeleted || recreatedOrExpanded {
			out.version++
			return out
		}
	}
	return out
}
