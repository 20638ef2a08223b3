package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

func TestFailedCommitOfMirroredOffsetsReportsItsCause(t *testing.T) {
	for _, request := range []groups.Request{groups.Follow{}, groups.Clamp{}, groups.SkipMarkers{}} {
		_, err := commitOutcome(groups.ErrorResponse(request, messages.ErrNotCoordinator))
		require.ErrorIs(t, err, messages.ErrNotCoordinator, "%T", request)
	}
}
