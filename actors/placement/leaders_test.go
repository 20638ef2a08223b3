package placement

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestNodesStartingOrBehindJournalCountAsLagging(t *testing.T) {
	at := time.Unix(1000, 0)
	heartbeat := func(a, b uint64) membership.Heartbeat {
		return membership.Heartbeat{Shards: []journal.ShardProgress{{Shard: 0, Applied: a}, {Shard: 1, Applied: b}}}
	}
	var e journalProgress
	for i, step := range []struct {
		after    time.Duration
		one, two membership.Heartbeat
		want     []messages.NodeID
	}{
		{0, heartbeat(10, 10), heartbeat(10, 10), nil},
		{0, heartbeat(10, 10), heartbeat(10, 4), []messages.NodeID{2}},
		// Node 2 is not lagging: it has reached (10, 10), where node 1 was at 0 s.
		{900 * time.Millisecond, heartbeat(90, 90), heartbeat(10, 10), nil},
		// Node 2 is not lagging yet: it has one second to reach node 1's current (100, 100).
		{1000 * time.Millisecond, heartbeat(100, 100), heartbeat(50, 50), nil},
		// Node 2 is lagging: it has not reached (100, 100), where node 1 was at 1 s.
		{2100 * time.Millisecond, heartbeat(200, 200), heartbeat(50, 150), []messages.NodeID{2}},
		{2200 * time.Millisecond, heartbeat(200, 200), heartbeat(199, 199), nil},
		// A node that reports no progress in the journal counts as lagging.
		{2300 * time.Millisecond, heartbeat(200, 200), membership.Heartbeat{}, []messages.NodeID{2}},
		{
			2400 * time.Millisecond, heartbeat(200, 200),
			membership.Heartbeat{Starting: true, Shards: heartbeat(200, 200).Shards}, []messages.NodeID{2},
		},
	} {
		if got := e.laggingNodes(at.Add(step.after),
			map[messages.NodeID]membership.Heartbeat{1: step.one, 2: step.two}); !slices.Equal(got, step.want) {
			t.Errorf("step %d: %v, want %v", i, got, step.want)
		}
	}
}

// A node gets no leaderships until its heartbeat shows that it has opened its newly assigned
// replicas.
func TestHeartbeatOlderThanAssignmentIsStale(t *testing.T) {
	part := func(leader messages.NodeID, replicas ...messages.NodeID) metadata.Partition {
		return metadata.Partition{Leader: leader, Replicas: replicas, ISR: replicas}
	}
	id := messages.NewTopicID()
	offset := int64(0)
	image := func(parts ...metadata.Partition) *metadata.Image {
		t.Helper()
		topic := wire.NewPtrTopicRecord()
		topic.Name = "t"
		topic.TopicID = id
		topic.CreatedAt = 1
		records := []metadata.Record{topic}
		for i, p := range parts {
			records = append(records, metadata.PartitionRecord(id, int32(i), p))
		}
		offset += 100
		d, err := metadata.EmptyImage().Apply(offset, records)
		require.NoError(t, err)
		return d.New
	}
	heartbeat := func(opened int64) membership.Heartbeat {
		return membership.Heartbeat{Extension: binary.BigEndian.AppendUint64(nil, uint64(opened))}
	}
	var s assignmentTracker
	first := image(part(1, 1))
	at := first.Offset()
	require.Equal(t, []messages.NodeID{2}, s.staleNodes(first,
		map[messages.NodeID]membership.Heartbeat{1: heartbeat(at), 2: heartbeat(at - 1), 3: {}}),
		"the first image counts as a change")
	moved := image(part(1, 1), part(2, 2, 1))
	more := moved.Offset()
	require.Greater(t, more, at)
	require.Equal(t, []messages.NodeID{2},
		s.staleNodes(moved, map[messages.NodeID]membership.Heartbeat{1: heartbeat(more), 2: heartbeat(more - 1)}))
	require.Empty(t, s.staleNodes(moved, map[messages.NodeID]membership.Heartbeat{
		1: heartbeat(more + 5), 2: heartbeat(more),
	}))
	// Adding a partition changes the assignment, so both heartbeats become stale.
	led := image(part(1, 1), part(1, 1, 2), part(1, 1))
	require.Len(t, s.staleNodes(led, map[messages.NodeID]membership.Heartbeat{1: heartbeat(more), 2: heartbeat(more)}),
		2)
	require.False(t, replicasDiffer(image(part(1, 1, 2)), image(part(2, 2, 1))), "the same nodes in another order")
	require.True(t, replicasDiffer(image(part(1, 1, 2)), image(part(1, 1, 3))))
}
