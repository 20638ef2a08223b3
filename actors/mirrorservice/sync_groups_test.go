package mirrorservice

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/actors/mirror/syncrun"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func commitOnSource(src *stub.Cluster, group string, tp messages.TopicPartition, offset int64) {
	src.Update(func(s *stub.State) {
		g := s.Groups[group]
		if g == nil {
			g = &stub.Group{Type: "classic", State: "Stable", Offsets: map[messages.TopicPartition]stub.GroupOffset{}}
			s.Groups[group] = g
		}
		g.Offsets[tp] = stub.GroupOffset{Offset: offset, Epoch: 0, Metadata: "of the source"}
	})
}

// committedPosition returns a group's locally committed position, with Offset -1 if there is none.
func (n *testNode) committedPosition(group string, tp messages.TopicPartition) groups.Position {
	n.t.Helper()
	a, ok := n.groups.Handle(n.t.Context(), nil, groups.Fetch{
		Group: group, Epoch: -1, Topics: []groups.Partitions{{Topic: tp.Topic, Partitions: []int32{tp.Partition}}},
	}).(*groups.Fetched)
	require.True(n.t, ok)
	if a.Err != nil {
		return groups.Position{Err: a.Err, Offset: messages.NoOffset}
	}
	return a.Positions[0]
}

func (n *testNode) awaitPosition(group string, tp messages.TopicPartition, offset int64) {
	n.t.Helper()
	testkit.Await(n.t, group, func() error {
		if p := n.committedPosition(group, tp); p.Offset != offset || p.Err != nil {
			return fmt.Errorf("%s is at %d of %s, want %d: %w", group, p.Offset, tp, offset, p.Err)
		}
		return nil
	})
}

func (n *testNode) commitLocally(group string, tp messages.TopicPartition, offset int64) {
	n.t.Helper()
	a, ok := n.groups.Handle(n.t.Context(), nil, groups.Commit{
		Sender: groups.Sender{Group: group, Generation: -1}, RetentionMillis: -1,
		Positions: []groups.Position{{Topic: tp.Topic, Partition: tp.Partition, Offset: offset, LeaderEpoch: -1}},
	}).(*groups.Committed)
	require.True(n.t, ok)
	require.NoError(n.t, a.Err)
	require.NoError(n.t, a.Positions[0])
}

// The offsets of the selected groups follow the source's, forwards and backwards, but stay within
// the local log's start and end offsets. An offset that is deleted on the source is kept locally.
func TestOffsetSyncClampsAndFiltersGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 2)
		src.Update(func(s *stub.State) {
			p := s.Topics["t"].Partitions[0]
			p.Epoch = 3
			p.Fill(20) // appends offsets 20 to 39 in leader epoch 3
			p.LogStart = 10
			p.Trim(10)
			s.Groups["a-share"] = &stub.Group{
				Type: "share", State: "Stable",
				Offsets: map[messages.TopicPartition]stub.GroupOffset{actortest.TP("t", 0): {Offset: 12}},
			}
		})
		at := actortest.TP("t", 0)
		other := actortest.TP("t", 1)
		commitOnSource(src, "a-in", at, 15)
		commitOnSource(src, "a-ahead", at, 90)
		commitOnSource(src, "a-behind", at, 3)
		commitOnSource(src, "a-zero", other, 0)
		commitOnSource(src, "a-excluded", at, 15)
		commitOnSource(src, "b", at, 15)
		n := startNode(t, t.TempDir())
		n.createMirror(src, config.MirrorGroupsInclude+"=a-.*", config.MirrorGroupsExclude+"=a-excl.*")
		n.startTopics(src, "t")
		n.awaitPosition("a-in", at, 15)
		require.Equal(t, groups.Position{
			Topic: "t", Offset: 15, LeaderEpoch: 0, Metadata: "of the source", Mirrored: true,
		}, n.committedPosition("a-in", at))
		n.awaitPosition("a-ahead", at, 40)
		require.Equal(t, groups.Position{Topic: "t", Offset: 40, LeaderEpoch: 3, Mirrored: true},
			n.committedPosition("a-ahead", at), "a clamped offset must have the local epoch and no metadata")
		n.awaitPosition("a-behind", at, 10)
		require.Equal(t, int32(0), n.committedPosition("a-behind", at).LeaderEpoch)
		n.awaitPosition("a-zero", other, 0)
		require.Equal(t, messages.NoOffset, n.committedPosition("a-zero", at).Offset,
			"a missing offset must not become 0")
		for _, g := range []string{"a-excluded", "b", "a-share"} {
			require.Equal(t, messages.NoOffset, n.committedPosition(g, at).Offset, g)
		}

		src.Update(func(s *stub.State) {
			s.Topics["t"].Partitions[0].Fill(60) // the log now ends at 100
			delete(s.Groups["a-in"].Offsets, at)
			delete(s.Groups, "a-behind")
		})
		commitOnSource(src, "a-zero", at, 30)
		n.awaitPosition("a-ahead", at, 90)
		require.Equal(t, int32(0), n.committedPosition("a-ahead", at).LeaderEpoch,
			"an unclamped offset must have the source's epoch")
		n.awaitPosition("a-zero", at, 30)
		commitOnSource(src, "a-zero", at, 20)
		n.awaitPosition("a-zero", at, 20)
		n.awaitSync()
		require.Equal(t, int64(15), n.committedPosition("a-in", at).Offset)
		require.Equal(t, int64(10), n.committedPosition("a-behind", at).Offset)
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.Groups))

		// The new group filter must take effect without a restart.
		n.alter(messages.ResourceClusterMirror, "m", config.MirrorGroupsInclude, "b")
		n.awaitPosition("b", at, 15)
	})
}

