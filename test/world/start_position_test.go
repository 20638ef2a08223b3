package world

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/virtual"
)

func TestStartPositionIsUsedOnlyOnce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, interval: time.Second})
		w.wait(5 * time.Second)
		red.stop()
		w.b.apply([]string{"mistyped"}, "mirror.start.position=latest")
		w.wait(5 * time.Second)
		w.protectFrom("latest")
		w.wait(5 * time.Second)
		require.Empty(t, w.b.read(red.input()).readable)
		require.NotContains(t, w.b.mustRun("topic describe %s", red.input()).out, "mirror.configs.pending")

		w.b.deleteTopic(red.input()) // leaves the mirror without topics for a moment
		w.wait(5 * time.Second)
		require.Len(t, w.b.read(red.input()).readable, len(w.a.read(red.input()).readable))
	})
}
