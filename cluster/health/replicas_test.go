package health

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/messages"
)

func TestReplicaStatusIsDerivedFromHeartbeat(t *testing.T) {
	key := messages.PartitionKey{TopicID: messages.TopicID{3}, CreatedAt: 9, Partition: 2}
	other := messages.PartitionKey{TopicID: messages.TopicID{3}, CreatedAt: 9, Partition: 1}
	shard := journal.Layout(0b1111).ShardOf(key)
	named := func(keys ...messages.PartitionKey) (out []byte) {
		for _, k := range keys {
			out = append(out, k.TopicID[:]...)
			out = binary.BigEndian.AppendUint64(out, uint64(k.CreatedAt))
			out = binary.BigEndian.AppendUint32(out, uint32(k.Partition))
		}
		return out
	}
	at := func(applied uint64) []journal.ShardProgress {
		out := []journal.ShardProgress{
			{Shard: 0, Applied: 1000}, {Shard: 1, Applied: 1000}, {Shard: 2, Applied: 1000}, {Shard: 3, Applied: 1000},
		}
		out[shard].Applied = applied
		return out
	}
	for name, row := range map[string]struct {
		heartbeat membership.Heartbeat
		live      bool
		want      ReplicaReport
	}{
		"there": {
			membership.Heartbeat{Shards: at(50)}, true, ReplicaReport{Live: true, Applied: true},
		},
		"further": {
			membership.Heartbeat{Shards: at(51)}, true, ReplicaReport{Live: true, Applied: true},
		},
		"before the position":   {membership.Heartbeat{Shards: at(49)}, true, ReplicaReport{Live: true}},
		"shard is not reported": {membership.Heartbeat{}, true, ReplicaReport{Live: true}},
		"another replica is behind": {
			membership.Heartbeat{Shards: at(50), Extension: named(other)}, true,
			ReplicaReport{Live: true, Applied: true},
		},
		"replica is behind": {
			membership.Heartbeat{Shards: at(50), Extension: named(other, key)}, true,
			ReplicaReport{Live: true, Behind: true, Applied: true},
		},
		"all topics are behind": {membership.Heartbeat{
			Shards: at(50), Extension: named(messages.PartitionKey{TopicID: messages.TopicID{15: 3}}),
		}, true,
			ReplicaReport{Live: true, Behind: true, Applied: true}},
		"dead": {membership.Heartbeat{Shards: at(50)}, false, ReplicaReport{Applied: true}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := reportFromHeartbeat(row.heartbeat, row.live, key, journal.At(50, 3)); got != row.want {
				t.Fatalf("%+v", got)
			}
		})
	}
}

func TestNodeIsInSyncOnlyWithinMaxLagTime(t *testing.T) {
	const lag = 800 * time.Millisecond
	heartbeat := func(applied uint64) membership.Heartbeat {
		return membership.Heartbeat{Shards: []journal.ShardProgress{{Shard: 3, Applied: applied}}}
	}
	var l replicaLag
	now := time.Unix(100, 0)
	mark := func(after time.Duration, leader, follower uint64) {
		now = now.Add(after)
		l.addSample(now, lag, map[messages.NodeID]membership.Heartbeat{1: heartbeat(leader), 2: heartbeat(follower)})
	}
	require.True(t, l.isInSync(heartbeat(0), 3), "nothing is known yet")
	mark(0, 10, 5)
	for range 7 {
		mark(lag/8, 20, 5)
		require.True(t, l.isInSync(heartbeat(5), 3), "still within the allowed lag")
	}
	mark(lag/8, 20, 5)
	require.False(t, l.isInSync(heartbeat(5), 3))
	require.False(t, l.isInSync(membership.Heartbeat{}, 3), "the heartbeat does not report the shard")
	require.True(t, l.isInSync(heartbeat(10), 3), "reached the end of one lag period ago")
	require.True(t, l.isInSync(heartbeat(20), 3))
	require.True(t, l.isInSync(heartbeat(5), 4), "a shard without messages")
	mark(lag/8, 30, 5)
	require.False(t, l.isInSync(heartbeat(10), 3), "the required position advances")
	require.True(t, l.isInSync(heartbeat(20), 3))
	mark(10*lag, 30, 30)
	require.True(t, l.isInSync(heartbeat(30), 3))
	require.LessOrEqual(t, len(l.samples), lagSamples+2)
}