// The offset sync skips groups with local members. It also skips stopped, paused and unmirrored
// topics, even after a restart.
func TestOffsetSyncSkipsLocallyActiveGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		names := []string{"t", "stopped", "paused"}
		src.Update(func(s *stub.State) {
			for i, name := range append(names[1:], "not-mirrored") {
				s.NewTopic(name, messages.TopicID{byte(20 + i)}, 1).Partitions[0].Fill(20)
			}
		})
		for _, g := range []string{"live", "quiet"} {
			for _, topic := range append(names, "not-mirrored") {
				commitOnSource(src, g, actortest.TP(topic, 0), 5)
			}
		}
		dir := t.TempDir()
		// awaitSync must end before the member's session does.
		n := startNode(t, dir, config.MirrorRefreshInterval+"=10000")
		n.createMirror(src)
		n.startTopics(src, names...)
		for _, topic := range names {
			n.awaitPosition("quiet", actortest.TP(topic, 0), 5)
			n.awaitPosition("live", actortest.TP(topic, 0), 5)
		}
		heartbeat := func(n *testNode, member string, epoch int32) *groups.ConsumerHeartbeatResponse {
			b := groups.ConsumerHeartbeat{
				Group: "live", Member: member, Epoch: epoch, RebalanceMillis: 60_000, ClientID: "c", ClientHost: "/h",
			}
			if epoch == groups.EpochJoin {
				b.Topics = []string{"t"}
				b.Owned = []groups.TopicPartitions{}
			}
			a, ok := n.groups.Handle(t.Context(), nil, b).(*groups.ConsumerHeartbeatResponse)
			require.True(t, ok)
			require.NoError(t, a.Err)
			return a
		}
		heartbeat(n, "member-1", groups.EpochJoin)
		commitOnSource(src, "live", actortest.TP("t", 0), 7)
		commitOnSource(src, "quiet", actortest.TP("t", 0), 7)
		n.awaitPosition("quiet", actortest.TP("t", 0), 7)
		n.awaitSync()
		require.Equal(t, int64(5), n.committedPosition("live", actortest.TP("t", 0)).Offset,
			"a group with a local member must not be changed")

		n.submit(messages.PauseMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "paused"}}})
		n.stopTopics("stopped")
		n.awaitState(messages.StateStopped, actortest.TP("stopped", 0))
		n.awaitState(messages.StatePaused, actortest.TP("paused", 0))
		n.commitLocally("quiet", actortest.TP("stopped", 0), 15)
		for _, topic := range append(names, "not-mirrored") {
			commitOnSource(src, "quiet", actortest.TP(topic, 0), 9)
		}
		n.awaitPosition("quiet", actortest.TP("t", 0), 9)
		require.NoError(t, n.stop())
		n = startNode(t, dir)
		n.awaitSync()
		n.awaitPosition("quiet", actortest.TP("stopped", 0), 15)
		require.Equal(t, int64(5), n.committedPosition("quiet", actortest.TP("paused", 0)).Offset)
		require.Equal(t, messages.NoOffset, n.committedPosition("quiet", actortest.TP("not-mirrored", 0)).Offset)
	})
}

