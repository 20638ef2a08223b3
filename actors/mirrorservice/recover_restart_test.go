package mirrorservice

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// loseRecords makes an unclean election on the source, which keeps the records below end.
func loseRecords(src *stub.Cluster, end int64) {
	src.Update(func(s *stub.State) {
		p := s.Topics["t"].Partitions[0]
		p.Truncate(end)
		p.Epoch++
	})
}

func (n *testNode) forceRecovery() {
	n.t.Helper()
	request := messages.RecoverMirrorTopics{
		Force: true, By: messages.Requester{Principal: "User:op"}, Mirror: "m", Topics: []string{"t"},
	}
	require.NoError(n.t, n.Recover(n.t.Context(), request)[0].Err)
}

func (n *testNode) logEnd() int64 {
	r, err := n.replicas.Get(actortest.TP("t", 0))
	require.NoError(n.t, err)
	return r.State().End
}

func TestForcedRecoveryOutlastsTheLeaderButNotItsHold(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		dir := t.TempDir()
		n := startNode(t, dir)
		n.createMirror(src)
		n.startTopics(src, "t")
		loseRecords(src, 15)
		n.awaitHold(messages.HoldSourceDiverged, actortest.TP("t", 0))

		src.Broker(0).Down()
		n.forceRecovery()
		require.NoError(t, n.stop())
		n = startNode(t, dir)
		n.awaitState(messages.StateFailed, actortest.TP("t", 0)) // because the source is down
		require.NoError(t, src.Broker(0).Up())
		testkit.Await(t, "the truncation", func() error { return n.matchesSource(src, "t") })

		time.Sleep(5 * time.Second)
		require.NoError(t, n.stop())
		loseRecords(src, 10)
		n = startNode(t, dir)
		n.awaitHold(messages.HoldSourceDiverged, actortest.TP("t", 0))
		require.EqualValues(t, 15, n.logEnd())
	})
}

func TestForcedRecoveryDoesNotCoverAnotherHold(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.Partitions.TopicFault("m", "t", messages.HoldSourceInvalid, "a bad epoch")
		n.awaitHold(messages.HoldSourceInvalid, actortest.TP("t", 0))
		loseRecords(src, 15)
		n.forceRecovery()
		n.awaitHold(messages.HoldSourceDiverged, actortest.TP("t", 0))
		require.EqualValues(t, 20, n.logEnd())
	})
}

func TestExhaustedPartitionRecoversIfTheSourceReturnsDuringARestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		dir := t.TempDir()
		const limit = config.MirrorFailedRetryAttempts + "=2"
		n := startNode(t, dir, limit)
		n.createMirror(src)
		n.startTopics(src, "t")
		require.NoError(t, n.stop())
		src.Broker(0).Down()
		n = startNode(t, dir, limit)
		n.awaitState(messages.StateFailed, actortest.TP("t", 0))
		testkit.Eventually(t, func() bool { return n.Partitions.Get(actortest.TP("t", 0)).Status().Permanent })

		require.NoError(t, n.stop())
		require.NoError(t, src.Broker(0).Up())
		appendToSource(src, 2)
		n = startNode(t, dir, limit)
		testkit.Await(t, "the new records", func() error { return n.matchesSource(src, "t") })
	})
}
