package coordinator

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// TestStateClientAsksTheImagesCoordinator: nobody there is NOT_COORDINATOR, which is
// retried; no topic at all isn't.
func TestStateClientAsksTheImagesCoordinator(t *testing.T) {
	var image atomic.Pointer[metadata.Image]
	image.Store(metadata.EmptyImage())
	bus := &actortest.ScriptedBus{Unserved: map[string]bool{"write.0.5": true}}
	states := NewClient(bus, image.Load, clock.Wall{})
	_, err := states.ReadMirrorStates(t.Context(), "m", nil)
	require.ErrorIs(t, err, messages.ErrCoordinatorNotAvailable)
	image.Store(actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
	_, err = states.WriteMirrorStates(t.Context(), "m", nil)
	require.ErrorIs(t, err, messages.ErrNotCoordinator)
	require.Equal(t, []string{"write.0.5"}, bus.Requested)
}

// TestStateClientLeavesASilentCoordinator: a coordinator that is stopped isn't waited
// for once another node is it.
func TestStateClientLeavesASilentCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var image atomic.Pointer[metadata.Image]
		image.Store(actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
		bus := &actortest.ScriptedBus{Hanging: map[string]bool{"read.0.5": true}, Response: []byte("states")}
		states := NewClient(bus, image.Load, clock.Wall{})
		time.AfterFunc(400*time.Millisecond, func() { image.Store(actortest.MirrorImage(t, "m", messages.DesiredActive, 6, 1)) })
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Hour, errors.New("the deadline was waited for"))
		defer cancel()
		_, err := states.ReadMirrorStates(ctx, "m", nil)
		require.ErrorIs(t, err, messages.ErrNotCoordinator)
		out, err := states.ReadMirrorStates(ctx, "m", nil)
		require.NoError(t, err)
		require.Equal(t, "states", string(out))
	})
}
