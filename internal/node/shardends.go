package node

import (
	"maps"
	"slices"
	"time"

	"kagami/cluster/membership"
	"kagami/messages"
)

// leaderLagMax is how far a node may trail the journal and still be given leaderships. It spans
// four heartbeats at the default interval.
const inSyncWithin = time.Second

// journalProgress keeps the last two samples of the journal shards' ends, as reported by
// heartbeats.
type shardEnds struct {
	looked        time.Time // time of the latest sample
	before, newer map[int32]uint64
	sets          replicaSets
}

// lagging returns the sorted IDs of the nodes that are still starting or trail the journal by more
// than leaderLagMax.
func (e *shardEnds) lagging(now time.Time, beats map[messages.NodeID]membership.Beat) []messages.NodeID {
	ends := shardEndsOf(beats)
	switch {
	case e.newer == nil:
		e.before, e.newer, e.looked = ends, ends, now
	case now.Sub(e.looked) >= inSyncWithin:
		e.before, e.newer, e.looked = e.newer, ends, now
	}
	var out []messages.NodeID
	for _, id := range slices.Sorted(maps.Keys(beats)) {
		b, reached := beats[id], 0
		for _, s := range b.Shards {
			if s.Applied >= e.before[s.Shard] {
				reached++
			}
		}
		if b.Starting || reached < len(ends) {
			out = append(out, id)
		}
	}
	return out
}

// shardEndsOf returns, for each shard, the highest sequence number that any node has applied.
func shardEndsOf(beats map[messages.NodeID]membership.Beat) map[int32]uint64 {
	ends := map[int32]uint64{}
	for _, b := range beats {
		for _, s := range b.Shards {
			ends[s.Shard] = max(ends[s.Shard], s.Applied)
		}
	}
	return ends
}
