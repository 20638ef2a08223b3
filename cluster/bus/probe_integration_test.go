//go:build integration

package bus_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
	"kagami/test/testkit"
)

// A server without a leader checks once a second whether some of its peers have no JetStream.
func TestProbeServersDoNotShrinkTheQuorum(t *testing.T) {
	c := bustest.NewCluster(t, 5, nil)
	for id := messages.NodeID(2); id <= 5; id++ {
		probe, err := bus.OpenProbeServer(t.Context(), c.Options(id))
		require.NoError(t, err)
		t.Cleanup(probe.Close)
		require.False(t, probe.NATS().JetStreamEnabled())
	}
	s := c.Start(1).NATS()
	testkit.Eventually(t, func() bool { return s.NumRemotes() == 4 })
	ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
	defer cancel()
	_ = testkit.Poll(ctx, func() error {
		require.Equal(t, 3, (*s.Raftz(&server.RaftzOptions{}))[server.DEFAULT_SYSTEM_ACCOUNT]["_meta_"].QuorumNeeded)
		return errors.New("still watching")
	})
}
