package mirrorservice

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"kagami/actors"
	"kagami/actors/actortest"
	"kagami/cluster/bus"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// holdQuery makes a hook block a query after letting skip others pass. It returns when that query has arrived.
// release lets it continue, and returns when the node has nothing left to do at this time.
func holdQuery(t *testing.T, hook *atomic.Pointer[func()], skip int, cause func()) (release func()) {
	t.Helper()
	arrived := make(chan struct{})
	released := make(chan struct{})
	var block func()
	block = func() {
		if skip > 0 {
			skip--
			hook.Store(&block)
			return
		}
		close(arrived)
		<-released
	}
	hook.Store(&block)
	var causing sync.WaitGroup
	causing.Go(cause)
	<-arrived
	release = sync.OnceFunc(func() {
		close(released)
		causing.Wait()
		synctest.Wait()
	})
	t.Cleanup(release)
	return release
}

// electCoordinator begins a new epoch of the mirror's coordinator, and returns it.
func (n *testNode) electCoordinator() int32 {
	n.t.Helper()
	states := n.store.Image().Topic(messages.MirrorStateTopic)
	change := wire.NewPtrPartitionChangeRecord()
	change.TopicID = states.ID
	change.PartitionID = messages.CoordinatorShard("m", int32(len(states.Partitions)))
	change.Leader = 1
	_, err := n.store.Append(n.t.Context(), []metadata.Record{change}, messages.Requester{})
	require.NoError(n.t, err)
	synctest.Wait()
	return actors.MirrorCoordinator(n.store.Image(), "m").LeaderEpoch
}

// offsetOfG returns the request's part that moves the group "g" from offset 5 in the first partition of "t".
func offsetOfG(offset int64) []*pb.GroupOffsets {
	return []*pb.GroupOffsets{{Group: "g", Offsets: []*pb.GroupOffset{{Topic: "t", Offset: offset, Was: 5}}}}
}

// follow stores an offset of the group "g", as a coordinator with the given epoch would.
func (n *testNode) follow(method bus.Method[*pb.FollowGroups, *pb.FollowedGroups], epoch int32, offset int64) error {
	n.t.Helper()
	res, err := method.Call(n.t.Context(), n.config.Bus, 1, &pb.FollowGroups{
		Mirror: "m", CoordinatorEpoch: epoch, Groups: offsetOfG(offset),
	})
	require.NoError(n.t, err)
	return res.GetGroups()[0].GetStatus().Err()
}

// The held sync looks up the group's offset only after the successor has written it, so comparing them does not help.
func TestFormerCoordinatorCannotChangeGroupOffset(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		tp := actortest.TP("t", 0)
		commitOnSource(src, "g", tp, 5)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitPosition("g", tp, 5)

		release := holdQuery(t, &n.beforeGroupQuery, 0, func() {})
		commitOnSource(src, "g", tp, 12)
		epoch := n.electCoordinator()
		require.ErrorIs(t, n.follow(actors.FollowGroups, epoch+1, 10), bus.ErrNotReady,
			"an epoch that this node does not know yet")
		require.NoError(t, n.follow(actors.FollowGroups, epoch, 9))
		release()
		require.EqualValues(t, 9, n.committedPosition("g", tp).Offset)
		n.awaitPosition("g", tp, 12)
	})
}

func TestFormerCoordinatorCannotChangeShareStartOffset(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		tp := actortest.TP("t", 0)
		setSourceShareOffsets(src, "g", map[messages.TopicPartition]int64{tp: 5})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Await(t, "the first offset", func() error { return n.checkShareStartOffset("g", tp, 5) })
		synctest.Wait()

		// In flight from the group's coordinator to the state's.
		release := holdQuery(t, &n.beforeShareQuery, 1, func() {})
		setSourceShareOffsets(src, "g", map[messages.TopicPartition]int64{tp: 12})
		require.NoError(t, n.follow(actors.FollowShares, n.electCoordinator(), 9))
		release()
		require.NoError(t, n.checkShareStartOffset("g", tp, 9))
		testkit.Await(t, "the next offset", func() error { return n.checkShareStartOffset("g", tp, 12) })
	})
}

func TestFormerCoordinatorCannotCommitFinalOffsets(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		tp := actortest.TP("t", 0)
		commitOnSource(src, "g", tp, 5)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitPosition("g", tp, 5)
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, tp)
		synctest.Wait()

		var stale error
		release := holdQuery(t, &n.beforeGroupQuery, 0, func() {
			_, stale = n.Mirrors.CommitFinalOffsets(t.Context(), "m", offsetOfG(3))
		})
		n.electCoordinator()
		_, err := n.Mirrors.CommitFinalOffsets(t.Context(), "m", offsetOfG(9))
		require.NoError(t, err)
		release()
		require.ErrorIs(t, stale, messages.ErrFencedLeaderEpoch)
		require.EqualValues(t, 9, n.committedPosition("g", tp).Offset)
	})
}
