//go:build integration

package node_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"kagami/actors/mirrorservice/initial"
	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestThreeNodesCreateAndCheckOneMirror(t *testing.T) {
	t.Parallel()
	src := nodetest.Start(t, t.TempDir())
	c := nodetest.StartCluster(t)
	_, cl, _ := nodetest.Connect(t, src.Kafka())
	nodetest.CreateTopic(t, cl, "t", 3, 10, nil)
	m, err := initial.New("m", map[string]string{"bootstrap.servers": src.Kafka()}, []string{"t"})
	require.NoError(t, err)
	ensureOnAll := func() {
		var nodes errgroup.Group
		for _, n := range c.Nodes {
			nodes.Go(func() error { _, err := n.EnsureMirror(t.Context(), m); return err })
		}
		require.NoError(t, nodes.Wait())
	}
	ensureOnAll()
	testkit.Await(t, "discovery", func() error {
		for id, n := range c.Nodes {
			if n.Store.Image().Topic("t") == nil {
				return fmt.Errorf("node %d lacks the topic", id)
			}
		}
		return nil
	})
	mirrors, _, _ := c.Connect(1)
	_, err = mirrors.StopMirrorTopics(t.Context(), "m", []string{"t"}, "t")
	require.NoError(t, err)
	testkit.Eventually(t, func() bool { return c.Nodes[1].Store.Image().Topic("t").Desired == messages.DesiredStopped })
	ensureOnAll()
	require.Equal(t, messages.DesiredStopped, c.Nodes[1].Store.Image().Topic("t").Desired)

	c.Stop(3)
	findings, err := mirrors.CheckMirrorSource(t.Context(), messages.SourceCheck{Mirror: "m", ConnectionOnly: true})
	require.NoError(t, err)
	summary := func(f client.Finding) string { return fmt.Sprint(f.Check, " ", f.Status, " ", f.Nodes) }
	require.Len(t, findings, 3)
	require.Equal(t, "connection ok [1 2]", summary(findings[1]))
	require.Equal(t, "nodes failed [3]", summary(findings[2]))
}
