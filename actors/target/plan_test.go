package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch/kraft"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestReversalTakesAClusterWithoutTopicsAsDedicated(t *testing.T) {
	p := &planner{image: metadata.EmptyImage()}
	view := &kraft.Snapshot{Topics: map[string]kraft.Topic{messages.ConsumerOffsetsTopic: {}}}
	require.True(t, p.isDedicatedByDefault(view))
}

func TestRetiredTopicDoesNotMakeATargetShared(t *testing.T) {
	applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{
		&wire.TopicRecord{Name: "test", TopicID: messages.NewTopicID()},
	})
	require.NoError(t, err)
	retired := *applied.New.Topic("test")
	retired.Mirror = "m"
	retired.Stop.Retired = true
	image := applied.New.WithTopics([]*metadata.Topic{&retired})
	view := &kraft.Snapshot{Topics: map[string]kraft.Topic{"test": {}, "theirs": {}}}
	for mirror, want := range map[string][]string{"m": {"theirs"}, "other": {"test", "theirs"}} {
		require.Equal(t, want, tenantTopics(image, view, &metadata.Target{Target: messages.Target{Mirror: mirror}}))
	}
}
