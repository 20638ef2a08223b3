package mirrorservice

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// noPeriodicRefresh leaves it to the rounds to notice changes on the source.
const noPeriodicRefresh = config.MirrorRefreshInterval + "=3600000"

// awaitRounds waits until the rounds of mirror "m" satisfy done.
func (n *testNode) awaitRounds(done func(*source.Rounds) bool) (r *source.Rounds) {
	n.t.Helper()
	testkit.Await(n.t, "rounds", func() error {
		if r = n.Mirrors.Rounds("m"); r == nil || !done(r) {
			return fmt.Errorf("the latest are %+v", r)
		}
		return nil
	})
	return r
}

// awaitNextRound waits for a round that begins after the call.
func (n *testNode) awaitNextRound() *source.Rounds {
	n.t.Helper()
	called := time.Now()
	return n.awaitRounds(func(r *source.Rounds) bool { return r.Newest.After(called) })
}

// coveredAt returns the start of the window of partition t-0.
func (n *testNode) coveredAt() time.Time {
	return time.UnixMilli(n.Partitions.Get(actortest.TP("t", 0)).Lag().Snapshot().Progress.CoveredAt)
}

func (n *testNode) protection() protection.Partition {
	return n.Partitions.Get(actortest.TP("t", 0)).Health(time.Now()).Protection(n.ProtectionLimits())
}

func TestRoundsDiscoverNewPartitionsAndTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 2)
		n := startNode(t, t.TempDir(), noPeriodicRefresh)
		n.createMirror(src, config.MirrorTopicsInclude+"=.*")
		testkit.Await(t, "the topic", func() error { return n.matchesSource(src, "t") })
		testkit.Eventually(t, func() bool {
			return n.Mirrors.SyncCycles() > 0 && n.protection().Level == protection.Protected
		})
		src.Update(func(s *stub.State) {
			s.Topics["t"].Partitions = append(s.Topics["t"].Partitions, &stub.Partition{})
			s.Topics["t"].Partitions[2].Fill(5)
			s.NewTopic("new", messages.TopicID{6}, 1).Partitions[0].Fill(3)
		})
		changed := time.Now()
		r := n.awaitNextRound()
		for _, tp := range []messages.TopicPartition{actortest.TP("t", 2), actortest.TP("new", 0)} {
			require.NotZero(t, r.Partitions[tp].Round, "%s begins with the last round that lacked it", tp)
			require.False(t, r.Partitions[tp].FirstCopy)
			n.awaitRounds(func(r *source.Rounds) bool { return r.Partitions[tp].Round.After(changed) })
			require.NoError(t, n.matchesSource(src, tp.Topic))
		}

		// The list of all topics does not say why it lacks one, so the round asks by name.
		src.Update(func(s *stub.State) { delete(s.Topics, "new") })
		n.awaitRounds(func(r *source.Rounds) bool { return fetch.IsUnknownTopic(r.Topics["new"].Err) })
	})
}

func TestMirrorLeavesBrokerThatLostItsController(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		// Each broker is served by its own stub, so that their metadata can differ.
		stale := stubSource(t, 2, 1)
		current := stubSource(t, 2, 1)
		stale.Broker(1).Advertise(current.Broker(1).Address())
		current.Broker(0).Advertise(stale.Broker(0).Address())
		n := startNode(t, t.TempDir(), noPeriodicRefresh)
		n.createMirror(stale)
		n.startTopics(stale, "t")
		testkit.Eventually(t, func() bool { return n.protection().Level == protection.Protected })

		current.Broker(1).Down()
		current.Update(func(s *stub.State) {
			p := s.Topics["t"].Partitions[0]
			p.Leader = 1
			p.Epoch = 1
			p.Fill(100)
		})
		elected := time.Now()
		require.True(t, n.awaitNextRound().Unconfirmed)
		require.True(t, slices.ContainsFunc(n.Report("m").Findings, func(f protection.Finding) bool {
			return f.Kind == protection.KindSingleBroker
		}))
		n.awaitNextRound()
		require.False(t, n.coveredAt().After(elected), "the former leader alone must not advance the window")

		require.NoError(t, current.Broker(1).Up())
		testkit.Eventually(t, func() bool { return n.coveredAt().After(elected) })
		require.NoError(t, n.matchesSource(current, "t"))
	})
}

