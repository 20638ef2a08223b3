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

// The client returns NOT_COORDINATOR if no node serves the mirror's __mirror_state partition, and
// COORDINATOR_NOT_AVAILABLE if that topic does not exist.
func TestClientAddressesCurrentCoordinator(t *testing.T) {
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
	_, err = states.ReadMirrorStates(t.Context(), "m", nil)
	require.ErrorIs(t, err, messages.ErrNotCoordinator, "a coordinator that stops sends an empty response")
}

func TestClientAbandonsUnresponsiveCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var image atomic.Pointer[metadata.Image]
		image.Store(actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
		bus := &actortest.ScriptedBus{Hanging: map[string]bool{"read.0.5": true}, Response: []byte("states")}
		states := NewClient(bus, image.Load, clock.Wall{})
		time.AfterFunc(400*time.Millisecond, func() {
			image.Store(actortest.MirrorImage(t, "m", messages.DesiredActive, 6, 1))
		})
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Hour,
			errors.New("the request waited for its full deadline"))
		defer cancel()
		_, err := states.ReadMirrorStates(ctx, "m", nil)
		require.ErrorIs(t, err, messages.ErrNotCoordinator)
		out, err := states.ReadMirrorStates(ctx, "m", nil)
		require.NoError(t, err)
		require.Equal(t, "states", string(out))
	})
}
