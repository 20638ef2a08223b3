//go:build integration

package cli

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestEveryNodeUsesLearnedBrokers(t *testing.T) {
	c := nodetest.StartCluster(t)
	source := newSite(t)
	nodetest.CreateTopic(t, source.cl, "t", 6, 1, nil)
	bootstrap, decommission := forwardTo(t, source.address)
	mirrors, _, _ := c.Connect(1)
	nodetest.CreateMirror(t, mirrors, "m", map[string]*string{
		config.BootstrapServers: &bootstrap, config.MirrorTopicsInclude: new("t"),
	})
	(&site{t: t, address: c.Nodes[1].Kafka()}).awaitStatus(exitOK, "is protected")

	decommission()
	stopTogether(c, 1, 2, 3)
	producer := nodetest.Dial(t, source.address, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for partition := range int32(6) {
		require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: partition}).FirstErr())
	}
	c.Start(1, 2, 3)
	b := &site{t: t, address: c.Nodes[2].Kafka()}
	b.awaitStatus(exitOK, "no address in bootstrap.servers responds")
	testkit.Await(t, "an equal copy", func() error {
		if code, out := b.tryKagami("", "verify --mirror m"); code != exitOK {
			return fmt.Errorf("exit code %d: %s", code, out)
		}
		return nil
	})
	require.Contains(t, b.kagami(exitOK, "", switchover), "writable")
}
