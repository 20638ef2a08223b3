package main

import (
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
	"kagami/internal/node"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// awaitMetadataTrimmed waits until both the metadata journal and the metadata log have been
// trimmed.
func (c *testNodes) purged(by messages.NodeID) {
	c.t.Helper()
	await(c.t, "trimmed metadata journal", func() error {
		st, err := c.nodes[by].Streams.Lookup(c.t.Context(), membership.MetadataJournal)
		if err != nil {
			return err
		}
		first, _, err := st.Bounds(c.t.Context())
		if start := c.nodes[by].MetadataReplica.Log().LogStart(); err == nil && (first == 1 || start == 0) {
			err = fmt.Errorf("journal from %d, log from %d", first, start)
		}
		return err
	})
}

// A fourth node joins after the journal was trimmed. It copies the metadata snapshot and log,
// leads partitions of new topics, and catches up after a restart.
func TestSeveralNodesFourthJoins(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3}, "metadata.log.max.record.bytes.between.snapshots=3000")
	c.start(1, 2, 3)
	_, cl, adm := c.connect(1)
	for i := range 30 {
		c.create(adm, fmt.Sprint("old-", i), 2)
	}
	produce(t, cl, "old-0", 20)
	c.purged(1)

	c.peers[4] = testAddress(t)
	c.start(4)
	require.NotZero(t, c.nodes[4].MetadataReplica.Log().LogStart())
	require.NotNil(t, c.nodes[4].Store.Image().Topic("old-7"))
	await(t, "all nodes know node 4", func() error {
		for id, n := range c.nodes {
			if n.Store.Image().Node(4) == nil || !slices.Contains(n.Members.Live(), 4) {
				return fmt.Errorf("node %d doesn't know it", id)
			}
		}
		return nil
	})
	c.create(adm, "new", 64) // placement is random; with 16 partitions, node 4 leads none in 1% of runs
	await(t, "the new topic on node 4", func() error {
		if c.nodes[4].Store.Image().Topic("new") == nil {
			return errors.New("unknown topic")
		}
		return nil
	})
	has := 0
	for p, part := range c.nodes[4].Store.Image().Topic("new").Partitions {
		if part.Leader == 4 {
			has++
			await(t, "leader of its partition", func() error {
				_, err := c.nodes[4].Replicas.Leading(messages.TopicPartition{Topic: "new", Partition: int32(p)}, messages.TopicID{})
				return err
			})
		}
	}
	require.Positive(t, has)

	c.stop(4)
	c.create(adm, "while-away", 2)
	c.start(4)
	require.NotNil(t, c.nodes[4].Store.Image().Topic("while-away"))
}

// A node that restarts with an empty disk copies all its replicas and becomes a leader again.
func TestSeveralNodesWipedDisk(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3}, "metadata.log.max.record.bytes.between.snapshots=3000")
	c.start(1, 2, 3)
	_, cl, adm := c.connect(1)
	for i := range 20 {
		c.create(adm, fmt.Sprint("t-", i), 2)
	}
	produce(t, cl, "t-0", 50)
	c.purged(1)
	id := c.nodes[1].ClusterID()

	c.stop(2)
	require.NoError(t, os.RemoveAll(c.folder(2)))
	produce(t, cl, "t-0", 50)
	c.start(2)
	require.Equal(t, id, c.nodes[2].ClusterID())
	for i := range 20 {
		c.equal(fmt.Sprint("t-", i), 2, 1, 2)
	}
	require.EqualValues(t, 100, end(t, adm, "t-0"))
	await(t, "node 2 leads a partition", func() error {
		for i := range 20 {
			for p := range c.nodes[1].Store.Image().Topic(fmt.Sprint("t-", i)).Partitions {
				if _, err := c.nodes[2].Replicas.Leading(messages.TopicPartition{Topic: fmt.Sprint("t-", i), Partition: int32(p)}, messages.TopicID{}); err == nil {
					return nil
				}
			}
		}
		return fmt.Errorf("it leads nothing")
	})
}

