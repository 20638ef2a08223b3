// Package peertest opens replication transports for tests. Start with [Open].
package peertest

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/peer"
	"kagami/internal/clock"
)

// Open opens a plaintext transport on loopback that is closed with the test.
func Open(tb testing.TB, b *bus.Bus) *peer.Transport {
	tb.Helper()
	network := bus.ReplicationNetwork{Listen: "127.0.0.1:0", Advertise: "127.0.0.1:0"}
	t, err := peer.Open(tb.Context(), peer.Options{Bus: b, Network: network, Clock: clock.Wall{}, Logger: zap.NewNop()})
	require.NoError(tb, err)
	tb.Cleanup(t.Close)
	return t
}
