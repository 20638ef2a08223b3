package membership

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster/bus/bustest"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/testkit"
)

// steppedClock sleeps in real time, but its Now changes only with seconds.
type steppedClock struct {
	clock.Wall
	seconds atomic.Int64
}

func (c *steppedClock) Now() time.Time { return time.Unix(c.seconds.Load(), 0) }

func TestUpgradeWaitsOnlyForRunningOlderPeers(t *testing.T) {
	c := bustest.NewCluster(t, 2, nil)
	peer := openStreams(t, c.Start(2))
	stop, err := ServeProbes(peer, zap.NewNop(), "id", func(messages.NodeID) bool { return false })
	require.NoError(t, err)
	defer stop()
	answerAsVersion2 := func(node int, clusterID string) *nats.Subscription {
		sub, err := peer.Conn().Subscribe(probeSubject, func(m *nats.Msg) {
			_ = m.Respond(fmt.Appendf(nil, `{"version":1,"node":%d,"stored":%q}`, node, clusterID))
		})
		require.NoError(t, err)
		return sub
	}
	older := []*nats.Subscription{answerAsVersion2(3, "id"), answerAsVersion2(4, "id")}
	answerAsVersion2(5, "another cluster")

	core, logs := observer.New(zap.WarnLevel)
	o, clk, done := c.Options(1), &steppedClock{}, make(chan error, 1)
	o.Logger, o.Clock = zap.New(core), clk
	go func() { done <- AwaitOlderPeers(t.Context(), o, "id") }()
	testkit.Await(t, "the log names the older nodes", func() error {
		if all := fmt.Sprint(logs.All()); !strings.Contains(all, "stop nodes 3, 4 and") {
			return errors.New(all)
		}
		return nil
	})
	require.Empty(t, done)

	for _, sub := range older {
		require.NoError(t, sub.Unsubscribe())
	}
	testkit.Await(t, "the wait ends", func() error {
		if clk.seconds.Add(1); len(done) == 0 {
			return errors.New("still waiting")
		}
		return nil
	})
	require.NoError(t, <-done)
}
