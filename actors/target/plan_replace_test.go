package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch/kraft"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestRepeatedReplacementSparesTheNewTopic(t *testing.T) {
	old := kraft.Topic{ID: messages.NewTopicID(), Configs: messages.RetentionHold()}
	old.Configs[messages.LockSize] = "78"
	created := kraft.Topic{ID: messages.NewTopicID(), Configs: map[string]string{messages.LockSize: "78"}}
	local := &metadata.Topic{Name: "t"}
	fed := &metadata.Target{Target: messages.Target{Phase: messages.TargetFeeding}}
	require.False(t, belongsToFeed(fed, local, old))
	fed.Replaced = map[string]messages.TopicID{"t": old.ID}
	require.True(t, belongsToFeed(fed, local, old))
	require.False(t, belongsToFeed(fed, local, created), "someone else has created it")
	fed.Replaced = nil
	for _, stored := range []messages.TopicID{{}, created.ID} {
		fed.Topics = []messages.TargetTopic{{Name: "t", TargetID: stored}}
		require.True(t, belongsToFeed(fed, local, created))
		require.False(t, belongsToFeed(fed, local, old), "an interrupted command has locked it")
	}
}

func TestConsentThatCannotBeStoredIsRefused(t *testing.T) {
	fed := &metadata.Target{Target: messages.Target{ID: "1", Phase: messages.TargetFeeding}}
	fed.Replaced = map[string]messages.TopicID{"agreed": messages.NewTopicID()}
	topics := []*metadata.Topic{
		{Name: "copied", Mirror: "m", Desired: messages.DesiredActive},
		{Name: "stopped", Mirror: "m", Desired: messages.DesiredStopped},
	}
	require.NoError(t, checkReplaceable(fed, topics, []string{"copied", "agreed"}))
	err := checkReplaceable(fed, topics, []string{"copied", "stopped", "undiscovered"})
	require.ErrorIs(t, err, messages.ErrInvalidRequest)
	require.ErrorContains(t, err, ": stopped, undiscovered;")
}
