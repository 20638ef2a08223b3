//go:build integration

package node_test

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/admin/query"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// startMirroringCluster starts a source and a three-node destination whose mirror m copies topic
// t.
func startMirroringCluster(t *testing.T, partitions int32, options ...string) (*nodetest.Cluster, *nodetest.Node) {
	t.Helper()
	src := nodetest.Start(t, t.TempDir())
	_, cl, _ := nodetest.Connect(t, src.Kafka())
	nodetest.CreateTopic(t, cl, "t", partitions, 20, nil)
	c := nodetest.StartCluster(t, options...)
	adm, _, _ := c.Connect(1)
	bootstrap := src.Kafka()
	nodetest.CreateMirror(t, adm, "m", map[string]*string{"bootstrap.servers": &bootstrap})
	nodetest.StartTopics(t, adm, src, "m", "t")
	testkit.Await(t, "all partitions mirror", func() error {
		for id := range c.Nodes {
			rows, err := c.Nodes[id].Queries().Query(t.Context(), "partitions", url.Values{})
			if err != nil {
				return err
			}
			got := rows.([]query.Row)
			if len(got) != int(partitions) {
				return fmt.Errorf("node %d: %d rows", id, len(got))
			}
			for _, r := range got {
				if r["state"] != "MIRRORING" || r["unreachable"] != nil {
					return fmt.Errorf("node %d: %v", id, r)
				}
			}
		}
		return nil
	})
	return c, src
}

func TestQueriesSeeTheWholeClusterFromAnyNode(t *testing.T) {
	t.Parallel()
	c, _ := startMirroringCluster(t, 6)
	one := func(id messages.NodeID, what string) []query.Row {
		t.Helper()
		rows, err := c.Nodes[id].Queries().Query(t.Context(), what, url.Values{})
		require.NoError(t, err)
		return rows.([]query.Row)
	}
	for id := range c.Nodes {
		testkit.Await(t, fmt.Sprint("a complete view from node ", id), func() error {
			m := one(id, "mirrors")
			require.Len(t, m, 1)
			if fmt.Sprint(m[0]["states"]) != "map[MIRRORING:6]" || m[0]["reachable"] != true {
				return fmt.Errorf("the mirror is %v", m[0])
			}
			nodes := one(id, "nodes")
			require.Len(t, nodes, 3)
			controllers := 0
			leaders := 0
			for _, n := range nodes {
				// A node applies the metadata shard and one data shard.
				if applied, _ := n["applied"].(map[string]uint64); n["live"] != true || len(applied) != 2 {
					return fmt.Errorf("a node is %v", n)
				}
				leaders += n["leaders"].(int)
				if n["controller"] == true {
					controllers++
				}
			}
			seen := map[any]bool{}
			for _, r := range one(id, "actors") {
				seen[r["node"]] = true
			}
			if controllers != 1 || leaders != 6+3 || len(seen) != 3 {
				return fmt.Errorf("%d controllers, %d leaders, and actors on %v", controllers, leaders, seen)
			}
			return nil
		})
	}
	// Queries still succeed with a dead node, and mark its rows unreachable.
	c.Stop(3)
	testkit.Await(t, "node 3 is reported dead", func() error {
		nodes := one(1, "nodes")
		if nodes[2]["node"] != messages.NodeID(3) || nodes[2]["live"] != false {
			return fmt.Errorf("%v", nodes[2])
		}
		for _, r := range one(1, "actors") {
			if r["node"] == messages.NodeID(3) && r["unreachable"] == true {
				return nil
			}
		}
		return fmt.Errorf("no row marks node 3 unreachable")
	})
	testkit.Await(t, "its partitions resume on other nodes", func() error {
		for _, r := range one(2, "partitions") {
			if r["state"] != "MIRRORING" || r["node"] == messages.NodeID(3) {
				return fmt.Errorf("%v", r)
			}
		}
		return nil
	})
}
