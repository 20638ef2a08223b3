package guest

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

type replaceableImage struct {
	Store
	current atomic.Pointer[metadata.Image]
}

func (r *replaceableImage) Image() *metadata.Image { return r.current.Load() }

func imageAfterStart(t *testing.T, node messages.NodeID) *metadata.Image {
	t.Helper()
	record := metadata.NodeRecord(messages.Node{ID: node, Incarnation: messages.NewTopicID()})
	delta, err := metadata.EmptyImage().Apply(0, []metadata.Record{record})
	require.NoError(t, err)
	return delta.New
}

func TestCallEndsWhenItsNodeRestartsWithoutCountingAsDown(t *testing.T) {
	const lost bus.Method[struct{}, struct{}] = "guest.lost"
	buses := bustest.OpenNodes(t, 2, nil)
	store := &replaceableImage{}
	store.current.Store(imageAfterStart(t, 2))
	restarted := imageAfterStart(t, 2)
	bustest.Handle(t, buses[2], lost.Route(func(context.Context, struct{}) (struct{}, error) {
		store.current.Store(restarted)
		<-t.Context().Done()
		return struct{}{}, nil
	}))
	isLive := func(messages.NodeID) bool { return true }
	s := &Service{Config: Config{Node: 1, Bus: buses[1], Store: store, Clock: clock.Wall{}, IsLive: isLive}}
	_, err := CallNode(bustest.Context(t), s, lost, 2, struct{}{})
	require.ErrorIs(t, err, errNodeDown)
}
