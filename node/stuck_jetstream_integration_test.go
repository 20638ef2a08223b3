//go:build integration

package node_test

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/cluster/health"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// storeLock returns the lock of a stream's file store in a node's NATS server. nats-server 2.15 never releases it
// if a purge meets a write error.
func storeLock(n *nodetest.Node, stream string) *sync.RWMutex {
	v := reflect.ValueOf(n.NATS).Elem().FieldByName("nats").Elem()
	for _, field := range []string{"gacc", "js", "streams"} {
		v = v.Elem().FieldByName(field)
	}
	store := v.MapIndex(reflect.ValueOf(stream)).Elem().FieldByName("store").Elem().Elem()
	return (*sync.RWMutex)(store.FieldByName("mu").Addr().UnsafePointer())
}

// The stuck server's Raft group goes on sending heartbeats, so JetStream never replaces it by itself.
func TestNodeWithDeadlockedJetStreamLosesItsRolesAndGivesUp(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "kagami.cluster.node.timeout.ms=2500")
	cl := testkit.Client(t, c.Nodes[1].Kafka(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	const partitions = 6
	testkit.CreateTopic(t, cl, "t", partitions, 3)
	produce := func() {
		for p := range int32(partitions) {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: p}).FirstErr())
		}
	}
	produce()
	awaitAllReady(c)
	stream, err := c.Nodes[1].Streams.Lookup(t.Context(), "0")
	require.NoError(t, err)
	id, err := stream.Leader(t.Context())
	require.NoError(t, err)
	stuck := c.Nodes[id]
	other := c.Nodes[id%3+1]

	lock := storeLock(stuck, "KAGAMI-0")
	began := time.Now()
	lock.Lock()
	defer lock.Unlock()
	produce()
	t.Logf("writes continued after %v", time.Since(began))
	testkit.Await(t, "the node loses its roles", func() error {
		img := other.Store.Image()
		isLedByNode := func(p metadata.Partition) bool { return p.Leader == id }
		if img.Controller() == id || slices.ContainsFunc(img.Topic("t").Partitions, isLedByNode) {
			return errors.New("it still has one")
		}
		return nil
	})
	require.ErrorContains(t, stuck.Queries().Ready(t.Context()), "its JetStream does not respond")
	require.Equal(t, "journal", other.Sample().Cluster.Sick[fmt.Sprint(id)])

	// Each node counts its own periods, so the stuck node can reach the verdict a period later than the others.
	testkit.Eventually(t, func() bool {
		_, err = stuck.Queries().Query(t.Context(), "nodes", nil)
		return err != nil
	})
	require.ErrorContains(t, err, "query another node")

	// A client that knows only the stuck node is sent to the others.
	mirrors, viaStuck, adm := c.Connect(id)
	_, err = mirrors.ListClusterMirrors(t.Context())
	require.NoError(t, err)
	brokers, err := adm.ListBrokers(t.Context())
	require.NoError(t, err)
	require.Len(t, brokers, 2)
	require.NotContains(t, brokers.NodeIDs(), int32(id))
	testkit.CreateTopic(t, viaStuck, "later", 1, 2)
	nodetest.Produce(t, viaStuck, "later", 1)

	var failure error
	testkit.Eventually(t, func() bool {
		select {
		case failure = <-stuck.Failed():
		default:
		}
		return failure != nil
	})
	require.ErrorIs(t, failure, health.ErrNeedsRestart)
	require.Empty(t, other.Failed())
}
