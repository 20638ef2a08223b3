//go:build integration

package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/cluster/membership"
	"kagami/messages"
	"kagami/node"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// awaitMetadataTrimmed waits until both the metadata journal and the metadata log have been
// trimmed.
func awaitMetadataTrimmed(c *nodetest.Cluster, by messages.NodeID) {
	c.T.Helper()
	testkit.Await(c.T, "trimmed metadata journal", func() error {
		st, err := c.Nodes[by].Streams.Lookup(c.T.Context(), membership.MetadataJournal)
		if err != nil {
			return err
		}
		first, _, err := st.Bounds(c.T.Context())
		if start := c.Nodes[by].MetadataReplica.Log().LogStart(); err == nil && (first == 1 || start == 0) {
			err = fmt.Errorf("journal from %d, log from %d", first, start)
		}
		return err
	})
}

// A fourth node joins after the journal was trimmed. It copies the metadata snapshot and log,
// leads partitions of new topics, and catches up after a restart.
func TestNodeJoinsAfterJournalTrim(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "metadata.log.max.record.bytes.between.snapshots=3000")
	_, cl, _ := c.Connect(1)
	for i := range 30 {
		testkit.CreateTopic(t, cl, fmt.Sprint("old-", i), 2, 3)
	}
	nodetest.Produce(t, cl, "old-0", 20)
	awaitMetadataTrimmed(c, 1)

	c.Peers[4] = nodetest.FreeAddr(t)
	c.Start(4)
	require.NotZero(t, c.Nodes[4].MetadataReplica.Log().LogStart())
	require.NotNil(t, c.Nodes[4].Store.Image().Topic("old-7"))
	testkit.Await(t, "all nodes know node 4", func() error {
		for id, n := range c.Nodes {
			if n.Store.Image().Node(4) == nil || !slices.Contains(n.Members.Live(), 4) {
				return fmt.Errorf("node %d doesn't know it", id)
			}
		}
		return nil
	})
	// Leaders are placed at random, so use enough partitions for node 4 to lead one.
	testkit.CreateTopic(t, cl, "new", 64, 3)
	testkit.Await(t, "the new topic on node 4", func() error {
		if c.Nodes[4].Store.Image().Topic("new") == nil {
			return errors.New("unknown topic")
		}
		return nil
	})
	has := 0
	for p, part := range c.Nodes[4].Store.Image().Topic("new").Partitions {
		if part.Leader == 4 {
			has++
			testkit.Await(t, "leader of its partition", func() error {
				_, err := c.Nodes[4].Replicas.Leading(messages.TopicPartition{Topic: "new", Partition: int32(p)},
					messages.TopicID{})
				return err
			})
		}
	}
	require.Positive(t, has)

	c.Stop(4)
	testkit.CreateTopic(t, cl, "while-away", 2, 3)
	c.Start(4)
	require.NotNil(t, c.Nodes[4].Store.Image().Topic("while-away"))
}

// A node that restarts with an empty disk copies all its replicas and becomes a leader again.
func TestNodeRejoinsWithEmptyDisk(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "metadata.log.max.record.bytes.between.snapshots=3000")
	_, cl, adm := c.Connect(1)
	for i := range 20 {
		testkit.CreateTopic(t, cl, fmt.Sprint("t-", i), 2, 3)
	}
	nodetest.Produce(t, cl, "t-0", 50)
	awaitMetadataTrimmed(c, 1)
	id := c.Nodes[1].ClusterID()

	c.Stop(2)
	require.NoError(t, os.RemoveAll(c.DataDir(2)))
	nodetest.Produce(t, cl, "t-0", 50)
	c.Start(2)
	require.Equal(t, id, c.Nodes[2].ClusterID())
	for i := range 20 {
		c.AwaitEqualReplicas(fmt.Sprint("t-", i), 2, 1, 2)
	}
	require.EqualValues(t, 100, nodetest.EndOffset(t, adm, "t-0"))
	testkit.Await(t, "node 2 leads a partition", func() error {
		for i := range 20 {
			for p := range c.Nodes[1].Store.Image().Topic(fmt.Sprint("t-", i)).Partitions {
				tp := messages.TopicPartition{Topic: fmt.Sprint("t-", i), Partition: int32(p)}
				if _, err := c.Nodes[2].Replicas.Leading(tp, messages.TopicID{}); err == nil {
					return nil
				}
			}
		}
		return fmt.Errorf("it leads nothing")
	})
}

