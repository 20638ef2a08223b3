package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/admin/query"
	"kagami/test/memnet"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// groupClient returns a group consumer with auto-commit disabled.
func groupClient(t *testing.T, addr, group, topic string, more ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl := testkit.Client(t, addr, append([]kgo.Opt{
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
	}, more...)...)
	t.Cleanup(cl.CloseAllowingRebalance)
	return cl
}

// consume polls until at least n records have arrived. It ignores group session errors, because
// the client rejoins automatically.
func consume(t *testing.T, cl *kgo.Client, n int) []*kgo.Record {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	var out []*kgo.Record
	for len(out) < n {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err0(); !errors.As(err, new(*kgo.ErrGroupSession)) {
			require.NoError(t, err)
		}
		out = append(out, fetches.Records()...)
	}
	return out
}

func TestGroupResumesAfterRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
		c := groupClient(t, n.Kafka(), "g", "t")
		first := consume(t, c, 10)
		require.Len(t, first, 10)
		require.NoError(t, c.CommitRecords(t.Context(), first[:7]...))
		c.CloseAllowingRebalance()
		nodetest.Stop(t, n)

		n = nodetest.Start(t, dir)
		again := consume(t, groupClient(t, n.Kafka(), "g", "t"), 3)
		require.Equal(t, int64(7), again[0].Offset)
	})
}

// awaitBalanced polls the clients until group g is stable, all partitions are assigned and every
// member has at least one.
func awaitBalanced(t *testing.T, partitions int, clients ...*kgo.Client) {
	t.Helper()
	defer pollInBackground(t, clients...)()
	testkit.Await(t, "partitions spread over the members", func() error {
		_, generation := clients[0].GroupMetadata()
		n := 0
		for _, cl := range clients {
			_, other := cl.GroupMetadata()
			if other != generation {
				return fmt.Errorf("generations %d and %d", generation, other)
			}
		}
		adm := kadm.NewClient(clients[0])
		groups, err := adm.DescribeGroups(t.Context(), "g")
		if err != nil {
			return err
		}
		g := groups["g"]
		for _, m := range g.Members {
			c, ok := m.Assigned.AsConsumer()
			if !ok || len(c.Topics) == 0 || len(c.Topics[0].Partitions) == 0 {
				return fmt.Errorf("member %s has no partitions", m.MemberID)
			}
			n += len(c.Topics[0].Partitions)
		}
		if g.State != "Stable" || len(g.Members) != len(clients) || n != partitions {
			return fmt.Errorf("group is %s with %d members and %d partitions", g.State, len(g.Members), n)
		}
		return nil
	})
}

func TestGroupRebalancesWhenMembersJoinDisconnectOrLeave(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 4, 4, nil)
		cooperative := kgo.Balancers(kgo.CooperativeStickyBalancer())
		a := groupClient(t, n.Kafka(), "g", "t", cooperative)
		b := groupClient(t, n.Kafka(), "g", "t", cooperative)
		awaitBalanced(t, 4, a, b)
		ownHost, setCut := isolatable()
		c := groupClient(t, n.Kafka(), "g", "t", cooperative, ownHost)
		awaitBalanced(t, 4, a, b, c)
		setCut(true)
		awaitBalanced(t, 4, a, b)
		b.LeaveGroup()
		awaitBalanced(t, 4, a)
		a.LeaveGroup()
		testkit.Await(t, "empty group", func() error {
			groups, err := adm.DescribeGroups(t.Context(), "g")
			if err != nil || groups["g"].State != "Empty" {
				return fmt.Errorf("%w: %s", errors.Join(err, errNotYet), groups["g"].State)
			}
			return nil
		})
		setCut(false)
	})
}

var errNotYet = errors.New("not yet")

// isolatable returns the option for a client on a host of its own, and a function that cuts or restores that
// host's link to the node.
func isolatable() (_ kgo.Opt, setCut func(bool)) {
	const host = "isolatable"
	return kgo.Dialer(virtual.Network().Host(host).Dial), func(cut bool) {
		virtual.Network().SetLink(host, virtual.TestHost, memnet.Link{Cut: cut})
	}
}

func TestStaticMemberRejoinsWithoutRebalance(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
		first := groupClient(t, n.Kafka(), "g", "t", kgo.InstanceID("one"))
		require.NoError(t, first.CommitRecords(t.Context(), consume(t, first, 10)[:4]...))
		_, before := first.GroupMetadata()
		first.CloseAllowingRebalance() // a static member stays in the group when its client closes
		again := groupClient(t, n.Kafka(), "g", "t", kgo.InstanceID("one"))
		require.Equal(t, int64(4), consume(t, again, 6)[0].Offset)
		_, after := again.GroupMetadata()
		require.Equal(t, before, after)
		left, err := adm.LeaveGroup(t.Context(), kadm.LeaveGroup("g").InstanceIDs("one"))
		require.NoError(t, err)
		require.NoError(t, left.Error())
	})
}

