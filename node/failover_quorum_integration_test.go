//go:build integration

package node_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/messages"
)

func TestFailoverThatLosesTheQuorumSaysSoAndContinuesOnceItReturns(t *testing.T) {
	t.Parallel()
	for name, distance := range map[string]messages.NodeID{"the controller survives": 0, "another node survives": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, _ := startMirroringCluster(t, 1)
			survivor := (c.Nodes[1].Store.Image().Controller()-1+distance)%3 + 1
			first := survivor%3 + 1
			second := (survivor+1)%3 + 1
			dst, err := client.New(kgo.SeedBrokers(c.Nodes[survivor].Kafka()))
			require.NoError(t, err)
			defer dst.Close()
			restarted := false
			_, err = failover.Failover(t.Context(), dst, failover.Options{
				Topics: []string{".*"},
				Confirm: func(failover.Plan) error {
					c.Stop(first)
					c.Stop(second)
					return nil
				},
				Progress: func(e failover.Event) {
					if !restarted && strings.Contains(e.Text,
						fmt.Sprintf("node %d cannot reach a majority of its cluster", survivor)) {
						restarted = true
						c.Start(first, second)
					}
				},
			})
			require.NoError(t, err)
			require.True(t, restarted)
		})
	}
}
