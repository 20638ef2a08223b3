package mirroring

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
)

// held is nil when the partition waits for people: FAILED with a reason, without
// a retry.
func (n *mirrorNode) held(tp messages.TopicPartition, reason string) error {
	if err := n.in(messages.StateFailed, tp); err != nil {
		return err
	}
	st := n.Partitions.Get(tp).Status()
	if !st.NextRetry.IsZero() || st.Hold == "" || !strings.Contains(st.Error, reason) {
		return fmt.Errorf("%s: cause %s, retry at %v, error %q", tp, st.Cause, st.NextRetry, st.Error)
	}
	return nil
}

func loopOf(state messages.State) func(*stub.State) {
	return func(s *stub.State) {
		s.Versions = stub.VersionsWithMirrors()
		s.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
			stub.Mirror("back", state, map[messages.TopicPartition]int32{actortest.TP("t", 0): messages.NoEpoch}),
		}
	}
}

// A partition that a loop holds goes on by itself when the loop ends, also if the
// node ended and began again meanwhile (OP-35).
func TestOP35LoopEnds(t *testing.T) {
	t.Parallel()
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprintf("restart=%t", restart), func(t *testing.T) {
			dir := t.TempDir()
			src := stubSource(t, 1, 1)
			src.Update(loopOf(messages.StateMirroring))
			n := startMirrorNode(t, dir)
			n.create(src)
			n.submit(messages.StartMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t", ID: messages.TopicID{1, 2, 3}, NumPartitions: 1}}})
			held := func() error { return n.held(actortest.TP("t", 0), "mirror back") }
			n.await("held", held)
			if restart {
				require.NoError(t, n.stop())
				n = startMirrorNode(t, dir)
				n.await("held again", held)
			}
			require.NoError(t, n.refresh())
			require.NoError(t, n.refresh())
			n.await("still held", held)
			src.Update(loopOf(messages.StateStopped))
			n.await("goes on", func() error { return n.equal(src, "t") })
			require.Zero(t, n.Partitions.Get(actortest.TP("t", 0)).Status().RetryAttempt)
		})
	}
}

// What held a partition is judged again after a restart: a topic that was made
// anew is held at once, whatever the stored counter says, and goes on when the old
// id is back.
func TestC11HeldOverARestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	src := stubSource(t, 1, 1)
	n := startMirrorNode(t, dir)
	n.create(src)
	n.begin(src, "t")
	old, anew := messages.TopicID{1, 2, 3}, messages.TopicID{9, 9}
	src.Update(func(s *stub.State) { s.Topics["t"].ID = anew })
	held := func() error { return n.held(actortest.TP("t", 0), anew.String()) }
	n.await("held", held)
	require.NoError(t, n.stop())
	n = startMirrorNode(t, dir, config.MirrorFailedRetryInitial+"=600000", config.MirrorFailedRetryMax+"=600000")
	n.await("held again", held)
	src.Update(func(s *stub.State) { s.Topics["t"].ID = old })
	grow(src, 3)
	n.await("well again", func() error { return n.equal(src, "t") })
}

// While a source of several nodes moves the leader of a partition that it mirrors
// itself, none of them lists it. A start that took this for "never mirrored there"
// would cut the log to nothing.
func TestFailbackWhileTheSourceMovesALeader(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 1)
	n := startMirrorNode(t, t.TempDir())
	n.create(src)
	n.begin(src, "t")
	n.halt("t")
	n.awaitIn(messages.StateStopped, actortest.TP("t", 0))
	r, err := n.config.Replicas.Get(actortest.TP("t", 0))
	require.NoError(t, err)
	end := r.Log().End()
	listing := func(lmes map[messages.TopicPartition]int32) func(*stub.State) {
		return func(s *stub.State) {
			s.Versions = stub.VersionsWithMirrors()
			s.Topics["t"].Configs[messages.MirrorNameConfig] = "m.stopped"
			s.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{stub.Mirror("m", messages.StateStopped, lmes)}
		}
	}
	src.Update(listing(nil))
	n.submit(messages.StartMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t", NumPartitions: 1}}})
	n.await("failed once, to be tried again", func() error {
		if h := n.Partitions.Get(actortest.TP("t", 0)); h == nil || h.Status().RetryAttempt == 0 || h.Status().Permanent {
			return errors.New("not yet")
		}
		return nil
	})
	require.Equal(t, end, r.Log().End())
	lme := int32(0)
	src.Read(func(s *stub.State) { lme = s.Topics["t"].Partitions[0].Epoch })
	src.Update(listing(map[messages.TopicPartition]int32{actortest.TP("t", 0): lme}))
	n.await("goes on", func() error { return n.equal(src, "t") })
	cut := n.Partitions.Get(actortest.TP("t", 0)).Status().CutRecords
	require.LessOrEqual(t, cut, int64(1), fmt.Sprint("only the MIRROR_PID_RESET of the stop goes, not ", cut, " records"))
}