// An admin client can commit and delete offsets and delete groups. Deleting a topic deletes its
// offsets.
func TestAdminClientDeletesOffsetsAndGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		for _, name := range []string{"t", "u", "v"} {
			nodetest.CreateTopic(t, cl, name, 1, 1, nil)
		}
		var offsets kadm.Offsets
		for _, name := range []string{"t", "u", "v"} {
			offsets.Add(kadm.Offset{Topic: name, At: 1, LeaderEpoch: -1, Metadata: "m"})
		}
		require.NoError(t, adm.CommitAllOffsets(t.Context(), "g", offsets))
		gone, err := adm.DeleteOffsets(t.Context(), "g", kadm.TopicsSet{"u": {0: {}}})
		require.NoError(t, err)
		require.NoError(t, gone.Error())
		_, err = adm.DeleteTopic(t.Context(), "v")
		require.NoError(t, err)
		testkit.Await(t, "offsets of the deleted topic are gone", func() error {
			got, err := adm.FetchOffsets(t.Context(), "g")
			if err != nil || len(got) != 1 {
				return fmt.Errorf("%w: %v", errors.Join(err, errNotYet), got)
			}
			require.Equal(t, "m", got["t"][0].Metadata)
			return nil
		})
		nodetest.Stop(t, n)
		n = nodetest.Start(t, dir)
		_, _, adm = nodetest.Connect(t, n.Kafka())
		got, err := adm.FetchOffsets(t.Context(), "g")
		require.NoError(t, err)
		require.Len(t, got, 1)
		deleted, err := adm.DeleteGroup(t.Context(), "g")
		require.NoError(t, err)
		require.NoError(t, deleted.Err)
		listed, err := adm.ListGroups(t.Context())
		require.NoError(t, err)
		require.Empty(t, listed)
		_, err = adm.DeleteGroup(t.Context(), "g")
		require.ErrorIs(t, err, kerr.GroupIDNotFound)
	})
}

// A group consumes and commits on a mirror topic. After the failover it reads local writes without
// a rebalance.
func TestGroupConsumesAcrossFailover(t *testing.T) {
	t.Parallel()
	for name, protocol := range map[string][]kgo.Opt{
		"classic":  nil,
		"consumer": {kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer())},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				p := nodetest.StartPair(t)
				member := groupClient(t, p.Dst.Kafka(), "g", "t", protocol...)
				mirrored := consume(t, member, 30)
				require.NoError(t, member.CommitRecords(t.Context(), mirrored...))
				_, generation := member.GroupMetadata()
				nodetest.StopTopics(t, p.Mirrors, "t")
				testkit.Await(t, "a stopped topic", func() error {
					return p.DstClient.ProduceSync(t.Context(), &kgo.Record{
						Topic: "t", Value: []byte("ours"),
					}).FirstErr()
				})
				ours := consume(t, member, 1)
				require.Len(t, ours, 1)
				require.Equal(t, "ours", string(ours[0].Value))
				require.NoError(t, member.CommitRecords(t.Context(), ours...))
				time.Sleep(time.Minute) // the member would learn of a rebalance from a heartbeat
				_, now := member.GroupMetadata()
				require.Equal(t, generation, now)
				committed, err := kadm.NewClient(p.DstClient).FetchOffsets(t.Context(), "g")
				require.NoError(t, err)
				at, ok := committed.Lookup("t", ours[0].Partition)
				require.True(t, ok)
				require.Equal(t, ours[0].Offset+1, at.At)
			})
		})
	}
}

// The Java consumer fails on any error in a JoinGroup response except a few that concern its coordinator
// or its membership. A rolling restart during a rebalance must not cause such an error.
func TestShutdownTellsJoiningMemberToFindItsCoordinator(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir(), "group.initial.rebalance.delay.ms=600000")
		_, _, adm := nodetest.Connect(t, n.Kafka())
		awaitState := func(want string) {
			testkit.Eventually(t, func() bool {
				described, err := adm.DescribeGroups(t.Context(), "g")
				return err == nil && described["g"].State == want
			}, want)
		}
		awaitState("Dead") // the coordinator has loaded
		req := kmsg.NewPtrJoinGroupRequest()
		req.Group = "g"
		req.InstanceID = new("i")
		req.SessionTimeoutMillis = 600000
		req.RebalanceTimeoutMillis = 600000
		req.ProtocolType = "any"
		req.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "any"}}
		broker := nodetest.Dial(t, n.Kafka()).SeedBrokers()[0]
		joined := make(chan error, 1)
		go func() {
			resp, err := req.RequestWith(t.Context(), broker)
			if err == nil {
				err = kerr.ErrorForCode(resp.ErrorCode)
			}
			joined <- err
		}()
		awaitState("PreparingRebalance")
		nodetest.Stop(t, n)
		require.ErrorIs(t, <-joined, kerr.CoordinatorNotAvailable)
	})
}

