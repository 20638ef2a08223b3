package metadata

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

// TopicStopRecord returns the record that replaces a topic's [Topic.Stop].
func TopicStopRecord(topic messages.TopicID, s messages.TopicStop) *wire.TopicStopRecord {
	return &wire.TopicStopRecord{TopicID: topic, AtMs: s.At, Retired: s.Retired, Consistent: s.Consistent}
}

func (b *builder) setTopicStop(r *wire.TopicStopRecord) error {
	t, err := b.mutableTopic(r.TopicID, false)
	if err != nil {
		return fmt.Errorf("topic stop: %w", err)
	}
	t.Stop = messages.TopicStop{At: r.AtMs, Retired: r.Retired, Consistent: r.Consistent}
	return nil
}
