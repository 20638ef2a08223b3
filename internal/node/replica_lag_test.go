package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/messages"
)

// A node is in sync whenever it has reached the position that was the shard's end
// replica.lag.time.max.ms ago.
func TestReplicaLag(t *testing.T) {
	const lag = 800 * time.Millisecond
	heartbeat := func(applied uint64) membership.Beat {
		return membership.Beat{Shards: []journal.ShardProgress{{Shard: 3, Applied: applied}}}
	}
	var l replicaLag
	now := time.Unix(100, 0)
	mark := func(after time.Duration, leader, follower uint64) {
		now = now.Add(after)
		l.record(now, lag, map[messages.NodeID]membership.Beat{1: heartbeat(leader), 2: heartbeat(follower)})
	}
	require.True(t, l.reached(heartbeat(0), 3), "nothing is known yet")
	mark(0, 10, 5)
	for range 7 {
		mark(lag/8, 20, 5)
		require.True(t, l.reached(heartbeat(5), 3), "still within the allowed lag")
	}
	mark(lag/8, 20, 5)
	require.False(t, l.reached(heartbeat(5), 3))
	require.False(t, l.reached(membership.Beat{}, 3), "the heartbeat does not report the shard")
	require.True(t, l.reached(heartbeat(10), 3), "reached the end of one lag period ago")
	require.True(t, l.reached(heartbeat(20), 3))
	require.True(t, l.reached(heartbeat(5), 4), "a shard without messages")
	mark(lag/8, 30, 5)
	require.False(t, l.reached(heartbeat(10), 3), "the required position advances")
	require.True(t, l.reached(heartbeat(20), 3))
	mark(10*lag, 30, 30)
	require.True(t, l.reached(heartbeat(30), 3))
	require.LessOrEqual(t, len(l.samples), lagSamples+2)
}
