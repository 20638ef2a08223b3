package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestStoredDetailsOfEntriesDoNotChange(t *testing.T) {
	const failover = "the failover at 1970-01-01T00:00:02.500Z "
	const former = "the former target 7 has these records, and "
	stop := messages.TopicStop{At: 2500, RewindTo: 1000}
	require.Equal(t, failover+"rolled back to the consistent point of 1970-01-01T00:00:01Z", rollbackDetail(stop, 1000))
	require.Equal(t, failover+"rewound the topic to 1970-01-01T00:00:01Z", rewindDetail(stop))
	require.Equal(t, former+"the log is refilled from here", reversalDetail(messages.TopicReversal{ID: "7"}, true))
	require.Equal(t, "the unfinished copy that a stop has merged with the entry 7", unfinishedCopyDetail("7"))
}

func TestStoredErrorOfARewindIsRecognized(t *testing.T) {
	require.True(t, messages.IsRewindError("roll back: the log cannot reach the restore point: it is damaged"))
	require.True(t, messages.IsRewindError(messages.RewindError(errNoRestorePoint).Error()))
	require.False(t, messages.IsRewindError("seal: the disk is full"))
}
