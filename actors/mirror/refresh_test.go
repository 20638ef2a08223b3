package mirror

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/controller"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// testCluster is a real controller with an in-memory metadata log.
type testCluster struct {
	Host
	t          *testing.T
	image      atomic.Pointer[metadata.Image]
	controller *controller.Controller
}

func newTestCluster(t *testing.T, mirrors ...string) *testCluster {
	t.Helper()
	c, system := &testCluster{t: t}, actors.NewSystem(zap.NewNop())
	c.image.Store(metadata.EmptyImage())
	var err error
	c.controller, err = controller.New(t.Context(), system, controller.Options{
		Node: 1, ClusterID: "dest", Store: c, Live: func() []messages.NodeID { return nil }, Clock: clock.Wall{}, Logger: zap.NewNop(),
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, c.controller.Close())
		system.Shutdown()
	})
	for _, name := range mirrors {
		c.mustSubmit(messages.CreateMirror{Name: name, Configs: setBootstrap("h:9092")})
	}
	return c
}

func setBootstrap(address string) []messages.ConfigChange {
	return []messages.ConfigChange{{Name: config.BootstrapServers, Op: messages.ConfigSet, Value: &address}}
}

func (c *testCluster) Image() *metadata.Image { return c.image.Load() }

func (c *testCluster) AppendAll(_ context.Context, changes []metadata.Change) (offsets []int64, err error) {
	for _, change := range changes {
		d, err := c.Image().Apply(c.Image().Offset()+1, change.Records)
		if err != nil {
			return nil, err
		}
		c.image.Store(d.New)
		offsets = append(offsets, d.New.Offset())
	}
	return offsets, nil
}

func (c *testCluster) Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	return c.controller.Submit(ctx, who, cmd)
}

func (c *testCluster) mustSubmit(cmd messages.Command) {
	c.t.Helper()
	require.NoError(c.t, c.Submit(c.t.Context(), messages.Requester{}, cmd).Failure())
}

// A refresh that was in flight while the connection settings changed must not store the old
// source's cluster id as the id of the new source.
func TestStaleRefreshDoesNotStoreClusterID(t *testing.T) {
	c := newTestCluster(t, "m")
	configs := func() map[string]string { return c.Image().Mirror("m").Configs }
	r := refresher{mirror: "m", host: c, connection: actors.ConnectionConfigs(configs()), log: zap.NewNop()}
	learn := func(id string) error {
		_, err := r.checkClusterID(t.Context(), c.Image().Mirror("m"), id, "dest")
		return err
	}
	require.NoError(t, learn("source"))
	require.Equal(t, "source", configs()[config.MirrorSourceClusterID])

	c.mustSubmit(messages.AlterConfigs{Resources: []messages.ResourceChange{{Type: messages.ResourceClusterMirror, Name: "m", Changes: setBootstrap("other:9092")}}})
	require.Empty(t, configs()[config.MirrorSourceClusterID])
	require.ErrorIs(t, learn("source"), messages.ErrSettingsChanged)
	require.Empty(t, configs()[config.MirrorSourceClusterID])

	r.connection = actors.ConnectionConfigs(configs())
	require.NoError(t, learn("other"))
	require.Equal(t, "other", configs()[config.MirrorSourceClusterID])
}

func TestLoopIsNotClearedWhileSourceIsUnreachable(t *testing.T) {
	r := refresher{mirror: "m", host: newTestCluster(t, "m"), log: zap.NewNop(), loops: []string{"t"}}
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