// A data or journal directory of another cluster is rejected before the node contacts the journal.
// The error names both cluster IDs.
func TestDirectoriesOfAnotherClusterAreRejected(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t)
	id := c.Nodes[1].ClusterID()
	c.Stop(3)
	own := c.DataDir(3) + "-own"
	require.NoError(t, os.Rename(c.DataDir(3), own))

	alone, err := nodetest.TryStart(t, c.DataDir(3), "node.id=3")
	require.NoError(t, err)
	foreign := alone.ClusterID()
	nodetest.Stop(t, alone)
	err = c.TryStart(3)
	require.ErrorIs(t, err, membership.ErrForeignCluster)
	require.ErrorContains(t, err, id)
	require.ErrorContains(t, err, foreign)
	require.NoDirExists(t, filepath.Join(c.DataDir(3), node.JournalDir, "jetstream"), "the journal must not be opened")

	// Combine the right data directory with another cluster's journal.
	other := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3})
	other.Start(1, 2, 3)
	otherID := other.Nodes[1].ClusterID()
	other.Stop(3)
	require.NoError(t, os.Rename(filepath.Join(own, node.JournalDir), filepath.Join(c.Dir, "kept")))
	require.NoError(t,
		os.CopyFS(filepath.Join(own, node.JournalDir), os.DirFS(filepath.Join(other.DataDir(3), node.JournalDir))))
	require.NoError(t, os.RemoveAll(c.DataDir(3)))
	require.NoError(t, os.Rename(own, c.DataDir(3)))
	err = c.TryStart(3)
	require.ErrorIs(t, err, membership.ErrForeignCluster)
	require.ErrorContains(t, err, id)
	require.ErrorContains(t, err, otherID)

	// The node starts with its original directories.
	require.NoError(t, os.RemoveAll(filepath.Join(c.DataDir(3), node.JournalDir)))
	require.NoError(t, os.Rename(filepath.Join(c.Dir, "kept"), filepath.Join(c.DataDir(3), node.JournalDir)))
	c.Start(3)
	require.Equal(t, id, c.Nodes[3].ClusterID())
}

// A node stays down until the journal and the metadata log have deleted records that it has not
// applied. After a restart, it recovers from a peer's snapshot.
func TestRestartedNodeRecoversFromSnapshot(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "metadata.log.max.record.bytes.between.snapshots=20000",
		"kagami.journal.max.bytes=1048576")
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 1, 3)
	c.Stop(3)
	has := c.Nodes[1].Store.Image().Offset()
	st, err := c.Nodes[1].Streams.Lookup(t.Context(), membership.MetadataJournal)
	require.NoError(t, err)
	_, had, err := st.Bounds(t.Context())
	require.NoError(t, err)
	nodetest.Produce(t, cl, "t", 10)
	big := *c.Nodes[1].Store.Image().Node(1)
	for i := range 30 { // write metadata until the journal is half full, which forces it to be trimmed
		big.Rack = strings.Repeat(fmt.Sprint(i%10), 30000)
		out := c.Nodes[1].Controller.Submit(t.Context(), messages.Requester{}, messages.RegisterNode{Node: big})
		require.NoError(t, out.Failure())
	}
	testkit.Await(t, "the journal and the metadata log are trimmed past node 3", func() error {
		first, _, err := st.Bounds(t.Context())
		if start := c.Nodes[1].MetadataReplica.Log().LogStart(); err == nil && (start <= has || first <= had+1) {
			err = fmt.Errorf("they begin at %d and %d, node 3 has %d and %d", first, start, had, has)
		}
		return err
	})
	c.Start(3)
	require.Equal(t, big.Rack, c.Nodes[3].Store.Image().Node(1).Rack)
	require.Greater(t, c.Nodes[3].MetadataReplica.Log().LogStart(), has)
	c.AwaitEqualReplicas("t", 1, 1, 3)
}

