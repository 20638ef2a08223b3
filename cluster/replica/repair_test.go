package replica

import (
	"context"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// If no replica of a partition has any state, a replica starts with an empty log only if that
// cannot lose records. covered is the metadata offset from which on topics are unaffected by the
// journal messages that the node missed (the gap).
func TestBlankReplicaStartsEmptyOnlyWhenSafe(t *testing.T) {
	for name, row := range map[string]struct {
		covered                                int64
		sole, created, overflowed, bytes, want bool
	}{
		"no gap":                           {covered: 0, want: true},
		"gap before the topic was created": {covered: testKey.CreatedAt, want: true},
		"gap after the topic was created":  {covered: testKey.CreatedAt + 1, want: false},
		"gap of unknown extent":            {covered: math.MaxInt64, want: false},
		"gap on the only replica":          {covered: math.MaxInt64, sole: true, want: false},
		"only replica of a new partition":  {covered: math.MaxInt64, sole: true, created: true, want: true},
		"dropped operations":               {covered: 0, overflowed: true, want: false},
		"records without a checkpoint":     {covered: 0, bytes: true, want: false},
		"only replica has records": {
			covered: math.MaxInt64, sole: true, created: true, bytes: true, want: false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			cps, err := checkpoint.Open(persistence.OSFS{}, t.TempDir(), zap.NewNop())
			require.NoError(t, err)
			t.Cleanup(func() { _ = cps.Close() })
			s, err := openReplicated(Options{
				Key: testKey, Log: &fakeLog{}, Checkpoints: cps, created: row.created,
				replicator: &Replicator{routing: newRouting(), log: zap.NewNop()},
			})
			require.NoError(t, err)
			s.applied = func() {}
			s.shard = func() journalShard { return coveredShard{from: row.covered} }
			if row.overflowed {
				s.catchUp.Buffer(1, journal.Operation{Batches: make([]byte, bufferBytesMax)})
			}
			if row.bytes {
				_, err = s.local.log.Append(records(0, 3, 0), persistence.AppendOptions{})
				require.NoError(t, err)
			}
			require.Equal(t, row.want, s.startEmpty(row.sole))
			require.Equal(t, !row.want, s.isBehind())
			require.Equal(t, row.bytes, s.local.log.End() > 0)
		})
	}
}

// kagami cluster recover accepts a loss of records, so the log must not suggest it during an ordinary restart.
func TestRecoveryIsSuggestedOnlyAfterSeveralFailedRepairs(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	rep := &Replicator{
		log: zap.New(core), clock: clock.Wall{}, opts: ReplicatorOptions{RepairRetry: time.Second}, closed: true,
	}
	job := &repairJob{replica: &replicatedOrderer{local: applier{key: testKey}}}
	for range 4 {
		require.Zero(t, logs.Len())
		rep.finishRepair(job, ErrNoReplica)
		job.stopBackoff()
	}
	require.Equal(t, 1, logs.Len())
	require.Contains(t, logs.All()[0].ContextMap()["error"], "kagami cluster recover")
}

type coveredShard struct {
	journalShard
	from int64
}

func (s coveredShard) Covered() int64 { return s.from }

// While the replica assignment is unknown, PeerClient.Copy must not report that there is no other
// replica (errOnlyReplica), because the replica would then start with an empty log.
func TestCopierDistinguishesNoPeersFromUnavailablePeers(t *testing.T) {
	copier := func(nodes []messages.NodeID) *PeerClient {
		return NewPeerClient(nil, func(messages.PartitionKey) []messages.NodeID { return nodes },
			func(messages.NodeID) bool { return false })
	}
	_, err := copier([]messages.NodeID{}).Copy(t.Context(), testKey, 0, 0)
	require.ErrorIs(t, err, errOnlyReplica)
	for _, nodes := range [][]messages.NodeID{nil, {2}} {
		_, err = copier(nodes).Copy(t.Context(), testKey, 0, 0)
		require.ErrorIs(t, err, ErrNoReplica)
		require.NotErrorIs(t, err, errAllBlank)
	}
	_, err = copier([]messages.NodeID{}).Copy(t.Context(),
		messages.PartitionKey{TopicID: messages.MetadataTopicID}, 0, 0)
	require.ErrorIs(t, err, ErrNoReplica)
}

// trimAll checkpoints node n and trims all journal streams up to its position, as if the other
// nodes were dead. It carries over the operations of the partitions in sole.
func (n *clusterNode) trimAll(sole ...messages.PartitionKey) {
	n.s.t.Helper()
	require.NoError(n.s.t, n.journal.Checkpoint())
	shards := n.journal.Shards()
	v := shard.TrimView{
		IsController: true, Nodes: []messages.NodeID{1, 2, 3},
		Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
			if id == n.id {
				return shards, true, true
			}
			return nil, false, false
		},
		SoleCopies: func(
			_ context.Context, _ []messages.NodeID, inShard func(messages.PartitionKey) bool,
		) []messages.PartitionKey {
			return slices.DeleteFunc(slices.Clone(sole), func(key messages.PartitionKey) bool { return !inShard(key) })
		},
	}
	for s := range n.journal.All() {
		require.NoError(n.s.t, n.journal.Trim(n.s.t.Context(), v, s.ID()))
	}
}

// createTopic creates a single-partition topic through node n. Its replicas may be down.
func (n *clusterNode) createTopic(name string, id byte, replicas ...messages.NodeID) {
	n.s.t.Helper()
	r := wire.NewPtrTopicRecord()
	r.Name = name
	r.TopicID = messages.TopicID{id}
	n.writeMetadata(r, metadata.PartitionRecord(r.TopicID, 0, metadata.Partition{
		Leader: replicas[0], Replicas: replicas, ISR: replicas,
	}))
}

// The journal is trimmed past two stopped nodes, and then new topics are assigned to only those
// nodes. The message that announces the trim (journal.Mark) tells the nodes that the missed
// messages predate these topics. Their replicas therefore start empty instead of waiting to copy
// each other.
func TestTopicCreatedAfterTrimStartsEmpty(t *testing.T) {
	s := newTestCluster(t, 1, 2, 3)
	s.awaitMetadata = true
	s.createTopic("t", 7, 1, 2, 3)
	for range 20 {
		s.nodes[1].append("t", "a")
	}
	s.awaitEqual(1, "t")
	s.nodes[2].stop()
	s.nodes[3].stop()
	for range 20 {
		s.nodes[1].append("t", "b")
	}
	s.nodes[1].trimPast()
	for i, name := range []string{"u", "v", "w", "x"} {
		s.nodes[1].createTopic(name, byte(20+i), 2, 3)
	}
	s.nodes[2].start()
	s.nodes[3].start()
	for _, name := range []string{"u", "v", "w", "x"} {
		s.nodes[2].awaitLeader(name)
		s.nodes[2].append(name, "first")
		testkit.Eventually(t, func() bool {
			r, err := s.nodes[3].replicas.Get(messages.TopicPartition{Topic: name})
			return err == nil && r.order.ready() && r.order.State().LogEnd == 1
		}, name)
	}
	testkit.Eventually(t, func() bool { return s.nodes[2].journal.Shard(0).Stats().Gaps > 0 },
		"node 2 must have skipped a gap")
}
