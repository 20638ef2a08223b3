package mirrorservice

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/messages"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// mirrorThenStopSource mirrors the 20 records of t-0, then takes the source down.
func mirrorThenStopSource(t *testing.T) (n *testNode, progress func(*testNode) messages.Progress) {
	t.Helper()
	src := stubSource(t, 1, 1)
	n = startNode(t, t.TempDir())
	n.createMirror(src)
	n.startTopics(src, "t")
	n.awaitState(messages.StateMirroring, actortest.TP("t", 0))
	progress = func(n *testNode) messages.Progress {
		return n.Partitions.Get(actortest.TP("t", 0)).Lag().Snapshot().Progress
	}
	testkit.Eventually(t, func() bool { return progress(n).CompleteAt != 0 })
	src.Broker(0).Down()
	return n, progress
}

func TestProgressSurvivesRestartAndStop(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n, progress := mirrorThenStopSource(t)
		before := progress(n)
		require.NoError(t, n.stop())
		down := time.Now()

		n = startNode(t, n.dir)
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, actortest.TP("t", 0))
		stopped := progress(n)
		require.WithinRange(t, time.UnixMilli(stopped.CompleteAt), time.UnixMilli(before.CompleteAt), down)
		require.Equal(t, []int64{0, 21}, []int64{stopped.Lag(), stopped.LocalWritesFrom})
		require.NoError(t, n.stop())

		require.NoError(t, os.WriteFile(n.config.ProgressFile, []byte("damaged"), 0o600))
		n = startNode(t, n.dir)
		n.awaitState(messages.StateStopped, actortest.TP("t", 0))
		require.Equal(t, stopped, progress(n))
	})
}