// A running node applies metadata so slowly that records it still needs are deleted from the
// metadata log. It recovers from a peer's snapshot, including topics created, deleted or recreated
// in the meantime.
func TestRunningNodeRecoversFromSnapshot(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "metadata.log.max.record.bytes.between.snapshots=20000")
	_, cl, adm := c.Connect(1)
	for _, name := range []string{"stays", "goes", "again"} {
		testkit.CreateTopic(t, cl, name, 3, 3)
		nodetest.Produce(t, cl, name, 5)
	}
	slow := messages.NodeID(3)
	if c.Nodes[1].Store.Image().Controller() == slow {
		slow = 2
	}
	n := c.Nodes[slow]
	hold := make(chan struct{})
	held := make(chan struct{}, 1)
	release := sync.OnceFunc(func() { close(hold) })
	defer release()
	has := n.Store.Image().Offset()
	cancel := n.Store.Subscribe(func(d metadata.Delta) {
		if d.New.Offset() > has {
			select {
			case held <- struct{}{}:
			default:
			}
			<-hold
		}
	})
	defer cancel()
	create := func(name string) { // without waiting for every node, because the slow one applies no metadata
		_, err := adm.CreateTopic(t.Context(), 3, 3, nil, name)
		require.NoError(t, err, name)
	}
	create("comes")
	<-held
	at := n.Store.Image().Offset()
	for _, name := range []string{"goes", "again"} {
		_, err := adm.DeleteTopic(t.Context(), name)
		require.NoError(t, err)
	}
	create("again")
	big := *c.Nodes[1].Store.Image().Node(1)
	var start int64
	change := 0
	testkit.Await(t, "the metadata log is trimmed past the slow node's image", func() error {
		// Keep changing the metadata, because a snapshot starts only at a change that arrives
		// while no other snapshot is being written.
		big.Rack = strings.Repeat(fmt.Sprint(change%10), 15000)
		change++
		out := c.Nodes[1].Controller.Submit(t.Context(), messages.Requester{}, messages.RegisterNode{Node: big})
		require.NoError(t, out.Failure())
		if start = c.Nodes[1].MetadataReplica.Log().LogStart(); start <= at+1 {
			return fmt.Errorf("it begins at %d, the image is at %d", start, at)
		}
		return nil
	})
	testkit.Await(t, "the slow node's metadata log catches up", func() error {
		if end := n.MetadataReplica.Log().End(); end <= start {
			return fmt.Errorf("it ends at %d", end)
		}
		return nil
	})
	// Delete metadata records that the slow node has not applied yet, so that it has to load a
	// snapshot.
	require.NoError(t, n.MetadataReplica.RaiseLogStart(t.Context(), start))
	release()
	testkit.Await(t, "the slow node's image catches up", func() error {
		if img := n.Store.Image(); img.Offset() < c.Nodes[1].Store.Image().Offset() {
			return fmt.Errorf("it is at %d", img.Offset())
		}
		return nil
	})
	require.Equal(t, big.Rack, n.Store.Image().Node(1).Rack)
	require.Nil(t, n.Store.Image().Topic("goes"))
	require.Equal(t, c.Nodes[1].Store.Image().Topic("again").ID, n.Store.Image().Topic("again").ID)
	_, cl, _ = c.Connect(1)
	for _, name := range []string{"stays", "again", "comes"} {
		nodetest.Produce(t, cl, name, 10)
		c.AwaitEqualReplicas(name, 3, 1, slow)
	}
	require.Len(t, n.Failed(), 0)
	require.Len(t,
		c.Logs.FilterMessage("metadata records that this node has not applied are no longer in the log; "+
			"loading a snapshot from another node").All(), 1)
}

// UnregisterBroker removes a dead node and moves its replicas to the others. The node can rejoin
// only with an empty directory.
func TestUnregisterReassignsReplicas(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3, 4})
	c.Start(1, 2, 3, 4)
	_, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 8, 3)
	nodetest.Produce(t, cl, "t", 50)
	unregister := func() error {
		req := kmsg.NewPtrUnregisterBrokerRequest()
		req.BrokerID = 4
		resp, err := req.RequestWith(t.Context(), cl)
		if err != nil {
			return err
		}
		if resp.ErrorCode != 0 {
			return fmt.Errorf("%w: %s", kerr.ErrorForCode(resp.ErrorCode), *resp.ErrorMessage)
		}
		return nil
	}
	require.ErrorContains(t, unregister(), "node 4 is alive")
	c.Stop(4)
	testkit.Await(t, "the controller unregisters node 4", func() error { return unregister() })
	require.ErrorIs(t, unregister(), kerr.BrokerIDNotRegistered)
	testkit.Await(t, "three replicas on the others", func() error {
		for p, part := range c.Nodes[1].Store.Image().Topic("t").Partitions {
			if slices.Contains(part.Replicas, 4) || part.Leader == 4 || len(part.Replicas) != 3 {
				return fmt.Errorf("partition %d is on %v", p, part.Replicas)
			}
		}
		return nil
	})
	c.AwaitEqualReplicas("t", 8, 1, 2)
	c.AwaitEqualReplicas("t", 8, 1, 3)
	nodetest.Produce(t, cl, "t", 10)
	require.EqualValues(t, 60, nodetest.EndOffset(t, adm, "t"))

	testkit.Await(t, "the journal without node 4's server", func() error {
		has, err := c.Nodes[2].NATS.JournalServers([]messages.NodeID{1, 2, 3, 4})
		if err == nil && slices.Contains(has, 4) {
			err = fmt.Errorf("it is on %v", has)
		}
		return err
	})
	for _, name := range []string{membership.MetadataJournal, "0"} {
		st, err := c.Nodes[1].Streams.Lookup(t.Context(), name)
		require.NoError(t, err)
		testkit.Await(t, "three copies of journal "+name, func() error {
			state, err := st.State(t.Context())
			if err == nil && (len(state.Current) != 3 || slices.Contains(state.Current, 4)) {
				err = fmt.Errorf("copies on %v", state.Current)
			}
			return err
		})
	}

	// Node 4 must be rejected when it starts with its old data directory. It must still be rejected
	// after meta.properties is removed, because its journal directory is also left over from
	// before.
	err := c.TryStart(4)
	require.ErrorIs(t, err, membership.ErrUnregistered)
	require.ErrorIs(t, err, membership.ErrNodeRemoved)
	require.NoError(t, os.RemoveAll(filepath.Join(c.DataDir(4), "meta.properties")))
	require.ErrorIs(t, c.TryStart(4), membership.ErrNodeRemoved)
	require.NoError(t, os.RemoveAll(c.DataDir(4)))
	c.Start(4)
	testkit.Await(t, "node 4's server in the journal", func() error {
		has, err := c.Nodes[2].NATS.JournalServers([]messages.NodeID{4})
		if err == nil && len(has) == 0 {
			err = errors.New("not a member yet")
		}
		return err
	})
	require.Empty(t, c.Nodes[4].Store.Image().UnregisteredNodes())
}

