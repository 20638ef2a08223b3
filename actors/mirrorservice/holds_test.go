package mirrorservice

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// checkOnHold returns nil if the partition is FAILED, its automatic retries are suspended and its
// error text contains reason.
func (n *testNode) checkOnHold(tp messages.TopicPartition, reason string) error {
	if err := n.inState(messages.StateFailed, tp); err != nil {
		return err
	}
	st := n.Partitions.Get(tp).Status()
	if !st.NextRetry.IsZero() || st.Hold == "" || !strings.Contains(st.Error, reason) {
		return fmt.Errorf("%s: cause %s, retry at %v, error %q", tp, st.Cause, st.NextRetry, st.Error)
	}
	return nil
}

func withReverseMirror(state messages.State) func(*stub.State) {
	return func(s *stub.State) {
		s.Versions = stub.VersionsWithMirrors()
		s.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
			stub.Mirror("back", state, map[messages.TopicPartition]int32{actortest.TP("t", 0): messages.NoEpoch}),
		}
	}
}

// A partition fails if the source is mirroring the same topic back. The partition resumes when the
// source stops mirroring the topic, even if the node has restarted in between.
func TestMirroringResumesWhenLoopEnds(t *testing.T) {
	t.Parallel()
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprintf("restart=%t", restart), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				dir := t.TempDir()
				src := stubSource(t, 1, 1)
				src.Update(withReverseMirror(messages.StateMirroring))
				n := startNode(t, dir)
				n.createMirror(src)
				n.submit(messages.StartMirrorTopics{
					Mirror: "m",
					Topics: []messages.MirrorTopic{{Name: "t", ID: messages.TopicID{1, 2, 3}, NumPartitions: 1}},
				})
				held := func() error { return n.checkOnHold(actortest.TP("t", 0), "mirror back") }
				testkit.Await(t, "held", held)
				if restart {
					require.NoError(t, n.stop())
					n = startNode(t, dir)
					testkit.Await(t, "held again", held)
				}
				require.NoError(t, n.refresh())
				require.NoError(t, n.refresh())
				testkit.Await(t, "still held", held)
				src.Update(withReverseMirror(messages.StateStopped))
				testkit.Await(t, "mirroring continues", func() error { return n.matchesSource(src, "t") })
				require.Zero(t, n.Partitions.Get(actortest.TP("t", 0)).Status().RetryAttempt)
			})
		})
	}
}

// A partition whose source topic was recreated is still FAILED after a node restart. It resumes,
// without waiting for a retry timer, when the source has the original topic id again.
func TestHoldSurvivesRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		src := stubSource(t, 1, 1)
		n := startNode(t, dir)
		n.createMirror(src)
		n.startTopics(src, "t")
		old := messages.TopicID{1, 2, 3}
		recreated := messages.TopicID{9, 9}
		src.Update(func(s *stub.State) { s.Topics["t"].ID = recreated })
		held := func() error { return n.checkOnHold(actortest.TP("t", 0), recreated.String()) }
		testkit.Await(t, "held", held)
		require.NoError(t, n.stop())
		n = startNode(t, dir, config.MirrorFailedRetryInitial+"=600000", config.MirrorFailedRetryMax+"=600000")
		testkit.Await(t, "held again", held)
		src.Update(func(s *stub.State) { s.Topics["t"].ID = old })
		appendToSource(src, 3)
		testkit.Await(t, "mirroring resumes", func() error { return n.matchesSource(src, "t") })
	})
}

// While a partition's leader moves on the source, no source broker reports the partition's last
// mirror epoch. The failback must then retry the lookup. If it concluded that the source never
// mirrored the partition, it would truncate the entire log.
func TestFailbackWhileTheSourceMovesALeader(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, actortest.TP("t", 0))
		r, err := n.config.Replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		end := r.Log().End()
		listing := func(lastMirrorEpochs map[messages.TopicPartition]int32) func(*stub.State) {
			return func(s *stub.State) {
				s.Versions = stub.VersionsWithMirrors()
				s.Topics["t"].Configs[messages.MirrorNameConfig] = "m.stopped"
				s.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
					stub.Mirror("m", messages.StateStopped, lastMirrorEpochs),
				}
			}
		}
		src.Update(listing(nil))
		n.submit(messages.StartMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t", NumPartitions: 1}}})
		testkit.Await(t, "first attempt fails with a retry scheduled", func() error {
			if h := n.Partitions.Get(actortest.TP("t", 0)); h == nil || h.Status().RetryAttempt == 0 ||
				h.Status().Permanent {
				return errors.New("not yet")
			}
			return nil
		})
		require.Equal(t, end, r.Log().End())
		lastMirrorEpoch := int32(0)
		src.Read(func(s *stub.State) { lastMirrorEpoch = s.Topics["t"].Partitions[0].Epoch })
		src.Update(listing(map[messages.TopicPartition]int32{actortest.TP("t", 0): lastMirrorEpoch}))
		testkit.Await(t, "mirroring continues", func() error { return n.matchesSource(src, "t") })
		truncation := n.Partitions.Get(actortest.TP("t", 0)).Status().TruncatedRecords
		require.LessOrEqual(t, truncation, int64(1),
			fmt.Sprint("only the MIRROR_PID_RESET marker may be truncated, not ", truncation, " records"))
	})
}
