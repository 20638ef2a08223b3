package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/internal/node"
	"kagami/messages"
	"kagami/persistence"
)

// bootstrapAndCrash simulates a node that crashes after bootstrapping the cluster but before
// writing any metadata.
func (c *testNodes) foundOnly(id messages.NodeID) membership.Formation {
	c.t.Helper()
	s, err := node.LoadConfig("", c.settings(id))
	require.NoError(c.t, err)
	require.NoError(c.t, os.MkdirAll(s.DataDir, 0o750))
	meta, _, err := persistence.ReadMeta(persistence.OSFS{}, s.DataDir)
	require.NoError(c.t, err)
	srv, err := bus.OpenServer(c.t.Context(), bus.ServerOptions{Node: id, Cluster: s.ClusterOptions(), Logger: zap.NewNop()})
	require.NoError(c.t, err)
	defer srv.Close()
	streams, err := stream.OpenStreams(c.t.Context(), srv, stream.StreamsOptions{BytesMax: s.ClusterOptions().JournalBytesMax, Logger: zap.NewNop()})
	require.NoError(c.t, err)
	formed, err := membership.Form(c.t.Context(), membership.FormationOptions{Streams: streams, Stored: meta.ClusterID, Logger: zap.NewNop()})
	require.NoError(c.t, err)
	require.NoError(c.t, streams.Close())
	require.True(c.t, formed.Founded)
	return formed
}

func (c *testNodes) starting(ids ...messages.NodeID) <-chan error {
	out := make(chan error, 1)
	go func() {
		errs := make([]error, len(ids))
		var each sync.WaitGroup
		for i, id := range ids {
			each.Go(func() { errs[i] = c.try(id) })
		}
		each.Wait()
		out <- errors.Join(errs...)
	}()
	return out
}

// The node that bootstrapped an empty cluster crashes before writing metadata. Another node
// initializes the metadata, and the first one joins later.
func TestSeveralNodesFounderLost(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3}, "kagami.cluster.node.timeout.ms=1000")
	started := c.starting(2, 3)
	formed := c.foundOnly(1)
	require.NoError(t, <-started)
	require.Equal(t, formed.ClusterID, c.nodes[2].ClusterID())
	_, cl, adm := c.connect(2)
	resp, err := adm.CreateTopic(t.Context(), 4, 2, nil, "t")
	require.NoError(t, err)
	require.NoError(t, resp.Err)
	produce(t, cl, "t", 10)
	c.start(1)
	require.Equal(t, formed.ClusterID, c.nodes[1].ClusterID())
	require.NotNil(t, c.nodes[1].Store.Image().Topic("t"))
}

// A single node is expanded to a cluster and crashes before its data is replicated. The new nodes
// wait and log why. The node is rejected with an empty directory and resumes with its original
// one.
func TestSeveralNodesFounderWithDataLost(t *testing.T) {
	c := newTestNodes(t, nil, "kagami.cluster.node.timeout.ms=1000")
	c.start(1)
	_, cl, _ := c.connect(1)
	topic(t, cl, "t", 3, 10, nil)
	c.stop(1)
	for id := messages.NodeID(1); id <= 3; id++ {
		c.peers[id] = testAddress(t)
	}
	started := c.starting(2, 3)
	formed := c.foundOnly(1)
	await(t, "the other nodes log why they wait", func() error {
		for _, e := range c.logs.FilterMessage("waiting for the cluster metadata").All() {
			if strings.Contains(fmt.Sprint(e.ContextMap()["why"]), "start it with its data directory") {
				return nil
			}
		}
		return fmt.Errorf("nothing")
	})
	kept := filepath.Join(c.dir, "kept")
	require.NoError(t, os.Rename(c.folder(1), kept))
	require.ErrorIs(t, c.try(1), node.ErrBootstrapDataMissing)
	require.ErrorIs(t, c.try(1), node.ErrBootstrapDataMissing, "again")
	require.NoError(t, os.RemoveAll(c.folder(1)))
	require.NoError(t, os.Rename(kept, c.folder(1)))
	c.start(1)
	require.NoError(t, <-started)
	require.Equal(t, formed.ClusterID, c.nodes[3].ClusterID())
	await(t, "the data on all nodes", func() error {
		if n := len(c.nodes[2].Store.Image().Topic("t").Partitions[0].Replicas); n != 3 {
			return fmt.Errorf("%d replicas", n)
		}
		return nil
	})
	c.equal("t", 3, 1, 2)
	c.equal("t", 3, 1, 3)
}
