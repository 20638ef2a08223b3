package target

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"go.uber.org/zap"

	"kagami/actors/guest"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestRemovedTargetKeepsTheUsableCopyUntilTheSourceIsReadAgain(t *testing.T) {
	removals := seenRemovals{}
	require.False(t, removals.isOutdated("1", 9_000, time.Unix(10, 0)))
	require.False(t, removals.isOutdated("1", 9_000, time.Unix(60, 0)))
	require.True(t, removals.isOutdated("1", 11_000, time.Unix(62, 0)))
	require.False(t, removals.isOutdated("2", 11_000, time.Unix(64, 0)))
}

// fixedStore is a metadata log that never changes.
type fixedStore struct {
	guest.Store
	image *metadata.Image
}

func (s fixedStore) Image() *metadata.Image { return s.image }

func TestStopFindsAPromotionOfTheRemovedTargetDuringAnOutage(t *testing.T) {
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "promoted", "recreated"))
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	lock := map[string]string{messages.LockSize: messages.TargetLock()[messages.LockSize]}
	require.NoError(t, kafka.CreateTopic("locked", 1, lock))

	target := messages.Target{Mirror: "m", ID: "1", Phase: messages.TargetRemoved, Topics: []messages.TargetTopic{
		{Name: "locked", TargetID: kafka.TopicInfo("locked").TopicID},
		{Name: "promoted", TargetID: kafka.TopicInfo("promoted").TopicID},
		{Name: "recreated", TargetID: messages.NewTopicID()},
	}}
	records := []metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", config.BootstrapServers, new("a:1")),
		metadata.TargetSettingsRecord("m", map[string]string{config.BootstrapServers: kafka.ListenAddrs()[0]}),
	}
	for i, topic := range target.Topics {
		target.Topics[i].CreatedAt = 1
		records = append(records, &wire.TopicRecord{Name: topic.Name, TopicID: messages.NewTopicID(), CreatedAt: 1},
			metadata.ConfigRecord(messages.ResourceTopic, topic.Name, messages.MirrorNameConfig, new("m")))
	}

	for name, row := range map[string]struct {
		stored     messages.SourceOutage
		isObserved bool
		want       []string
	}{
		"stored outage":  {stored: messages.SourceOutage{Since: 1, Error: "refused"}, want: []string{"promoted"}},
		"new outage":     {isObserved: true, want: []string{"promoted"}},
		"running source": {},
	} {
		state := metadata.MirrorStateRecord("m", metadata.MirrorState{Outage: row.stored})
		applied, err := metadata.EmptyImage().Apply(0, append(records, metadata.TargetRecord(target), state))
		require.NoError(t, err)
		var promoted []string
		s := Service{node: &guest.Service{Config: guest.Config{
			Store: fixedStore{image: applied.New},
			Log:   zap.NewNop(),
			Submit: func(_ context.Context, _ messages.Requester, cmd messages.Command) messages.Outcome {
				promoted = append(promoted, cmd.(messages.ChangeTarget).Promoted...)
				return messages.Outcome{}
			},
		}}}

		s.probeBeforeStop(t.Context(), "m", func() bool { return row.isObserved })
		require.Equal(t, row.want, promoted, name)
	}
}
