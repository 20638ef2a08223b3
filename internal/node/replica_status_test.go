package node

import (
	"encoding/binary"
	"testing"

	"kagami/actors/partition"
	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/messages"
)

func TestReportFromHeartbeat(t *testing.T) {
	key := messages.PartitionKey{TopicID: messages.TopicID{3}, CreatedAt: 9, Partition: 2}
	other := messages.PartitionKey{TopicID: messages.TopicID{3}, CreatedAt: 9, Partition: 1}
	shard := journal.ShardOf(key, journalShards)
	named := func(keys ...messages.PartitionKey) (out []byte) {
		for _, k := range keys {
			out = append(out, k.TopicID[:]...)
			out = binary.BigEndian.AppendUint64(out, uint64(k.CreatedAt))
			out = binary.BigEndian.AppendUint32(out, uint32(k.Partition))
		}
		return out
	}
	at := func(applied uint64) []journal.ShardProgress {
		return []journal.ShardProgress{{Shard: shard + 1, Applied: 1000}, {Shard: shard, Applied: applied}}
	}
	for name, row := range map[string]struct {
		heartbeat membership.Beat
		live      bool
		want      partition.ReplicaReport
	}{
		"there":                     {membership.Beat{Shards: at(50)}, true, partition.ReplicaReport{Live: true, There: true}},
		"further":                   {membership.Beat{Shards: at(51)}, true, partition.ReplicaReport{Live: true, There: true}},
		"before the position":       {membership.Beat{Shards: at(49)}, true, partition.ReplicaReport{Live: true}},
		"shard is not reported":     {membership.Beat{}, true, partition.ReplicaReport{Live: true}},
		"another replica is behind": {membership.Beat{Shards: at(50), Extension: named(other)}, true, partition.ReplicaReport{Live: true, There: true}},
		"replica is behind":         {membership.Beat{Shards: at(50), Extension: named(other, key)}, true, partition.ReplicaReport{Live: true, Behind: true, There: true}},
		"its shard is behind": {membership.Beat{Shards: at(50), Extension: named(messages.PartitionKey{TopicID: messages.TopicID{15: 3}, Partition: shard})}, true,
			partition.ReplicaReport{Live: true, Behind: true, There: true}},
		"dead": {membership.Beat{Shards: at(50)}, false, partition.ReplicaReport{There: true}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := reportFromHeartbeat(row.heartbeat, row.live, key, journal.At(50, 3)); got != row.want {
				t.Fatalf("%+v", got)
			}
		})
	}
}
