//go:build integration

package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/node"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// bootstrapAndCrash simulates a node that crashes after bootstrapping the cluster but before
// writing any metadata.
func bootstrapAndCrash(c *nodetest.Cluster, id messages.NodeID) membership.BootstrapResult {
	c.T.Helper()
	s, err := node.LoadConfig("", c.Settings(id))
	require.NoError(c.T, err)
	require.NoError(c.T, os.MkdirAll(s.DataDir, 0o750))
	meta, _, err := persistence.ReadMeta(persistence.OSFS{}, s.DataDir)
	require.NoError(c.T, err)
	g, err := guard.Open(guard.Options{Dir: s.ClusterOptions().StoreDir, Clock: clock.Wall{}, Logger: zap.NewNop()})
	require.NoError(c.T, err)
	defer g.Close()
	options := bus.ServerOptions{Node: id, Cluster: s.ClusterOptions(), Guard: g, Logger: zap.NewNop()}
	witness, err := membership.Identity{}.Admit(c.T.Context(), options, "")
	require.NoError(c.T, err)
	srv, err := bus.OpenServer(c.T.Context(), options)
	require.NoError(c.T, err)
	defer srv.Close()
	streams, err := stream.Connect(c.T.Context(), srv, stream.ClientOptions{
		BytesMax: s.ClusterOptions().JournalBytesMax, Logger: zap.NewNop(),
	})
	require.NoError(c.T, err)
	stop, err := witness.Serve(c.T.Context(), streams.Conn(), func(error) {})
	require.NoError(c.T, err)
	defer stop()
	formed, err := membership.Bootstrap(c.T.Context(), membership.BootstrapOptions{
		Streams: streams, Stored: meta.ClusterID, Logger: zap.NewNop(),
	})
	require.NoError(c.T, err)
	require.NoError(c.T, streams.Close())
	require.True(c.T, formed.Created)
	return formed
}

// The node that bootstrapped an empty cluster crashes before writing metadata. Another node
// initializes the metadata, and the first one joins later.
func TestClusterFormsWithoutBootstrapNode(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3}, "kagami.cluster.node.timeout.ms=2500")
	started := c.StartAsync(2, 3)
	formed := bootstrapAndCrash(c, 1)
	require.NoError(t, <-started)
	require.Equal(t, formed.ClusterID, c.Nodes[2].ClusterID())
	_, cl, _ := c.Connect(2)
	testkit.CreateTopic(t, cl, "t", 4, 2)
	nodetest.Produce(t, cl, "t", 10)
	c.Start(1)
	require.Equal(t, formed.ClusterID, c.Nodes[1].ClusterID())
	require.NotNil(t, c.Nodes[1].Store.Image().Topic("t"))
}

// A single node is expanded to a cluster and crashes before its data is replicated. The new nodes
// wait and log why. The crashed node cannot restart with an empty data directory, and the cluster
// forms once it restarts with its original directory.
func TestClusterWaitsForBootstrapNodeWithData(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, nil, "kagami.cluster.node.timeout.ms=2500")
	c.Start(1)
	_, cl, _ := c.Connect(1)
	nodetest.CreateTopic(t, cl, "t", 3, 10, nil)
	c.Stop(1)
	for id := messages.NodeID(1); id <= 3; id++ {
		c.Peers[id] = nodetest.FreeAddr(t)
	}
	started := c.StartAsync(2, 3)
	formed := bootstrapAndCrash(c, 1)
	testkit.Await(t, "the other nodes log why they wait", func() error {
		for _, e := range c.Logs.FilterMessage("waiting for the cluster metadata").All() {
			if strings.Contains(fmt.Sprint(e.ContextMap()["reason"]), "start it with its data directory") {
				return nil
			}
		}
		return fmt.Errorf("nothing")
	})
	kept := filepath.Join(c.Dir, "kept")
	require.NoError(t, os.Rename(c.DataDir(1), kept))
	require.ErrorIs(t, c.TryStart(1), membership.ErrBootstrapDataMissing)
	require.ErrorIs(t, c.TryStart(1), membership.ErrBootstrapDataMissing, "again")
	require.NoError(t, os.RemoveAll(c.DataDir(1)))
	require.NoError(t, os.Rename(kept, c.DataDir(1)))
	c.Start(1)
	require.NoError(t, <-started)
	require.Equal(t, formed.ClusterID, c.Nodes[3].ClusterID())
	testkit.Await(t, "the data on all nodes", func() error {
		if n := len(c.Nodes[2].Store.Image().Topic("t").Partitions[0].Replicas); n != 3 {
			return fmt.Errorf("%d replicas", n)
		}
		return nil
	})
	c.AwaitEqualReplicas("t", 3, 1, 2)
	c.AwaitEqualReplicas("t", 3, 1, 3)
}

