package mirrorservice

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/actors/mirror/syncrun"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func setSourceShareOffsets(src *stub.Cluster, group string, starts map[messages.TopicPartition]int64) {
	src.Update(func(s *stub.State) {
		s.Versions[90] = stub.Range{}
		g := &stub.Group{Type: "share", State: "Empty", Offsets: map[messages.TopicPartition]stub.GroupOffset{}}
		for tp, o := range starts {
			g.Offsets[tp] = stub.GroupOffset{Offset: o}
		}
		s.Groups[group] = g
	})
}

// checkShareStartOffset returns nil if the share group has the given start offset.
func (n *testNode) checkShareStartOffset(group string, tp messages.TopicPartition, want int64) error {
	_, states, err := n.shares.DescribeOffsets(n.t.Context(), group)
	got := messages.NoOffset
	key := groups.ShareKey{Group: group, Topic: n.store.Image().Topic(tp.Topic).ID, Partition: tp.Partition}
	if s, ok := states[key]; ok {
		got = s.Start
	}
	if err == nil && got != want {
		err = fmt.Errorf("share group %s begins at %d of %s, want %d", group, got, tp, want)
	}
	return err
}

// The copied start offsets of a share group stay within the local log's offset range, survive a
// restart and no longer change after the topic is stopped.
func TestShareStartOffsetsAreSynced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 3)
		src.Update(func(s *stub.State) { s.NewTopic("not-mirrored", messages.TopicID{9}, 1) })
		setSourceShareOffsets(src, "s", map[messages.TopicPartition]int64{
			actortest.TP("t", 0): 7, actortest.TP("t", 1): 0, actortest.TP("t", 2): 500,
			actortest.TP("not-mirrored", 0): 1,
		})
		setSourceShareOffsets(src, "other-kind-here", map[messages.TopicPartition]int64{actortest.TP("t", 0): 7})
		dir := t.TempDir()
		n := startNode(t, dir)
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Await(t, "s", func() error {
			return errors.Join(n.checkShareStartOffset("s", actortest.TP("t", 0), 7),
				n.checkShareStartOffset("s", actortest.TP("t", 1), 0),
				n.checkShareStartOffset("s", actortest.TP("t", 2), 20))
		})
		testkit.Await(t, "the second group", func() error {
			return n.checkShareStartOffset("other-kind-here", actortest.TP("t", 0), 7)
		})
		listed, err := n.groups.List(t.Context())
		require.NoError(t, err)
		for _, l := range listed {
			require.Equal(t, groups.TypeShare, l.Type)
		}
		require.NoError(t, n.shares.Delete(t.Context(), "other-kind-here"))
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, actortest.TP("t", 0), actortest.TP("t", 1), actortest.TP("t", 2))
		setSourceShareOffsets(src, "s", map[messages.TopicPartition]int64{actortest.TP("t", 0): 3})
		require.NoError(t, n.stop())
		n = startNode(t, dir)
		n.awaitSync()
		testkit.Await(t, "start offset unchanged", func() error {
			return n.checkShareStartOffset("s", actortest.TP("t", 0), 7)
		})

		image := n.store.Image()
		had, err := n.shares.DeleteOffsets(t.Context(), "s", []messages.TopicID{image.Topic("t").ID})
		require.NoError(t, err)
		require.True(t, had[image.Topic("t").ID])
		require.NoError(t, n.checkShareStartOffset("s", actortest.TP("t", 0), messages.NoOffset))
		require.NoError(t, n.shares.Delete(t.Context(), "s"))
		_, _, err = n.shares.DescribeOffsets(t.Context(), "s")
		require.ErrorIs(t, err, messages.ErrUnknownGroup)
	})
}

// A deletion first removes the partitions from the group and then deletes their states. A member that
// joins in between must not be assigned a partition whose state is about to be deleted.
func TestShareMemberJoinsDuringDeletion(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		commitOnSource(src, "g", actortest.TP("t", 0), 5)
		n.awaitPosition("g", actortest.TP("t", 0), 5) // creates __consumer_offsets
		topic := n.store.Image().Topic("t").ID
		for group, remove := range map[string]func(string) error{
			"offsets": func(group string) error {
				_, err := n.shares.DeleteOffsets(t.Context(), group, []messages.TopicID{topic})
				return err
			},
			"group": func(group string) error { return n.shares.Delete(t.Context(), group) },
		} {
			key := groups.ShareKey{Group: group, Topic: topic}
			testkit.Await(t, "the group", func() error {
				return n.shares.Alter(t.Context(), group, []groups.ShareSet{{Key: key}})
			})
			heartbeat := groups.ShareHeartbeat{Group: group, Member: "m", Topics: []string{"t"}}
			joined := make(chan *groups.ShareHeartbeatResponse, 1)
			n.beforeShareQuery.Store(new(func() { joined <- n.shares.Heartbeat(t.Context(), heartbeat) }))
			require.NoError(t, remove(group))

			heartbeat.Epoch = (<-joined).Epoch
			response := n.shares.Heartbeat(t.Context(), heartbeat)
			require.NoError(t, response.Err)
			require.Len(t, response.Assigned, 1, group)
			_, err := n.shares.Load(t.Context(), key)
			require.NoError(t, err, group)
		}
	})
}

// The offset sync must leave a local group alone if it is a consumer group and the source's group
// of the same name is a share group, or vice versa.
func TestOffsetSyncSkipsGroupsOfDifferentType(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		commitOnSource(src, "a", actortest.TP("t", 0), 5)
		n.awaitPosition("a", actortest.TP("t", 0), 5)
		setSourceShareOffsets(src, "a", map[messages.TopicPartition]int64{actortest.TP("t", 0): 9})
		setSourceShareOffsets(src, "b", map[messages.TopicPartition]int64{actortest.TP("t", 0): 9})
		testkit.Await(t, "b", func() error { return n.checkShareStartOffset("b", actortest.TP("t", 0), 9) })
		commitOnSource(src, "c", actortest.TP("t", 0), 5)
		src.Update(func(s *stub.State) { s.Groups["b"] = s.Groups["c"] }) // "b" becomes a consumer group on the source
		n.awaitPosition("c", actortest.TP("t", 0), 5)
		n.awaitSync()
		require.Equal(t, int64(5), n.committedPosition("a", actortest.TP("t", 0)).Offset)
		require.NoError(t, n.checkShareStartOffset("b", actortest.TP("t", 0), 9))
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.ShareGroups))
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.Groups))
	})
}

// A source without share groups causes one warning and no sync errors.
func TestSourceWithoutShareGroupsWarnsOnce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		commitOnSource(src, "g", actortest.TP("t", 0), 5)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitPosition("g", actortest.TP("t", 0), 5)
		n.awaitSync()
		require.Len(t,
			n.logs.FilterMessage("share group offsets are not synced because the source does not support them").All(),
			1)
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.ShareGroups))
	})
}
