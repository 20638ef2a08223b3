package bus_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
)

// The variables that election.go binds with go:linkname must be the election timers that
// nats-server really uses. An upgrade of the library could break that.
func TestElectionTimersAreLinked(t *testing.T) {
	want := bus.DefaultElectionTimers
	if d := bustest.ElectionTimeout(t); d > 0 {
		c := bustest.NewCluster(t, 2, nil)
		c.Start(1)
		want = []time.Duration{d, 2 * d, d / 4}
	}
	require.Equal(t, want, bus.ElectionTimers())
}

func TestElectionTimeoutIsProcessWide(t *testing.T) {
	o := bustest.NewCluster(t, 2, nil).Options(1)
	require.NoError(t, bus.SetElectionTimeout(bustest.ElectionTimeout(t)))
	o.Cluster.ElectionTimeout = 3 * time.Second
	_, err := bus.OpenServer(t.Context(), o)
	require.ErrorIs(t, err, cluster.ErrBadOption)
	require.ErrorContains(t, err, "3s")
	for _, bad := range []time.Duration{-time.Second, 100 * time.Millisecond, time.Minute} {
		o.Cluster.ElectionTimeout = bad
		require.ErrorIs(t, o.Cluster.Validate(1), cluster.ErrBadOption, bad)
	}
}

func TestElectionTimeoutOptionTakesEffect(t *testing.T) {
	bustest.RunWithShortElections(t, "TestElectionTimersAreLinked", "TestElectionTimeoutIsProcessWide")
}