// Two nodes can replace a disk, although neither is a quorum. When they grow to three, the journal gets a third
// replica.
func TestJournalGainsReplicaOnNewNode(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2})
	c.Start(1, 2)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 2, 2)
	nodetest.Produce(t, cl, "t", 10)
	id := c.Nodes[1].ClusterID()
	c.AwaitEqualReplicas("t", 2, 1, 2)
	c.Stop(2)
	require.NoError(t, os.RemoveAll(c.DataDir(2)))
	c.Start(2)
	awaitAllReady(c)
	c.AwaitEqualReplicas("t", 2, 1, 2)
	c.Stop(1)
	c.Stop(2)
	c.Peers[3] = nodetest.FreeAddr(t)
	c.Start(1, 2, 3)
	require.Equal(t, id, c.Nodes[3].ClusterID())
	for _, shard := range []int32{journal.MetadataShard, 0} {
		testkit.Await(t, "three copies of the journal", func() error {
			st, err := c.Nodes[1].Streams.Lookup(t.Context(), journal.ShardName(shard))
			if err != nil {
				return err
			}
			state, err := st.State(t.Context())
			if err == nil && (state.Replicas != 3 || len(state.Current) != 3) {
				err = fmt.Errorf("shard %d has %d, current are %v", shard, state.Replicas, state.Current)
			}
			return err
		})
	}
	c.Stop(2) // two of the journal's three replicas remain, so writes must still succeed
	_, cl, _ = c.Connect(1)
	nodetest.Produce(t, cl, "t", 10)
}

// A single node keeps its cluster ID and data when it is expanded to three nodes.
func TestSingleNodeExpandsToCluster(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3})
	alone, err := nodetest.TryStart(t, c.DataDir(1), "node.id=1")
	require.NoError(t, err)
	_, cl, _ := nodetest.Connect(t, alone.Kafka())
	nodetest.CreateTopic(t, cl, "t", 2, 30, nil)
	cl.Close()
	id := alone.ClusterID()
	nodetest.Stop(t, alone)

	c.Start(1, 2, 3)
	require.Equal(t, id, c.Nodes[2].ClusterID())
	_, cl, adm := c.Connect(2)
	testkit.Await(t, "the existing partition has a leader", func() error {
		offsets, err := adm.ListEndOffsets(t.Context(), "t")
		if o, ok := offsets.Lookup("t", 0); err != nil || !ok || o.Err != nil || o.Offset != 30 {
			return fmt.Errorf("end offset of t-0: %+v, there: %t: %w", o, ok, err)
		}
		return nil
	})
	nodetest.Produce(t, cl, "t", 10)
	testkit.CreateTopic(t, cl, "new", 2, 3)
	nodetest.Produce(t, cl, "new", 10)
	c.AwaitEqualReplicas("new", 2, 1, 3)
	c.Stop(3)
	c.Start(3)
	c.AwaitEqualReplicas("new", 2, 1, 3)
	require.EqualValues(t, 40, nodetest.EndOffset(t, adm, "t"))
}