func TestWindowAdvancesAgainAfterTheSourceWasRestored(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Epoch = 5 })
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Eventually(t, func() bool { return n.protection().Level == protection.Protected })
		src.Update(func(s *stub.State) {
			p := s.Topics["t"].Partitions[0]
			p.Epoch = 2
			p.Fill(3)
		})
		restored := time.Now()
		testkit.Eventually(t, func() bool { return n.coveredAt().After(restored) })
		require.NoError(t, n.matchesSource(src, "t"))
	})
}

func TestSourceISRBelowMinimumIsARisk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		var inSync atomic.Int32
		var denied atomic.Bool
		inSync.Store(3)
		src.Edit(kmsg.Metadata.Int16(), func(_ *stub.Request, resp kmsg.Response) {
			for _, topic := range resp.(*kmsg.MetadataResponse).Topics {
				for i := range topic.Partitions {
					p := &topic.Partitions[i]
					p.Replicas, p.ISR = []int32{0, 1, 2}, []int32{0, 1, 2}[:inSync.Load()]
				}
			}
		})
		src.Edit(kmsg.DescribeConfigs.Int16(), func(_ *stub.Request, resp kmsg.Response) {
			if r := resp.(*kmsg.DescribeConfigsResponse); denied.Load() && len(r.Resources) > 0 {
				r.Resources[0].ErrorCode, r.Resources[0].Configs = kerr.TopicAuthorizationFailed.Code, nil
			}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Eventually(t, func() bool { return n.protection().Level == protection.Protected })
		for _, tc := range []struct {
			name, minimum string
			inSync        int32
			denied        bool
			want          string
		}{
			{name: "at the minimum", minimum: "2", inSync: 2},
			{
				name: "below the minimum", minimum: "2", inSync: 1,
				want: "1 in-sync replica and min.insync.replicas is 2",
			},
			{name: "a minimum of one", minimum: "1", inSync: 1},
			{name: "a minimum above the replica count", minimum: "4", inSync: 3},
			{name: "a service that reports no ISR", minimum: "2"},
			{name: "hidden minimum, two in sync", minimum: "3", inSync: 2, denied: true},
			{name: "hidden minimum, one in sync", minimum: "1", inSync: 1, denied: true, want: "assumed to be 2"},
		} {
			src.Update(func(s *stub.State) { s.Topics["t"].Configs["min.insync.replicas"] = tc.minimum })
			inSync.Store(tc.inSync)
			denied.Store(tc.denied)
			shortfall := n.awaitNextRound().Partitions[actortest.TP("t", 0)].ISRShortfall
			p := n.protection()
			atRisk := tc.want != ""
			require.Equal(t, atRisk, shortfall != nil, "%s: the shortfall is %v", tc.name, shortfall)
			require.Equal(t, atRisk, p.Level == protection.AtRisk, "%s: the protection is %+v", tc.name, p)
			require.Contains(t, p.Reason, tc.want, tc.name)
		}
	})
}

func TestWindowAndOutageSurviveARestartWithoutTheSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		dir := t.TempDir()
		n := startNode(t, dir)
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Eventually(t, func() bool { return n.protection().Level == protection.Protected })
		covered := n.coveredAt()
		src.Broker(0).Down()
		down := time.Now()
		require.False(t,
			n.awaitRounds(func(r *source.Rounds) bool { return r.Err != nil }).UnreachableSince.After(down))
		require.NoError(t, n.stop())

		restarted := time.Now()
		n = startNode(t, dir)
		n.awaitRounds(func(r *source.Rounds) bool { return r.Err != nil && r.UnreachableSince.Before(restarted) })
		testkit.Eventually(t, func() bool { return n.inState(messages.StateUnknown, actortest.TP("t", 0)) != nil },
			"the stored state is loaded")
		require.WithinRange(t, n.coveredAt(), covered, down)
		require.Positive(t, n.protection().RPO)
	})
}
