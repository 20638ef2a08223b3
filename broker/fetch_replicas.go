package broker

// This file lets consumers fetch from a follower in their rack (KIP-392). See "Follower fetching"
// in docs/design/replication.md.

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// redirectInterval is how long the leader serves a consumer that returns from a follower. The leader
// learns of a follower's problem only from later heartbeats. Without this interval, the two would
// send the consumer back and forth.
const redirectInterval = 10 * time.Second

// redirects holds the partitions for which a connection was recently directed to a follower.
type redirects struct {
	partitions map[messages.PartitionKey]struct{}
	last       time.Time
}

// recent reports whether the partition was redirected. All entries expire together, redirectInterval
// after the last redirect.
func (r *redirects) recent(key messages.PartitionKey, now time.Time) bool {
	if now.Sub(r.last) >= redirectInterval {
		r.partitions = nil
	}
	_, found := r.partitions[key]
	return found
}

func (r *redirects) add(key messages.PartitionKey, now time.Time) {
	if r.partitions == nil {
		r.partitions = map[messages.PartitionKey]struct{}{}
	}
	r.partitions[key] = struct{}{}
	r.last = now
}

func rackOf(img *metadata.Image, id messages.NodeID) string {
	if n := img.Node(id); n != nil {
		return n.Rack
	}
	return ""
}

// selectsByRack reports whether the client is a consumer that may read from a follower.
func (f *pendingFetch) selectsByRack() bool {
	return f.req.Rack != "" && !f.fromFollower() &&
		f.s.cfg.StaticConfigs[config.ReplicaSelectorClass] != config.LeaderSelector
}

// selectFollower returns an in-sync follower in the client's rack, or nil if this node, the leader,
// must serve the partition.
func (f *pendingFetch) selectFollower(img *metadata.Image, topic *metadata.Topic, t *fetchTarget) *messages.NodeID {
	if !f.selectsByRack() || f.req.Rack == rackOf(img, f.s.cfg.NodeID) || t.state.Mode == messages.ModeSealed {
		return nil
	}
	key := topic.Key(t.key.partition)
	now := f.s.clock.Now()
	if t.offset < t.state.LogStart || t.offset > t.state.End || f.r.conn.redirects.recent(key, now) {
		return nil
	}
	p, _ := topic.Partition(t.key.partition)
	for _, id := range p.Replicas {
		if rackOf(img, id) != f.req.Rack {
			continue
		}
		if f.isr == nil {
			f.isr = f.s.isrLookup()
		}
		_, reachable := f.s.endpointOf(img.Node(id), f.r.listener)
		if reachable && slices.Contains(f.isr(&p, key), int32(id)) &&
			findDivergingEpoch(t.part.Log(), t.lastEpoch, t.offset) == nil {
			f.r.conn.redirects.add(key, now)
			return new(id)
		}
	}
	return nil
}

// readFollower is readPartition on a node that does not lead the partition.
func (f *pendingFetch) readFollower(topic *metadata.Topic, t *fetchTarget, limit int, atLeastOneBatch bool) error {
	key := topic.Key(t.key.partition)
	p, _ := topic.Partition(t.key.partition)
	part, ok := f.s.deps.Partitions.Follower(key)
	if !ok || p.Leader == f.s.cfg.NodeID || f.s.nodeFenced() {
		return messages.ErrNotLeader
	}
	state := part.State()
	// A replica at another epoch than the metadata may have missed a truncation. A sealed partition
	// may be about to be truncated.
	if state.LeaderEpoch != p.LeaderEpoch || state.Mode == messages.ModeSealed {
		return messages.ErrNotLeader
	}
	if err := checkLeaderEpoch(t.currentEpoch, state.LeaderEpoch); err != nil {
		return err
	}
	t.part = part
	t.state = state
	if t.offset > state.End {
		return kafkaError(kerr.OffsetNotAvailable, "")
	}
	err := f.readLog(topic, t, limit, atLeastOneBatch)
	// If the log was truncated or replaced during the read, the result may have uncommitted records.
	// Divergence is left to the leader, because this log may only be shorter than the leader's.
	if _, ok := f.s.deps.Partitions.Follower(key); !ok || part.State().Generation != state.Generation ||
		t.diverging != nil {
		return messages.ErrNotLeader
	}
	return err
}

// returnToLeader names the leader as the preferred replica of a partition that this node cannot
// serve. The error alone does not suffice: franz-go retries a follower as long as the leader is
// unchanged.
func (f *pendingFetch) returnToLeader(img *metadata.Image, t *fetchTarget) {
	switch t.code {
	case kerr.NotLeaderForPartition.Code, kerr.OffsetNotAvailable.Code, kerr.OffsetOutOfRange.Code,
		kerr.KafkaStorageError.Code:
	default:
		return
	}
	topic, err := lookUpTopic(img, t.key, f.req.Version >= fetchTopicIDs)
	if err != nil || f.req.Rack == "" {
		return
	}
	if p, ok := topic.Partition(t.key.partition); ok && p.Leader != f.s.cfg.NodeID {
		if _, reachable := f.s.endpointOf(img.Node(p.Leader), f.r.listener); reachable {
			t.preferred = new(p.Leader)
		}
	}
}
