package actors

import (
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/test/testkit"
)

func TestRunningListsActorsOfAnyKindUntilTheyStop(t *testing.T) {
	system := NewSystem(zap.NewNop())
	defer system.Shutdown()
	idle := actor.PropsFromFunc(func(actor.Context) {})
	parent := system.Root.SpawnPrefix(actor.PropsFromFunc(func(c actor.Context) {
		if name, ok := c.Message().(string); ok {
			c.Respond(c.SpawnPrefix(idle, name))
		}
	}), Name("parent", "dr"))
	require.NoError(t, system.Root.RequestFuture(parent, Name("child", "dr", "1-0"), testkit.Timeout).Wait())
	_, err := system.Root.SpawnNamed(idle, "single")
	require.NoError(t, err)
	unnamed := system.Root.Spawn(idle)
	require.ElementsMatch(t, []string{"parent/dr", "child/dr/1-0", "single", unnamed.Id}, Running(system))

	require.NoError(t, system.Root.StopFuture(parent).Wait())
	require.ElementsMatch(t, []string{"single", unnamed.Id}, Running(system))
}

func TestNamesOfActorsTellTheirKindAndMirror(t *testing.T) {
	for name, want := range map[string][2]string{
		"state-batcher":    {"state-batcher", ""},
		"groups-17":        {"groups", ""},
		"target/17":        {"target", "17"},
		"partition/dr/t-0": {"partition", "dr"},
	} {
		kind, mirror := ParseName(name)
		require.Equal(t, want, [2]string{kind, mirror}, name)
	}
}
