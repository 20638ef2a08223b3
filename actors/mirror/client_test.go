package mirror

import (
	"sync/atomic"
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"

	"kagami/fetch"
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
	cli := Client{System: system, Mirror: func(string) *actor.PID { return current.Load() }, Clock: clock.Wall{}}
	for name, end := range map[string]func(actor.Context){
		"stops":   func(c actor.Context) { c.Stop(c.Self()) },
		"refuses": func(c actor.Context) { c.Respond(sourceResponse{err: fetch.ErrClosed}) },
	} {
		current.Store(system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
			if _, ok := c.Message().(sourceRequest); ok {
				current.Store(recreated)
				end(c)
			}
		})))
		_, err := cli.Source(t.Context(), "m")
		require.NoError(t, err, "the old actor %s", name)
	}

	require.NoError(t, system.Root.StopFuture(recreated).Wait())
	_, err := cli.Source(t.Context(), "m")
	require.Error(t, err, "an actor without a successor")
}
