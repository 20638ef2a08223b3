package target

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/feed"
	"kagami/messages"
)

func TestOnlyALargeIdleFeedSlowsDown(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	reading := func(partitions int32, firstLimit int64) *feed.Logs {
		logs := &feed.Logs{Began: now, Of: map[messages.TopicPartition]feed.Log{}}
		for n := range partitions {
			logs.Of[messages.TopicPartition{Partition: n}] = feed.Log{}
		}
		logs.Of[messages.TopicPartition{}] = feed.Log{Limit: firstLimit}
		return logs
	}
	var p pace
	require.False(t, p.noteLogs(reading(400, 0), reading(400, 0)))
	require.False(t, p.isIdle(now))

	require.False(t, p.noteLogs(reading(5000, 0), reading(5000, 0)))
	require.True(t, p.isIdle(now))
	require.Less(t, p.interval(now), feed.ViewAgeMax, "the guest may register only shortly after a decision")

	require.True(t, p.noteLogs(reading(5000, 0), reading(5000, 1)))
	require.False(t, p.isIdle(now))
	require.True(t, p.isIdle(now.Add(idleAfter)))
}