// A data or journal directory of another cluster is rejected before the node contacts the journal.
// The error names both cluster IDs.
func TestSeveralNodesForeignFolders(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3})
	c.start(1, 2, 3)
	id := c.nodes[1].ClusterID()
	c.stop(3)
	own := c.folder(3) + "-own"
	require.NoError(t, os.Rename(c.folder(3), own))

	alone, err := tryNode(t, c.folder(3), "node.id=3")
	require.NoError(t, err)
	foreign := alone.ClusterID()
	stopTestNode(t, alone)
	err = c.try(3)
	require.ErrorIs(t, err, membership.ErrForeignCluster)
	require.ErrorContains(t, err, id)
	require.ErrorContains(t, err, foreign)
	require.NoDirExists(t, filepath.Join(c.folder(3), node.JournalFolder, "jetstream"), "the journal must not be opened")

	// Combine the right data directory with another cluster's journal.
	other := newTestNodes(t, []messages.NodeID{1, 2, 3})
	other.start(1, 2, 3)
	strange := other.nodes[1].ClusterID()
	other.stop(3)
	require.NoError(t, os.Rename(filepath.Join(own, node.JournalFolder), filepath.Join(c.dir, "kept")))
	require.NoError(t, os.CopyFS(filepath.Join(own, node.JournalFolder), os.DirFS(filepath.Join(other.folder(3), node.JournalFolder))))
	require.NoError(t, os.RemoveAll(c.folder(3)))
	require.NoError(t, os.Rename(own, c.folder(3)))
	err = c.try(3)
	require.ErrorIs(t, err, membership.ErrForeignCluster)
	require.ErrorContains(t, err, id)
	require.ErrorContains(t, err, strange)

	// The node starts with its original directories.
	require.NoError(t, os.RemoveAll(filepath.Join(c.folder(3), node.JournalFolder)))
	require.NoError(t, os.Rename(filepath.Join(c.dir, "kept"), filepath.Join(c.folder(3), node.JournalFolder)))
	c.start(3)
	require.Equal(t, id, c.nodes[3].ClusterID())
}

// A node is down until the journal and the metadata log are trimmed past its position. It recovers
// from a peer's snapshot.
func TestSeveralNodesAwayForLong(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3}, "metadata.log.max.record.bytes.between.snapshots=20000", "kagami.journal.max.bytes=1048576")
	c.start(1, 2, 3)
	_, cl, adm := c.connect(1)
	c.create(adm, "t", 1)
	c.stop(3)
	has := c.nodes[1].Store.Image().Offset()
	st, err := c.nodes[1].Streams.Lookup(t.Context(), membership.MetadataJournal)
	require.NoError(t, err)
	_, had, err := st.Bounds(t.Context())
	require.NoError(t, err)
	produce(t, cl, "t", 10)
	big := *c.nodes[1].Store.Image().Node(1)
	for i := range 30 { // exceed half of the journal's size limit, which forces a trim
		big.Rack = strings.Repeat(fmt.Sprint(i%10), 30000)
		out := c.nodes[1].Controller.Submit(t.Context(), messages.Requester{}, messages.RegisterNode{Node: big})
		require.NoError(t, errors.Join(out.Err, node.ItemErrors(out.Items)))
	}
	await(t, "the journal and the metadata log are trimmed past node 3", func() error {
		first, _, err := st.Bounds(t.Context())
		if start := c.nodes[1].MetadataReplica.Log().LogStart(); err == nil && (start <= has || first <= had+1) {
			err = fmt.Errorf("they begin at %d and %d, node 3 has %d and %d", first, start, had, has)
		}
		return err
	})
	c.start(3)
	require.Equal(t, big.Rack, c.nodes[3].Store.Image().Node(1).Rack)
	require.Greater(t, c.nodes[3].MetadataReplica.Log().LogStart(), has)
	c.equal("t", 1, 1, 3)
}