// After a drill, a group must not skip records in a partition for which the source has no offset.
// Offsets that were copied earlier remain, and so do those of a group or topic that is read only here.
func TestOffsetSyncRemovesOffsetsOfADrill(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 3)
		src.Update(func(s *stub.State) { s.NewTopic("u", messages.TopicID{20}, 1).Partitions[0].Fill(20) })
		shared := actortest.TP("t", 0)
		drilled := actortest.TP("t", 1)
		copied := actortest.TP("t", 2)
		other := actortest.TP("u", 0)
		commitOnSource(src, "app", shared, 3)
		commitOnSource(src, "app", copied, 4)
		commitOnSource(src, "neighbor", other, 5)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t", "u")
		n.awaitPosition("app", shared, 3)
		n.awaitPosition("app", copied, 4)
		n.awaitPosition("neighbor", other, 5)

		n.stopTopics("t")
		n.awaitState(messages.StateStopped, shared, drilled, copied)
		src.Update(func(s *stub.State) { delete(s.Groups["app"].Offsets, copied) })
		for _, tp := range []messages.TopicPartition{shared, drilled, other} {
			n.commitLocally("app", tp, 20)
		}
		n.commitLocally("local", drilled, 20)
		n.startTopics(src, "t")
		n.awaitPosition("app", shared, 3)
		n.awaitPosition("app", drilled, messages.NoOffset)
		n.awaitSync()
		require.Equal(t, int64(4), n.committedPosition("app", copied).Offset)
		require.Equal(t, int64(20), n.committedPosition("app", other).Offset)
		require.Equal(t, int64(20), n.committedPosition("local", drilled).Offset)
	})
}

func TestOffsetSyncSkipsRecreatedTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		commitOnSource(src, "g", actortest.TP("t", 0), 3)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitPosition("g", actortest.TP("t", 0), 3)
		src.Update(func(s *stub.State) { s.Topics["t"].ID = messages.TopicID{77} })
		n.awaitState(messages.StateFailed, actortest.TP("t", 0))
		commitOnSource(src, "g", actortest.TP("t", 0), 12)
		n.awaitSync()
		require.Equal(t, int64(3), n.committedPosition("g", actortest.TP("t", 0)).Offset)
	})
}

// An unreadable group counts as an error and does not affect other groups.
func TestOffsetSyncContinuesPastUnreadableGroup(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		for i := range 5 {
			commitOnSource(src, fmt.Sprint("g", i), actortest.TP("t", 0), 3)
		}
		src.Edit(9, func(_ *stub.Request, resp kmsg.Response) {
			for i := range resp.(*kmsg.OffsetFetchResponse).Groups {
				if g := &resp.(*kmsg.OffsetFetchResponse).Groups[i]; g.Group == "g2" {
					g.ErrorCode = 30
					g.Topics = nil
				}
			}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		for _, g := range []string{"g0", "g1", "g3", "g4"} {
			n.awaitPosition(g, actortest.TP("t", 0), 3)
		}
		testkit.Await(t, "counted", func() error {
			if n.Mirrors.SyncErrors(syncrun.Groups) == 0 {
				return fmt.Errorf("no error is counted")
			}
			return nil
		})
		require.Equal(t, messages.NoOffset, n.committedPosition("g2", actortest.TP("t", 0)).Offset)
	})
}

// No offset is written while the group's local state cannot be read.
func TestOffsetSyncWaitsForLocalCoordinator(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		commitOnSource(src, "g", actortest.TP("t", 0), 3)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitPosition("g", actortest.TP("t", 0), 3)
		n.groupsDown.Store(true)
		commitOnSource(src, "g", actortest.TP("t", 0), 9)
		n.awaitSync()
		testkit.Eventually(t, func() bool { return n.Mirrors.SyncErrors(syncrun.Groups) > 0 })
		require.Equal(t, int64(3), n.committedPosition("g", actortest.TP("t", 0)).Offset)
		n.groupsDown.Store(false)
		n.awaitPosition("g", actortest.TP("t", 0), 9)
	})
}

