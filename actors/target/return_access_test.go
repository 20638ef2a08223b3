package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestReturnIsNotGivenWhatAnotherSourceHasGranted(t *testing.T) {
	var records []metadata.Record
	quota := func(name string) messages.Setting {
		user := messages.QuotaEntity{User: messages.QuotaPart{Set: true, Name: name}}
		return messages.QuotaSetting(user, messages.QuotaProduceRate)
	}
	add := func(name string, mirrors ...string) {
		records = append(records,
			metadata.ACLRecord(metadata.StoredACL{
				ACL: actortest.ReadACL(name), ID: messages.NewTopicID(), Mirrors: mirrors,
			}),
			metadata.QuotaRecord(quota(name).Entity, messages.QuotaProduceRate, new(1.0)),
			metadata.OwnersRecord(quota(name), metadata.Ownership{Mirrors: mirrors}))
	}
	for mirror, source := range map[string]string{"m": "A", "sibling": "A", "other": "X"} {
		records = append(records,
			metadata.ConfigRecord(messages.ResourceClusterMirror, mirror, config.MirrorSourceClusterID, &source),
			&wire.TopicRecord{Name: mirror, TopicID: messages.NewTopicID(), CreatedAt: 1},
			metadata.ConfigRecord(messages.ResourceTopic, mirror, messages.MirrorNameConfig, &mirror))
		add(mirror, mirror)
	}
	add("local")
	applied, err := metadata.EmptyImage().Apply(0, records)
	require.NoError(t, err)
	back := &metadata.Target{Target: messages.Target{
		Mirror: "m", ClusterID: "A", Topics: []messages.TargetTopic{{Name: "m", CreatedAt: 1}},
	}}

	got := localAccess(applied.New, back, true)
	require.Equal(t, []string{"m"}, got.Fed)
	require.Equal(t, []string{"sibling"}, got.Mirrored)
	require.Equal(t, []messages.ACL{actortest.ReadACL("m"), actortest.ReadACL("sibling")}, got.Source.ACLs)
	require.Equal(t, []messages.ACL{actortest.ReadACL("local")}, got.Local.ACLs)
	require.Empty(t, got.Orphaned)
	require.Equal(t, fetch.Settings{quota("m"): {Limit: 1}, quota("sibling"): {Limit: 1}}, got.Source.Settings)
	require.Equal(t, fetch.Settings{quota("local"): {Limit: 1}}, got.Local.Settings)

	got = localAccess(applied.New, back, false)
	require.Empty(t, append(got.Source.ACLs, got.Local.ACLs...), "ACLs that are not enforced here")
}