// A running node whose image falls behind the start of the metadata log recovers from a peer's
// snapshot. That includes topics created, deleted or recreated in the meantime.
func TestSeveralNodesMissMetadata(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3}, "metadata.log.max.record.bytes.between.snapshots=20000")
	c.start(1, 2, 3)
	_, cl, adm := c.connect(1)
	for _, name := range []string{"stays", "goes", "again"} {
		c.create(adm, name, 3)
		produce(t, cl, name, 5)
	}
	slow := messages.NodeID(3)
	if c.nodes[1].Store.Image().Controller() == slow {
		slow = 2
	}
	n := c.nodes[slow]
	hold, held := make(chan struct{}), make(chan struct{}, 1)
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
	c.create(adm, "comes", 3)
	<-held
	at := n.Store.Image().Offset()
	for _, name := range []string{"goes", "again"} {
		_, err := adm.DeleteTopic(t.Context(), name)
		require.NoError(t, err)
	}
	c.create(adm, "again", 3)
	big := *c.nodes[1].Store.Image().Node(1)
	var start int64
	change := 0
	await(t, "the metadata log is trimmed past the slow node's image", func() error {
		// Keep changing the metadata: only a change triggers a snapshot, and only if none is in
		// progress.
		big.Rack = strings.Repeat(fmt.Sprint(change%10), 15000)
		change++
		out := c.nodes[1].Controller.Submit(t.Context(), messages.Requester{}, messages.RegisterNode{Node: big})
		require.NoError(t, errors.Join(out.Err, node.ItemErrors(out.Items)))
		if start = c.nodes[1].MetadataReplica.Log().LogStart(); start <= at+1 {
			return fmt.Errorf("it begins at %d, the image is at %d", start, at)
		}
		return nil
	})
	await(t, "the slow node's metadata log catches up", func() error {
		if end := n.MetadataReplica.Log().End(); end <= start {
			return fmt.Errorf("it ends at %d", end)
		}
		return nil
	})
	require.NoError(t, n.MetadataReplica.RaiseLogStart(t.Context(), start)) // as if the log had been copied from a peer
	release()
	await(t, "the slow node's image catches up", func() error {
		if img := n.Store.Image(); img.Offset() < c.nodes[1].Store.Image().Offset() {
			return fmt.Errorf("it is at %d", img.Offset())
		}
		return nil
	})
	require.Equal(t, big.Rack, n.Store.Image().Node(1).Rack)
	require.Nil(t, n.Store.Image().Topic("goes"))
	require.Equal(t, c.nodes[1].Store.Image().Topic("again").ID, n.Store.Image().Topic("again").ID)
	_, cl, _ = c.connect(1)
	for _, name := range []string{"stays", "again", "comes"} {
		produce(t, cl, name, 10)
		c.equal(name, 3, 1, slow)
	}
	require.Len(t, n.Failed(), 0)
	require.Len(t, c.logs.FilterMessage("metadata goes on from a snapshot of another node").All(), 1)
}

// UnregisterBroker removes a dead node and moves its replicas to the others. The node can rejoin
// only with an empty directory.
func TestSeveralNodesUnregister(t *testing.T) {
	c := newTestNodes(t, []messages.NodeID{1, 2, 3, 4})
	c.start(1, 2, 3, 4)
	_, cl, adm := c.connect(1)
	c.create(adm, "t", 8)
	produce(t, cl, "t", 50)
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
	c.stop(4)
	await(t, "the controller unregisters node 4", func() error { return unregister() })
	require.ErrorIs(t, unregister(), kerr.BrokerIDNotRegistered)
	await(t, "three replicas on the others", func() error {
		for p, part := range c.nodes[1].Store.Image().Topic("t").Partitions {
			if slices.Contains(part.Replicas, 4) || part.Leader == 4 || len(part.Replicas) != 3 {
				return fmt.Errorf("partition %d is on %v", p, part.Replicas)
			}
		}
		return nil
	})
	c.equal("t", 8, 1, 2)
	c.equal("t", 8, 1, 3)
	produce(t, cl, "t", 10)
	require.EqualValues(t, 60, end(t, adm, "t"))

	await(t, "the journal without node 4's server", func() error {
		has, err := c.nodes[2].NATS.JournalServers([]messages.NodeID{1, 2, 3, 4})
		if err == nil && slices.Contains(has, 4) {
			err = fmt.Errorf("it is on %v", has)
		}
		return err
	})
	for _, name := range []string{membership.MetadataJournal, "0", "7", "15"} {
		st, err := c.nodes[1].Streams.Lookup(t.Context(), name)
		require.NoError(t, err)
		await(t, "three copies of journal "+name, func() error {
			state, err := st.State(t.Context())
			if err == nil && (len(state.Current) != 3 || slices.Contains(state.Current, 4)) {
				err = fmt.Errorf("copies on %v", state.Current)
			}
			return err
		})
	}

	// The old directory is rejected before the node contacts the journal. That holds even without
	// meta.properties, because the journal directory is stale too.
	err := c.try(4)
	require.ErrorIs(t, err, node.ErrUnregistered)
	require.ErrorIs(t, err, membership.ErrTakenOut)
	require.NoError(t, os.RemoveAll(filepath.Join(c.folder(4), "meta.properties")))
	require.ErrorIs(t, c.try(4), membership.ErrTakenOut)
	require.NoError(t, os.RemoveAll(c.folder(4)))
	c.start(4)
	await(t, "node 4's server in the journal", func() error {
		has, err := c.nodes[2].NATS.JournalServers([]messages.NodeID{4})
		if err == nil && len(has) == 0 {
			err = errors.New("not a member yet")
		}
		return err
	})
	require.Empty(t, c.nodes[4].Store.Image().Gone())
}
