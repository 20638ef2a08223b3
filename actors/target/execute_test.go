package target

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/guest"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// A promotion unlocks a complete topic, and consumers without offsets would start at its end.
func TestTopicIsSyncedOnlyWithItsOwnGroupOffsets(t *testing.T) {
	var records []metadata.Record
	for _, name := range []string{"copied", "new"} {
		records = append(records, &wire.TopicRecord{Name: name, TopicID: messages.NewTopicID(), CreatedAt: 1},
			metadata.ConfigRecord(messages.ResourceTopic, name, messages.MirrorNameConfig, new("m")))
	}
	applied, err := metadata.EmptyImage().Apply(0, records)
	require.NoError(t, err)

	for name, age := range map[string]time.Duration{"unknown": -1, "overdue": 2 * protection.OffsetsAgeMax} {
		s := Service{node: &guest.Service{Config: guest.Config{Store: fixedStore{image: applied.New}}}}
		s.config.Mirrors = Mirrors{
			Report:         func(string) *protection.Report { return &protection.Report{OffsetsAge: age} },
			OffsetsCurrent: func(topic *metadata.Topic) bool { return topic.Name == "copied" },
		}
		synced, err := s.listSyncedTopics(t.Context(), "m")
		require.NoError(t, err)
		require.Equal(t, []string{"copied"}, synced, name)
	}
}
