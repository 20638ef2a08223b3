package mirror

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror/mirrortest"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// clusterHost is a Host that has only a controller.
type clusterHost struct {
	Host
	cluster *mirrortest.Cluster
}

func (h clusterHost) Image() *metadata.Image { return h.cluster.Image() }

func (h clusterHost) Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	return h.cluster.Submit(ctx, who, cmd)
}

// A refresh that was in flight while the connection settings changed must not store the old
// source's cluster id as the id of the new source.
func TestStaleRefreshDoesNotStoreClusterID(t *testing.T) {
	c := mirrortest.NewCluster(t, "m")
	configs := func() map[string]string { return c.Image().Mirror("m").Configs }
	r := refresher{
		mirror: "m", host: clusterHost{cluster: c}, connection: actors.ConnectionConfigs(configs()), log: zap.NewNop(),
	}
	learn := func(id string) error {
		_, err := r.checkClusterID(t.Context(), c.Image().Mirror("m"), id, "dest")
		return err
	}
	require.NoError(t, learn("source"))
	require.Equal(t, "source", configs()[config.MirrorSourceClusterID])

	c.MustSubmit(messages.AlterConfigs{
		Resources: []messages.ResourceChange{{
			Type: messages.ResourceClusterMirror, Name: "m", Changes: mirrortest.SetBootstrap("other:9092"),
		}},
	})
	require.Empty(t, configs()[config.MirrorSourceClusterID])
	require.ErrorIs(t, learn("source"), messages.ErrSettingsChanged)
	require.Empty(t, configs()[config.MirrorSourceClusterID])

	r.connection = actors.ConnectionConfigs(configs())
	require.NoError(t, learn("other"))
	require.Equal(t, "other", configs()[config.MirrorSourceClusterID])
}

func TestLoopIsNotClearedWhileSourceIsUnreachable(t *testing.T) {
	r := refresher{
		mirror: "m", host: clusterHost{cluster: mirrortest.NewCluster(t, "m")}, log: zap.NewNop(), loops: []string{"t"},
	}
	config, err := fetch.ParseConfig(map[string]string{config.BootstrapServers: "127.0.0.1:1"})
	require.NoError(t, err)
	r.source, err = fetch.NewSource(t.Context(), fetch.SourceConfig{Source: config, Mirror: "m", Log: zap.NewNop()})
	require.NoError(t, err)
	require.NoError(t, r.source.Close())
	result := refreshResult{view: &SourceView{}, healthy: []string{"t", "u"}}
	r.checkLoops(t.Context(), &result)
	require.Equal(t, []string{"u"}, result.healthy)
	require.Empty(t, result.faults)
}

func TestSourceIDFallsBackToStoredID(t *testing.T) {
	known := &metadata.Mirror{Configs: map[string]string{config.MirrorSourceClusterID: "source"}}
	for name, row := range map[string]struct {
		view *SourceView
		mi   *metadata.Mirror
		want string
	}{
		"nothing yet":                   {nil, &metadata.Mirror{}, ""},
		"deleted":                       {nil, nil, ""},
		"remembered":                    {nil, known, "source"},
		"seen":                          {&SourceView{ClusterID: "source"}, &metadata.Mirror{}, "source"},
		"a source without ids":          {&SourceView{}, known, "source"},
		"refreshed id takes precedence": {&SourceView{ClusterID: "seen"}, known, "seen"},
	} {
		require.Equal(t, row.want, sourceClusterID(row.view, row.mi), name)
	}
}

func TestGuestIsNotLearnedAsABrokerOfTheSource(t *testing.T) {
	applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, "other", config.BootstrapServers, new("c:1")),
		metadata.TargetRecord(messages.Target{
			Mirror: "other", ID: "1", Phase: messages.TargetFeeding, ClusterID: "A", Guest: messages.Guest{BrokerID: 9},
		}),
	})
	require.NoError(t, err)
	brokers := []fetch.Broker{{ID: 1}, {ID: 9}}
	for source, want := range map[string][]fetch.Broker{"A": brokers[:1], "unrelated": brokers} {
		require.Equal(t, want, withoutGuests(&SourceView{ClusterID: source, Brokers: brokers}, applied.New), source)
	}
}