// checkLeaderBalance returns an error unless each node leads 50% to 150% of an even share of a
// topic's partitions.
func checkLeaderBalance(img *metadata.Image, topic string, nodes ...messages.NodeID) error {
	t := img.Topic(topic)
	led := map[messages.NodeID]int{}
	for _, p := range t.Partitions {
		led[p.Leader]++
	}
	for _, id := range nodes {
		if led[id]*len(nodes)*2 > len(t.Partitions)*3 || led[id]*len(nodes)*2 < len(t.Partitions) {
			return fmt.Errorf("leaders of %s: %v", topic, led)
		}
	}
	return nil
}

// A single node with data is expanded to three while a client produces. Topics gain replicas,
// leaders and coordinators are rebalanced, and no record is lost or duplicated.
func TestExpansionRebalancesLeaders(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, nil, "offsets.topic.replication.factor=3", "offsets.topic.num.partitions=9")
	c.Start(1)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 60, 1)
	nodetest.Produce(t, cl, "t", 10)
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.CoordinatorKeys = []string{"g"}
	_, err := find.RequestWith(t.Context(), cl) // the first FindCoordinator request creates __consumer_offsets
	require.NoError(t, err)
	c.Stop(1)

	for id := messages.NodeID(1); id <= 3; id++ {
		c.Peers[id] = nodetest.FreeAddr(t)
	}
	c.Start(1, 2, 3)
	producing, stop := context.WithCancel(t.Context())
	sent := make(chan int, 1)
	producer := testkit.Client(t, c.Nodes[1].Kafka(), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	var failed error
	go func() {
		n := 0
		for ; producing.Err() == nil && failed == nil; n++ {
			failed = producer.ProduceSync(context.WithoutCancel(producing), &kgo.Record{
				Topic: "t", Value: []byte(strconv.Itoa(n)),
			}).FirstErr()
		}
		sent <- n
	}()
	testkit.Await(t, "leaders on all nodes", func() error {
		img := c.Nodes[1].Store.Image()
		for _, topic := range []string{"t", messages.ConsumerOffsetsTopic} {
			for i, p := range img.Topic(topic).Partitions {
				if len(p.Replicas) != 3 {
					return fmt.Errorf("%s-%d is on %v", topic, i, p.Replicas)
				}
			}
			if err := checkLeaderBalance(img, topic, 1, 2, 3); err != nil {
				return err
			}
		}
		return nil
	})
	testkit.Await(t, "leaders that serve", func() error {
		for i, p := range c.Nodes[1].Store.Image().Topic("t").Partitions {
			if _, err := c.Nodes[p.Leader].Replicas.Leading(messages.TopicPartition{Topic: "t", Partition: int32(i)},
				messages.TopicID{}); err != nil {
				return err
			}
		}
		return nil
	})
	stop()
	n := <-sent
	require.NoError(t, failed)
	require.Positive(t, n)
	c.AwaitEqualReplicas("t", 60, 1, 2)
	c.AwaitEqualReplicas("t", 60, 1, 3)
	_, _, adm := c.Connect(2)
	var ends kadm.ListedOffsets
	testkit.Await(t, "the end offset of every partition", func() (err error) {
		ends, err = adm.ListEndOffsets(t.Context(), "t")
		return errors.Join(err, ends.Error())
	})
	total := int64(0)
	ends.Each(func(o kadm.ListedOffset) { total += o.Offset })
	require.EqualValues(t, 10+n, total, "each record once")

	// A restarted node automatically gets its leaderships back.
	c.Stop(3)
	testkit.Await(t, "leaders move to the remaining nodes", func() error {
		return checkLeaderBalance(c.Nodes[1].Store.Image(), "t", 1, 2)
	})
	c.Start(3)
	testkit.Await(t, "every partition is led by its preferred leader", func() error {
		for i, p := range c.Nodes[1].Store.Image().Topic("t").Partitions {
			if p.Leader != p.Replicas[0] {
				return fmt.Errorf("partition %d is led by %d, not by %d", i, p.Leader, p.Replicas[0])
			}
		}
		return checkLeaderBalance(c.Nodes[1].Store.Image(), "t", 1, 2, 3)
	})
}
