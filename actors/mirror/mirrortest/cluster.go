// Package mirrortest provides a controller for the tests of package mirror and its subpackages.
package mirrortest

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/controller"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Cluster is a real controller with an in-memory metadata log.
type Cluster struct {
	t          *testing.T
	image      atomic.Pointer[metadata.Image]
	controller *controller.Controller
}

// NewCluster returns a cluster that has the mirrors, and no topics.
func NewCluster(t *testing.T, mirrors ...string) *Cluster {
	t.Helper()
	c := &Cluster{t: t}
	system := actors.NewSystem(zap.NewNop())
	c.image.Store(metadata.EmptyImage())
	var err error
	c.controller, err = controller.New(t.Context(), system, controller.Options{
		Node: 1, ClusterID: "dest", Store: c, Live: func() []messages.NodeID { return nil }, Clock: clock.Wall{},
		Logger: zap.NewNop(),
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, c.controller.Close())
		system.Shutdown()
	})
	for _, name := range mirrors {
		c.MustSubmit(messages.CreateMirror{Name: name, Configs: SetBootstrap("h:9092")})
	}
	return c
}

// SetBootstrap returns the change that points a mirror at an address.
func SetBootstrap(address string) []messages.ConfigChange {
	return []messages.ConfigChange{{Name: config.BootstrapServers, Op: messages.ConfigSet, Value: &address}}
}

// Image returns the latest metadata.
func (c *Cluster) Image() *metadata.Image { return c.image.Load() }

// AppendAll applies changes to the metadata without the controller's checks.
func (c *Cluster) AppendAll(_ context.Context, changes []metadata.Change) (offsets []int64, err error) {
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

// Submit runs a command.
func (c *Cluster) Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	return c.controller.Submit(ctx, who, cmd)
}

// MustSubmit runs a command and fails the test if it is rejected.
func (c *Cluster) MustSubmit(cmd messages.Command) {
	c.t.Helper()
	require.NoError(c.t, c.Submit(c.t.Context(), messages.Requester{}, cmd).Failure())
}
