package history

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/messages"
	"kagami/persistence/metadata/changes"
)

func TestTextsThatEarlierBuildsHaveStoredAreUnderstood(t *testing.T) {
	type meaning struct{ desired, recovery, forced bool }
	for cause, want := range map[fsm.StoredCause]meaning{
		"desired active (start)":    {desired: true},
		"desired paused (pause)":    {desired: true},
		"desired stopped (stop)":    {desired: true},
		"recover (recover)":         {recovery: true},
		"recover --force (recover)": {recovery: true, forced: true},
		"stop done (finish-stop)":   {},
	} {
		require.Equal(t, want, meaning{cause.FollowsDesiredState(), cause.IsRecovery(), cause.IsForced()}, cause)
	}
	require.Equal(t, "--force", changes.OptionsOfStart("--force topic created, id x, partitions: 1"))
	require.True(t, messages.Requester{RequestID: "unclean-election-at-offset-2"}.IsUncleanElection())
}