// replaceDir replaces dstDir with a copy of srcDir.
func replaceDir(t *testing.T, srcDir, dstDir string) {
	t.Helper()
	require.NoError(t, os.RemoveAll(dstDir))
	require.NoError(t, os.CopyFS(dstDir, os.DirFS(srcDir)))
}

// Restoring an old copy of the journal directory on one node is harmless. If every node gets an old
// copy, the nodes log the problem and do not start until the newer directories are put back.
func TestRolledBackJournalBlocksStartup(t *testing.T) {
	t.Parallel()
	ids := []messages.NodeID{1, 2, 3}
	c := nodetest.NewCluster(t, ids)
	journal := func(id messages.NodeID) string { return filepath.Join(c.DataDir(id), node.JournalDir) }
	kept := func(what string, id messages.NodeID) string { return filepath.Join(c.Dir, fmt.Sprint(what, id)) }
	c.Start(ids...)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 3, 3)
	nodetest.Produce(t, cl, "t", 20)
	for _, id := range ids {
		c.Stop(id)
		replaceDir(t, journal(id), kept("old", id))
	}
	c.Start(ids...)
	_, cl, _ = c.Connect(1)
	nodetest.Produce(t, cl, "t", 20)
	c.AwaitEqualReplicas("t", 3, 1, 2)
	c.AwaitEqualReplicas("t", 3, 1, 3)

	for _, id := range ids {
		c.Stop(id)
		replaceDir(t, journal(id), kept("new", id))
		replaceDir(t, kept("old", id), journal(id))
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var starting sync.WaitGroup
	for _, id := range ids {
		starting.Go(func() {
			if err := c.TryStartContext(ctx, id); err == nil {
				t.Errorf("node %d started", id)
			}
		})
	}
	testkit.Await(t, "all nodes log the journal mismatch", func() error {
		logged := map[any]bool{}
		for _, e := range c.Logs.All() {
			if strings.Contains(e.Message, "this node has lost its journal") &&
				strings.Contains(e.Message, "restored from a backup, undo that") {
				logged[e.ContextMap()["test_node"]] = true
			}
		}
		if len(logged) < len(ids) {
			return fmt.Errorf("logged by %v", logged)
		}
		return nil
	})
	cancel()
	starting.Wait()

	for _, id := range ids {
		replaceDir(t, kept("new", id), journal(id))
	}
	c.Start(ids...)
	_, cl, adm := c.Connect(1)
	require.EqualValues(t, 40, nodetest.EndOffset(t, adm, "t"))

	// This comes last, because a node that has only just rejoined has recorded nothing that an old copy would
	// contradict.
	c.Stop(2)
	replaceDir(t, kept("old", 2), journal(2))
	c.Start(2)
	nodetest.Produce(t, cl, "t", 5)
	c.AwaitEqualReplicas("t", 3, 1, 2)
	c.AwaitEqualReplicas("t", 3, 1, 3)
}
