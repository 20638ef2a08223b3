package target

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRemovedTargetKeepsTheUsableCopyUntilTheSourceIsReadAgain(t *testing.T) {
	removals := seenRemovals{}
	require.False(t, removals.isOutdated("1", 9_000, time.Unix(10, 0)))
	require.False(t, removals.isOutdated("1", 9_000, time.Unix(60, 0)))
	require.True(t, removals.isOutdated("1", 11_000, time.Unix(62, 0)))
	require.False(t, removals.isOutdated("2", 11_000, time.Unix(64, 0)))
}
