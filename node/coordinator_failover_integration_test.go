//go:build integration

package node_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// A group keeps its members and committed offsets when its coordinator's node stops.
func TestClassicGroupSurvivesCoordinatorShutdown(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, nodetest.NoRebalanceDelay)
	_, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 1, 3)
	nodetest.Produce(t, cl, "t", 10)
	seeds := c.Addrs()
	member := groupClient(t, seeds[0], "g", "t", kgo.SeedBrokers(seeds...), kgo.Dialer(dialRetriably),
		kgo.SessionTimeout(30*time.Second), kgo.HeartbeatInterval(200*time.Millisecond))
	first := consume(t, member, 10)
	require.NoError(t, member.CommitRecords(t.Context(), first[:7]...))

	coordinator := func() messages.NodeID {
		found := adm.FindGroupCoordinators(t.Context(), "g")["g"]
		if found.Err != nil {
			return messages.NoNode
		}
		return messages.NodeID(found.NodeID)
	}
	before := coordinator()
	require.NotEqual(t, messages.NoNode, before)
	replicas := c.Nodes[before].Store.Image().Topic(messages.ConsumerOffsetsTopic).Partitions[0].Replicas
	require.Len(t, replicas, 3)
	c.Stop(before)
	_, cl, adm = nodetest.Connect(t, c.Addrs()[0])
	testkit.Await(t, "another coordinator", func() error {
		if now := coordinator(); now == messages.NoNode || now == before {
			return fmt.Errorf("the coordinator is %d", now)
		}
		return nil
	})
	testkit.Await(t, "a commit on the new coordinator", func() error {
		return member.CommitRecords(t.Context(), first[7])
	})
	nodetest.Produce(t, cl, "t", 5)
	require.Equal(t, int64(10), consume(t, member, 5)[0].Offset, "the member keeps its position")
	member.CloseAllowingRebalance()
	again := consume(t, groupClient(t, seeds[0], "g", "t", kgo.SeedBrokers(seeds...)), 7)
	require.Equal(t, int64(8), again[0].Offset, "a new member starts at the last commit")
}

// dialRetriably reports a refused connection as a timeout, which franz-go retries. Without this, a
// FindCoordinator request to the stopped node would make the client abandon its group session and
// rewind to the committed offset.
func dialRetriably(ctx context.Context, network, host string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: os.ErrDeadlineExceeded}
	}
	return conn, nil
}

// Members of a KIP-848 group keep their epochs when the coordinator's node stops.
func TestConsumerGroupSurvivesCoordinatorShutdown(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, nodetest.NoRebalanceDelay, "group.consumer.heartbeat.interval.ms=100",
		"group.consumer.session.timeout.ms=15000")
	_, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 4, 3)
	nodetest.Produce(t, cl, "t", 8)
	seeds := c.Addrs()
	a := consumerProtocolMember(t, seeds[0], "t", kgo.SeedBrokers(seeds...))
	b := consumerProtocolMember(t, seeds[0], "t", kgo.SeedBrokers(seeds...))
	stop := pollInBackground(t, a, b)
	defer func() { stop() }()
	before := awaitStableGroup(t, adm, 2, 4)
	coordinator := messages.NodeID(before.Coordinator.NodeID)
	c.Stop(coordinator)
	_, _, adm = nodetest.Connect(t, c.Addrs()[0])
	after := awaitStableGroup(t, adm, 2, 4)
	require.NotEqual(t, before.Coordinator.NodeID, after.Coordinator.NodeID)
	require.Equal(t, before.Epoch, after.Epoch, "the group did not rebalance")
	for i := range before.Members {
		require.Equal(t, before.Members[i].MemberEpoch, after.Members[i].MemberEpoch)
	}
	third := consumerProtocolMember(t, seeds[0], "t", kgo.SeedBrokers(seeds...), kgo.ClientID("third"))
	stopThird := pollInBackground(t, third)
	defer stopThird()
	testkit.Await(t, "an assignment for the third member", func() error {
		// Only the new member is checked. franz-go does not reliably rediscover the coordinator,
		// so the sessions of a and b may expire.
		groups, err := adm.DescribeConsumerGroups(t.Context(), "g")
		if err != nil {
			return err
		}
		for _, m := range groups["g"].Members {
			if m.ClientID == "third" && len(m.Assignment["t"]) > 0 {
				return nil
			}
		}
		return errNotYet
	})
}

// Transactions stay atomic when their coordinator's node stops.
func TestTxnSurvivesCoordinatorShutdown(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "transaction.state.log.num.partitions=3")
	_, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 6, 3)
	seeds := c.Addrs()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	p := txnClient(t, "x", time.Minute, seeds...)
	want := []string{}
	write := func(value string, commit bool) {
		t.Helper()
		require.NoError(t, writeTxn(ctx, p, "t", 6, value, commit))
		if commit {
			want = append(want, value)
		}
	}
	for i := range 4 {
		write(fmt.Sprintf("a%d", i), i%2 == 0)
	}
	// Stop the coordinator while a transaction is open.
	require.NoError(t, p.BeginTransaction())
	for part := range int32(6) {
		require.NoError(t,
			p.ProduceSync(ctx, &kgo.Record{Topic: "t", Partition: part, Value: []byte("open")}).FirstErr())
	}
	found := adm.FindTxnCoordinators(ctx, "x")["x"]
	require.NoError(t, found.Err)
	gone := messages.NodeID(found.NodeID)
	c.Stop(gone)
	require.NoError(t, p.EndTransaction(ctx, kgo.TryCommit))
	want = append(want, "open")
	for i := range 4 {
		write(fmt.Sprintf("b%d", i), i%2 == 0)
	}
	left := c.Addrs()
	testkit.Await(t, "all markers", func() error {
		for part, got := range readCommitted(t, "t", 6, left...) {
			if strings.Join(got, " ") != strings.Join(want, " ") {
				return fmt.Errorf("partition %d: %v", part, got)
			}
		}
		return nil
	})
}
