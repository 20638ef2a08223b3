package mirrorservice

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/messages"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestTargetLagLeavesOutAnOffsetJump(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Await(t, "t copied", func() error { return n.matchesSource(src, "t") })
		tp := actortest.TP("t", 0)
		r, err := n.replicas.Get(tp)
		require.NoError(t, err)
		copied := r.Log().End()
		n.submit(messages.StopMirrorTopics{
			Mirror: "m", Patterns: []string{"t"}, AtMillis: time.Now().UnixMilli(), OffsetJump: true,
		})
		n.awaitState(messages.StateStopped, tp)

		end := r.Log().End()
		require.GreaterOrEqual(t, end, copied+10_000)
		require.EqualValues(t, 2, n.countUnsent(tp, copied-2, end))
		require.Zero(t, n.countUnsent(tp, copied, end))
	})
}
