package mirror

import (
	"sync/atomic"
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
)

func TestRequestReachesActorOfRecreatedMirror(t *testing.T) {
	system := actor.NewActorSystem()
	defer system.Shutdown()
	var current atomic.Pointer[actor.PID]
	recreated := system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		if _, ok := c.Message().(sourceRequest); ok {
			c.Respond(sourceResponse{})
		}
	}))
	current.Store(system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		if _, ok := c.Message().(sourceRequest); ok {
			current.Store(recreated)
			c.Stop(c.Self())
		}
	})))
	cli := Client{System: system, Mirror: func(string) *actor.PID { return current.Load() }, Clock: clock.Wall{}}

	_, err := cli.Source(t.Context(), "m")
	require.NoError(t, err)

	require.NoError(t, system.Root.StopFuture(recreated).Wait())
	_, err = cli.Source(t.Context(), "m")
	require.ErrorIs(t, err, errMirrorStopped, "an actor without a successor")
}
