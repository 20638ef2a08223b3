package cut

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// The transactions that a partition forgets when it starts over may have written to any partition of its set.
func TestSetWaitsUntilAllOfItHasPassedTheUnknownHistoryOfOnePartition(t *testing.T) {
	fast := messages.TopicPartition{Topic: "t"}
	slow := messages.TopicPartition{Topic: "t", Partition: 1}
	tracker := NewTracker(nil, nil, func(messages.TopicPartition) bool { return true })
	advance := func(at, end int64) Result {
		tracker.AddSweep(at, map[messages.TopicPartition]int64{fast: end, slow: end})
		result, err := tracker.Advance()
		require.NoError(t, err)
		return result
	}
	tracker.AddReport(fast, Report{Joined: true, End: 10})
	tracker.AddReport(slow, Report{Joined: true, End: 10})
	require.Contains(t, advance(1000, 10).Point, "t")

	tracker.AddReport(fast, Report{Joined: true, End: 20})
	require.Equal(t, []string{"t"}, advance(2000, 20).Waiting)

	tracker.AddReport(slow, Report{End: 20})
	require.EqualValues(t, 3000, advance(3000, 20).Point["t"].At)
}