// consumerProtocolMember returns a member of group g that uses the KIP-848 protocol.
func consumerProtocolMember(t *testing.T, addr, topic string, more ...kgo.Opt) *kgo.Client {
	t.Helper()
	return groupClient(t, addr, "g", topic,
		append([]kgo.Opt{kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer())}, more...)...)
}

// pollInBackground polls the clients until stop is called or the test ends.
func pollInBackground(t *testing.T, clients ...*kgo.Client) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var polls sync.WaitGroup
	for _, cl := range clients {
		polls.Go(func() {
			for ctx.Err() == nil {
				cl.PollFetches(ctx)
			}
		})
	}
	return func() { cancel(); polls.Wait() }
}

// awaitStableGroup waits until group g is stable with the given number of members, all partitions
// are assigned and every member has at least one.
func awaitStableGroup(t *testing.T, adm *kadm.Client, members, partitions int) kadm.DescribedConsumerGroup {
	t.Helper()
	var g kadm.DescribedConsumerGroup
	testkit.Await(t, "a stable assignment", func() error {
		groups, err := adm.DescribeConsumerGroups(t.Context(), "g")
		if err != nil {
			return err
		}
		g = groups["g"]
		n := 0
		for _, m := range g.Members {
			has := 0
			for _, ps := range m.Assignment {
				has += len(ps)
			}
			n += has
			if has == 0 {
				return fmt.Errorf("member %s has no partitions", m.MemberID)
			}
		}
		if g.Err != nil || g.State != "Stable" || len(g.Members) != members || n != partitions {
			return fmt.Errorf("group is %s (%w) with %d members and %d partitions", g.State, g.Err, len(g.Members), n)
		}
		return nil
	})
	return g
}

// Members of a KIP-848 group join, lose their connection and leave. The group survives a node
// restart.
func TestConsumerProtocolGroupRebalancesAndSurvivesRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 6, 6, nil)
		a := consumerProtocolMember(t, n.Kafka(), "t")
		require.NoError(t, a.CommitRecords(t.Context(), consume(t, a, 6)...))
		b := consumerProtocolMember(t, n.Kafka(), "t")
		stopB := pollInBackground(t, b)
		stopA := pollInBackground(t, a)
		g := awaitStableGroup(t, adm, 2, 6)
		require.Equal(t, "uniform", g.AssignorName)
		rows, err := n.Queries().Query(t.Context(), "groups", url.Values{"group": {"g"}})
		require.NoError(t, err)
		require.Len(t, rows, 1)
		r := rows.([]query.Row)[0]
		require.Equal(t, []any{"g", "consumer", "Stable", int32(2), g.Epoch}, []any{
			r["group"], r["type"], r["state"], r["members"], r["epoch"],
		})
		none, err := n.Queries().Query(t.Context(), "groups", url.Values{"group": {"other"}})
		require.NoError(t, err)
		require.Empty(t, none)
		samples := n.Sample().Groups
		require.Len(t, samples, 1)
		require.Equal(t, 2, samples[0].Members)
		ownHost, setCut := isolatable()
		c := consumerProtocolMember(t, n.Kafka(), "t", ownHost)
		stopC := pollInBackground(t, c)
		awaitStableGroup(t, adm, 3, 6)
		setCut(true)
		awaitStableGroup(t, adm, 2, 6)
		stopA()
		stopB()
		stopC()
		epoch := g.Epoch
		stopB = pollInBackground(t, b)
		b.LeaveGroup()
		stopB()
		stopA = pollInBackground(t, a)
		require.Greater(t, awaitStableGroup(t, adm, 1, 6).Epoch, epoch)
		stopA()
		a.CloseAllowingRebalance()
		setCut(false)
		c.CloseAllowingRebalance()
		testkit.Await(t, "empty group", func() error {
			groups, err := adm.DescribeConsumerGroups(t.Context(), "g")
			if err != nil || groups["g"].State != "Empty" {
				return fmt.Errorf("%w: %s", errNotYet, groups["g"].State)
			}
			return nil
		})
		nodetest.Stop(t, n)
		n = nodetest.Start(t, dir)
		_, _, adm = nodetest.Connect(t, n.Kafka())
		listed, err := adm.ListGroupsByType(t.Context(), []string{"consumer"})
		require.NoError(t, err)
		require.Equal(t, "Empty", listed["g"].State, "the group was persisted")
		committed, err := adm.FetchOffsets(t.Context(), "g")
		require.NoError(t, err)
		require.NotEmpty(t, committed["t"])
	})
}
