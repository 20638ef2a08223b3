package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// rackNode starts node 1 in rack "a". Nodes 2 and 3 are in racks "b" and "c", and node 3 is out of
// sync. Topic "t" has offsets 1 and 2, and offset 2 belongs to an open transaction.
func rackNode(t *testing.T, leader messages.NodeID, selector string) (*fakeNode, *fakePartition, *kmsg.FetchRequest) {
	t.Helper()
	w := newFakeNode(t, func(_ *fakeNode, c *Config) {
		c.StaticConfigs[config.ReplicaSelectorClass] = selector
		c.InSync = func() func(messages.NodeID, messages.PartitionKey) bool {
			return func(id messages.NodeID, _ messages.PartitionKey) bool { return id != 3 }
		}
	})
	for id, rack := range map[messages.NodeID]string{1: "a", 2: "b", 3: "c"} {
		w.apply(metadata.NodeRecord(messages.Node{ID: id, Rack: rack, Endpoints: w.Image().Node(1).Endpoints}))
	}
	topic := wire.NewPtrTopicRecord()
	replicas := []messages.NodeID{1, 2, 3}
	topic.Name = "t"
	topic.TopicID = messages.NewTopicID()
	w.apply(topic, metadata.PartitionRecord(topic.TopicID, 0, metadata.Partition{
		Leader: leader, LeaderEpoch: 5, Replicas: replicas, ISR: replicas,
	}))
	p := w.newPartition("t", 0)
	p.appendMirrored(t, storedBatch(0, 0, "a"), storedBatch(1, 0, "b"), txnBatch(2, 7, batch.AttrTransactional))
	p.updateState(func(s *persistence.ReplicaState) {
		s.LeaderEpoch = 5
		s.LogStart = 1
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.parts[messages.TopicPartition{Topic: "t"}] = p
	return w, p, fetchRequest(18, fetchPart{id: topic.TopicID, offset: 1})
}

func TestFetchSelectsReplicaByRack(t *testing.T) {
	type wanted = kmsg.FetchRequestTopicPartition
	sealed := func(p *fakePartition, _ *wanted) { p.state.Mode = messages.ModeSealed }
	diverged := func(_ *fakePartition, r *wanted) { r.LastFetchedEpoch = 3 }
	offset := func(n int64) func(*fakePartition, *wanted) {
		return func(_ *fakePartition, r *wanted) { r.FetchOffset = n }
	}
	epoch := func(n int32) func(*fakePartition, *wanted) {
		return func(_ *fakePartition, r *wanted) { r.CurrentLeaderEpoch = n }
	}
	notLeader := kerr.NotLeaderForPartition
	for name, row := range map[string]struct {
		leader         messages.NodeID
		rack, selector string
		change         func(*fakePartition, *wanted)
		wantErr        error
		wantPreferred  int32
		wantRecords    bool
	}{
		"leader redirects":                 {leader: 1, rack: "b", wantPreferred: 2},
		"leader is in the rack":            {leader: 1, rack: "a", wantPreferred: -1, wantRecords: true},
		"leader skips out-of-sync replica": {leader: 1, rack: "c", wantPreferred: -1, wantRecords: true},
		"leader knows no such rack":        {leader: 1, rack: "z", wantPreferred: -1, wantRecords: true},
		"leader with LeaderSelector": {
			leader: 1, rack: "b", selector: config.LeaderSelector, wantPreferred: -1, wantRecords: true,
		},
		"leader is sealed": {
			leader: 1, rack: "b", change: sealed, wantPreferred: -1, wantRecords: true,
		},
		"leader reports divergence": {leader: 1, rack: "b", change: diverged, wantPreferred: -1},
		"leader reports out of range": {
			leader: 1, rack: "b", change: offset(4), wantErr: kerr.OffsetOutOfRange, wantPreferred: -1,
		},

		"follower serves":              {leader: 2, rack: "a", change: epoch(5), wantPreferred: -1, wantRecords: true},
		"follower without client rack": {leader: 2, wantErr: notLeader, wantPreferred: -1},
		"follower in another rack":     {leader: 2, rack: "c", wantErr: notLeader, wantPreferred: 2},
		"follower with LeaderSelector": {
			leader: 2, rack: "a", selector: config.LeaderSelector, wantErr: notLeader, wantPreferred: 2,
		},
		"follower trails": {
			leader: 2, rack: "a", change: offset(4), wantErr: kerr.OffsetNotAvailable, wantPreferred: 2,
		},
		"follower starts later": {
			leader: 2, rack: "a", change: offset(0), wantErr: kerr.OffsetOutOfRange, wantPreferred: 2,
		},
		"follower fences an old epoch": {
			leader: 2, rack: "a", change: epoch(4), wantErr: kerr.FencedLeaderEpoch, wantPreferred: -1,
		},
		"follower lacks client's epoch": {
			leader: 2, rack: "a", change: epoch(6), wantErr: kerr.UnknownLeaderEpoch, wantPreferred: -1,
		},
		"follower is sealed":        {leader: 2, rack: "a", change: sealed, wantErr: notLeader, wantPreferred: 2},
		"follower finds divergence": {leader: 2, rack: "a", change: diverged, wantErr: notLeader, wantPreferred: 2},
		"follower missed an election": {leader: 2, rack: "a", wantErr: notLeader, wantPreferred: 2,
			change: func(p *fakePartition, _ *wanted) {
				p.state.LeaderEpoch = 4
			}},
		"follower is out of sync": {leader: 2, rack: "a", wantErr: notLeader, wantPreferred: 2,
			change: func(p *fakePartition, _ *wanted) {
				p.readable = func() bool { return false }
			}},
		"follower is truncated during the read": {leader: 2, rack: "a", wantErr: notLeader, wantPreferred: 2,
			change: func(p *fakePartition, _ *wanted) {
				p.readable = func() bool {
					p.updateState(func(s *persistence.ReplicaState) { s.Generation++ })
					return true
				}
			}},
	} {
		t.Run(name, func(t *testing.T) {
			w, p, req := rackNode(t, row.leader, row.selector)
			req.Rack = row.rack
			req.IsolationLevel = isolationCommitted
			if row.change != nil {
				w.mu.Lock()
				row.change(p, &req.Topics[0].Partitions[0])
				w.mu.Unlock()
			}
			got := onlyPartition(t, w.dial().call(req))
			require.Equal(t, row.wantErr, kerr.ErrorForCode(got.ErrorCode))
			require.Equal(t, row.wantPreferred, got.PreferredReadReplica)
			if row.wantRecords {
				require.Equal(t, storedBatch(1, 0, "b"), got.RecordBatches)
			} else {
				require.Empty(t, got.RecordBatches)
			}
			if row.wantErr == nil {
				require.Equal(t, []int64{1, 2, 3}, []int64{got.LogStartOffset, got.LastStableOffset, got.HighWatermark})
			}
		})
	}
}

func TestLeaderServesConsumerThatReturnsFromFollower(t *testing.T) {
	w, _, req := rackNode(t, 1, "")
	req.Rack, req.MinBytes, req.MaxWaitMillis = "b", 1, 300_000 // a redirect must not wait for records
	c := w.dial()
	require.EqualValues(t, 2, onlyPartition(t, c.call(req)).PreferredReadReplica)
	require.NotEmpty(t, onlyPartition(t, c.call(req)).RecordBatches)

	var r redirects
	key := messages.PartitionKey{}
	now := time.Unix(1000, 0)
	r.add(key, now)
	require.False(t, r.recent(key, now.Add(redirectInterval)))
}

// The leader can trail too, because each replica applies the journal independently.
func TestTrailingReplicaWaitsForTheOffset(t *testing.T) {
	for _, leader := range []messages.NodeID{1, 2} {
		w, p, req := rackNode(t, leader, "")
		req.Rack = "a"
		req.MinBytes = 1
		req.MaxWaitMillis = 300_000
		req.Topics[0].Partitions[0].FetchOffset = 4
		c := w.dial()
		correlation := c.send(req)
		testkit.Eventually(t, func() bool { return p.watcherCount() == 1 })
		p.appendMirrored(t, storedBatch(3, 0, "c"), storedBatch(4, 0, "d"))
		require.Equal(t, storedBatch(4, 0, "d"), onlyPartition(t, c.receive(req, correlation)).RecordBatches)
	}
}

func TestFollowerDescribesProducers(t *testing.T) {
	w, _, _ := rackNode(t, 2, "")
	req := kmsg.NewPtrDescribeProducersRequest()
	req.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: "t", Partitions: []int32{0}}}
	got := w.dial().call(req).(*kmsg.DescribeProducersResponse).Topics[0].Partitions[0]
	require.Zero(t, got.ErrorCode)
	require.Len(t, got.ActiveProducers, 1)
	require.EqualValues(t, 2, got.ActiveProducers[0].CurrentTxnStartOffset)
}