// Syncing 2,000 groups must take few OffsetFetch requests. The environment variable
// KAGAMI_SYNC_GROUPS overrides the number of groups.
func TestOffsetsOfManyGroupsAreFetchedInFewRequests(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		count := 2000
		if v, err := strconv.Atoi(os.Getenv("KAGAMI_SYNC_GROUPS")); err == nil {
			count = v
		}
		src := stubSource(t, 2, 4)
		n := startNode(t, t.TempDir(), config.MirrorRefreshInterval+"=600000")
		n.createMirror(src)
		n.startTopics(src, "t")
		for i := range count {
			commitOnSource(src, fmt.Sprintf("g%04d", i), actortest.TP("t", int32(i%4)), int64(i%20))
		}
		n.alter(messages.ResourceClusterMirror, "m", config.MirrorGroupsInclude, "g.*")
		for _, i := range []int{0, 1, 999, count - 1} {
			n.awaitPosition(fmt.Sprintf("g%04d", i), actortest.TP("t", int32(i%4)), int64(i%20))
		}
		testkit.Await(t, "all groups", func() error {
			listed, err := n.groups.List(t.Context())
			if len(listed) != count {
				err = fmt.Errorf("%d groups", len(listed))
			}
			return err
		})
		t.Logf("%d groups, %d requests for their offsets", count, len(src.Seen(9)))
		requests := len(src.Seen(9))
		reads := 0
		for _, times := range groupReads(src) {
			reads += times
		}
		require.Less(t, requests, reads/20)
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.Groups))
	})
}

func TestGroupNamesThatAreNotUTF8AreSynced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		at := actortest.TP("t", 0)
		commitOnSource(src, "bad\xff", at, 2)
		commitOnSource(src, "good", at, 3)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitPosition("good", at, 3)
		n.awaitPosition("bad\xff", at, 2)
	})
}

func TestFinalOffsetSyncReportsWhichTopicsWereSynced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) {
			s.NewTopic("paused", messages.TopicID{8}, 1)
			s.NewTopic("recreated", messages.TopicID{9}, 1)
		})
		at := actortest.TP("t", 0)
		commitOnSource(src, "g", at, 3)
		commitOnSource(src, "g", actortest.TP("recreated", 0), 0)
		src.Update(func(s *stub.State) { s.Groups["g"].Type = "streams" })
		n := startNode(t, t.TempDir(), config.MirrorRefreshInterval+"=600000")
		n.createMirror(src, config.MirrorGroupsSyncInterval+"=3600000")
		n.startTopics(src, "t", "paused", "recreated")
		var got map[string]messages.OffsetSync
		sync := func() bool {
			got = n.FinalOffsetSync(t.Context(), "m", messages.NewerOffsets{})
			return got["t"].Final
		}
		testkit.Eventually(t, sync)
		require.Contains(t, n.Mirrors.OffsetSyncAges(), "m")
		n.awaitRounds(func(r *source.Rounds) bool { // a partition in its first copy holds no offsets back
			c := r.Partitions[actortest.TP("recreated", 0)]
			return !c.Round.IsZero() && !c.FirstCopy
		})

		n.submit(messages.PauseMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "paused"}}})
		commitOnSource(src, "g", at, 11)
		testkit.Eventually(t, sync)
		require.EqualValues(t, 11, n.committedPosition("g", at).Offset)

		src.Update(func(s *stub.State) { s.Topics["recreated"].ID = messages.TopicID{10} })
		commitOnSource(src, "g", at, 17)
		require.True(t, sync(), "the old copy of a recreated topic holds nothing back")
		require.EqualValues(t, 17, n.committedPosition("g", at).Offset)
		for _, topic := range []string{"paused", "recreated"} {
			require.Contains(t, got, topic)
			require.False(t, got[topic].Final, topic)
		}

		src.Intercept(9, func(*stub.Request) stub.Reply { return stub.Reply{Hang: true} })
		require.False(t, sync(), "the source hangs")
		require.GreaterOrEqual(t, n.Mirrors.OffsetSyncAges()["m"], finalSyncTimeout-finalSyncMargin)
		n.stopTopics("t", "paused", "recreated")
		require.Empty(t, n.Mirrors.OffsetSyncAges())
	})
}
