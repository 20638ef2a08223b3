package replica

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus/bustest"
	"kagami/cluster/checkpoint"
	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/cluster/journal/journaltest"
	"kagami/cluster/journal/shard"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
	"kagami/test/testkit"
)

// testCluster is a multi-node cluster with real segments and in-memory streams.
type testCluster struct {
	t             *testing.T
	streams       map[int32]*journaltest.Stream
	nodes         map[messages.NodeID]*clusterNode
	awaitMetadata bool // nodes catch up with the metadata at startup, as in production
	noTimers      bool // disables periodic journal heartbeats and timed retries of leadership claims
	// stageBytesMin is the size from which appends are sent directly to followers; 0 selects the
	// default. Setting it also disables the fsync of those appends.
	stageBytesMin int
	disks         *disk.Guard // optional, shared by all nodes
	noCopies      atomic.Bool // makes copies of topic replicas fail

	unsynced     *atomic.Pointer[string] // if set, fsync fails for paths that contain the stored string
	checkpointFS persistence.FS          // optional file system for the checkpoint files
}

// A test cluster is created with testShards data shards, and splits can raise that to testShardsMax.
const (
	testShards    = 2
	testShardsMax = 8
)

// isolatedAfter is so long that only a test that advances a node's clock isolates the node.
const isolatedAfter = time.Hour

func newTestCluster(t *testing.T, nodes ...messages.NodeID) *testCluster {
	t.Helper()
	return (&testCluster{t: t}).startNodes(nodes...)
}

// newStagingCluster returns a cluster that sends even the smallest client and mirror appends
// directly to the followers instead of through the journal.
func newStagingCluster(t *testing.T, nodes ...messages.NodeID) *testCluster {
	t.Helper()
	return (&testCluster{t: t, stageBytesMin: 1}).startNodes(nodes...)
}

func (c *testCluster) startNodes(nodes ...messages.NodeID) *testCluster {
	t := c.t
	t.Helper()
	c.streams, c.nodes = map[int32]*journaltest.Stream{}, map[messages.NodeID]*clusterNode{}
	for id := journal.MetadataShard; id < testShardsMax; id++ {
		c.streams[id] = journaltest.NewStream()
	}
	for _, id := range nodes {
		c.nodes[id] = &clusterNode{s: c, id: id, dir: t.TempDir()}
		c.nodes[id].start()
	}
	// A replica of a topic that is in its node's first metadata image starts out of sync.
	for _, n := range c.nodes {
		testkit.Eventually(t, func() bool { _, data := n.journal.attachedReplicas(); return data != nil })
	}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			n.stop()
		}
	})
	return c
}

// clusterNode is a restartable node of a testCluster.
type clusterNode struct {
	clock       bustest.SkewedClock
	s           *testCluster
	id          messages.NodeID
	dir         string
	running     bool
	broken      brokenLogs
	noStaging   atomic.Bool // makes this node reject batches that a leader sends to it directly
	manager     *persistence.Manager
	checkpoints *checkpoint.Store
	journal     *Replicator
	serving     atomic.Pointer[Replicator] // serves the copy requests of other nodes; nil while this node is stopped
	meta        *Replica
	store       *metadata.Store
	replicas    *Replicas
	quarantine  *quarantine.Store
	cancel      func()
}

// Copy implements copier by calling the other nodes directly.
func (n *clusterNode) Copy(
	ctx context.Context, key messages.PartitionKey, offset int64, sequence uint64,
) (copyChunk, error) {
	if n.s.noCopies.Load() && key.TopicID != messages.MetadataTopicID {
		return copyChunk{}, ErrNoReplica
	}
	blank := 0
	others := 0
	for _, other := range n.s.nodes {
		if other == n || !n.isAssigned(other.id, key) {
			continue
		}
		others++
		serving := other.serving.Load()
		if serving == nil {
			continue
		}
		r := serving.replica(key)
		if r == nil {
			continue
		}
		p, err := r.readChunk(ctx, offset, sequence)
		if err == nil {
			return p, nil
		}
		if err == errBlank { //nolint:errorlint // never wrapped
			blank++
		}
	}
	if others == 0 {
		return copyChunk{}, errOnlyReplica
	}
	if blank == others {
		return copyChunk{}, errAllBlank
	}
	return copyChunk{}, ErrNoReplica
}

// Stage implements stager by calling the follower directly.
func (n *clusterNode) Stage(ctx context.Context, node messages.NodeID, e journal.Entry) error {
	follower := n.s.nodes[node].serving.Load()
	if follower == nil || n.s.nodes[node].noStaging.Load() {
		return ErrNoReplica
	}
	e.Op.Batches = bytes.Clone(e.Op.Batches)
	return follower.stageAsFollower(ctx, e, func() { clear(e.Op.Batches) })
}

// isAssigned reports whether n's metadata assigns the partition to the node with the given ID.
func (n *clusterNode) isAssigned(id messages.NodeID, key messages.PartitionKey) bool {
	if key.TopicID == messages.MetadataTopicID {
		return true
	}
	t := n.store.Image().TopicByID(key.TopicID)
	return t != nil && slices.Contains(t.Partitions[key.Partition].Holders(), id)
}

func (n *clusterNode) start() {
	t := n.s.t
	ctx := n.s.t.Context()
	log := zap.NewNop()
	t.Helper()
	heartbeat := 20 * time.Millisecond
	retry := 10 * time.Millisecond
	if n.s.noTimers {
		heartbeat = time.Hour
		retry = time.Hour
	}
	var err error
	o := persistence.Options{NodeID: n.id, Logger: log}
	if n.s.unsynced != nil {
		o.FS = failingFS{unsynced: n.s.unsynced}
		o.FlushInterval = -1
	}
	n.manager, err = persistence.Open(ctx, n.dir, o)
	require.NoError(t, err)
	var under persistence.FS = persistence.OSFS{}
	if n.s.checkpointFS != nil {
		under = n.s.checkpointFS
	}
	n.checkpoints, err = checkpoint.Open(under, n.dir, log)
	require.NoError(t, err)
	n.journal, err = NewReplicator(ctx, ReplicatorOptions{
		Checkpoints: n.checkpoints, Copier: n, Stager: n, stageBytesMin: n.s.stageBytesMin,
		NoSync:             n.s.stageBytesMin > 0,
		CheckpointInterval: time.Hour, RepairRetry: time.Millisecond,
		Options: shard.Options{
			Node: n.id, Incarnation: messages.NewTopicID(), Shards: testShards, Logger: log,
			HeartbeatInterval: heartbeat, IsolatedAfter: isolatedAfter, TrimBytes: -1, Clock: &n.clock,
			OpenStream: func(_ context.Context, shard int32) (journal.OrderedStream, error) {
				return n.s.streams[shard], nil
			},
		},
	})
	require.NoError(t, err)
	n.meta, err = n.journal.OpenMetadataReplica(ctx, n.broken.wrap(n.manager))
	require.NoError(t, err)
	n.journal.StartMetadata(n.meta)
	if n.s.awaitMetadata {
		require.NoError(t, n.journal.WaitCaughtUp(ctx, journal.MetadataShard))
	}
	n.store, err = metadata.Open(ctx, metadata.Options{
		Journal: n.meta, Source: n.meta, Dir: filepath.Join(n.dir, messages.ClusterMetadataTopic+"-0"),
		Now: func() int64 { return time.Now().UnixMilli() }, Logger: log,
	})
	require.NoError(t, err)
	n.quarantine = openQuarantine(t, persistence.OSFS{}, n.dir)
	n.replicas = NewReplicas(ctx, ReplicasOptions{
		Quarantine: n.quarantine, Disks: n.s.disks, Node: n.id, Logs: n.broken.wrap(n.manager),
		Checkpoints: n.checkpoints, Replicator: n.journal, Logger: log, ClaimRetry: retry,
	})
	n.cancel = n.store.Subscribe(n.replicas.Apply)
	n.running = true
	n.serving.Store(n.journal)
}

func (n *clusterNode) stop() {
	t := n.s.t
	t.Helper()
	if !n.running {
		return
	}
	n.running = false
	n.serving.Store(nil)
	n.cancel()
	n.journal.Close()
	require.NoError(t, n.replicas.Close())
	require.NoError(t, n.store.Close())
	require.NoError(t, n.meta.Close())
	require.NoError(t, n.journal.Finish())
	require.NoError(t, n.checkpoints.Close())
	require.NoError(t, n.manager.Close())
}

// writeMetadata makes node n the leader of the metadata log, appends the records and waits until
// all running nodes have applied them.
func (n *clusterNode) writeMetadata(records ...metadata.Record) {
	n.s.t.Helper()
	require.NoError(n.s.t, n.meta.Claim(n.s.t.Context(), n.meta.State().LeaderEpoch+1))
	offset, err := n.store.Append(n.s.t.Context(), records, messages.Requester{Principal: "User:test"})
	require.NoError(n.s.t, err)
	for _, other := range n.s.nodes {
		if other.running {
			require.NoError(n.s.t, other.replicas.WaitApplied(n.s.t.Context(), offset))
		}
	}
}

// createTopic creates a single-partition topic whose first replica is the leader.
func (c *testCluster) createTopic(name string, id byte, replicas ...messages.NodeID) {
	c.t.Helper()
	r := wire.NewPtrTopicRecord()
	r.Name = name
	r.TopicID = messages.TopicID{id}
	p := metadata.PartitionRecord(r.TopicID, 0, metadata.Partition{
		Leader: replicas[0], Replicas: replicas, ISR: replicas,
	})
	c.nodes[replicas[0]].writeMetadata(r, p)
}

// moveLeader makes leader the leader of partition 0 of the topic with the given ID, which raises
// its epoch. Node by writes the metadata change.
func (c *testCluster) moveLeader(by messages.NodeID, id byte, leader messages.NodeID) {
	c.t.Helper()
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = messages.TopicID{id}
	r.PartitionID = 0
	r.Leader = int32(leader)
	c.nodes[by].writeMetadata(r)
}

func (n *clusterNode) get(topic string) *Replica {
	n.s.t.Helper()
	r, err := n.replicas.Get(messages.TopicPartition{Topic: topic})
	require.NoError(n.s.t, err)
	return r
}

func (n *clusterNode) append(topic, value string) {
	n.s.t.Helper()
	b := batch.Append(nil, batch.Plain(), batch.Record{Value: []byte(value)})
	_, err := n.get(topic).produce(n.s.t.Context(), b, anyEpoch)
	require.NoError(n.s.t, err)
}

func (n *clusterNode) logBytes(topic string) []byte {
	n.s.t.Helper()
	r := n.get(topic)
	var out []byte
	for at := r.Log().LogStart(); at < r.Log().End(); {
		c, err := r.Log().Read(at, 1<<20, r.Log().End(), true)
		require.NoError(n.s.t, err)
		b, err := c.ReadAll()
		require.NoError(n.s.t, err)
		out = append(out, b...)
		at = c.NextOffset
		c.Release()
	}
	return out
}

// awaitEqual waits until the topic's log on every running node is identical to the log on the
// reference node.
func (c *testCluster) awaitEqual(reference messages.NodeID, topic string) {
	c.t.Helper()
	want := c.nodes[reference].get(topic).order.State()
	for id, n := range c.nodes {
		if !n.running {
			continue
		}
		testkit.Eventually(c.t, func() bool {
			r, err := n.replicas.Get(messages.TopicPartition{Topic: topic})
			if err != nil {
				return false
			}
			got := r.State()
			return got.Generation == want.Generation && got.End == want.LogEnd &&
				got.Mode == want.Mode && r.order.ready()
		}, "node %d of %s", id, topic)
		require.True(c.t, bytes.Equal(c.nodes[reference].logBytes(topic), n.logBytes(topic)), "node %d of %s",
			id, topic)
	}
}

func TestAppendsReplicateAcrossLeaderChange(t *testing.T) {
	s := newTestCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	for i := range 50 {
		s.nodes[1].append("t", fmt.Sprint("a", i))
	}
	s.awaitEqual(1, "t")
	_, err := s.nodes[2].get("t").produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)

	s.moveLeader(1, 7, 2)
	testkit.Eventually(t, s.nodes[2].get("t").Leads)
	testkit.Eventually(t, func() bool { return s.nodes[1].get("t").order.State().Node == 2 })
	_, err = s.nodes[1].get("t").SetMode(t.Context(), messages.ModeSealed)
	require.ErrorIs(t, err, messages.ErrNotLeader, "a former leader must not use the new leader's generation")
	_, err = s.nodes[1].get("t").produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	for i := range 50 {
		s.nodes[2].append("t", fmt.Sprint("b", i))
	}
	s.awaitEqual(2, "t")
	require.EqualValues(t, 100, s.nodes[3].get("t").State().End)
}

// A restarted node replays the journal messages that it missed. If they were purged from the
// stream, it copies the log from a peer.
func TestRestartedReplicaCatchesUp(t *testing.T) {
	for _, purged := range []bool{false, true} {
		t.Run(fmt.Sprint("purged=", purged), func(t *testing.T) {
			s := newTestCluster(t, 1, 2, 3)
			s.createTopic("t", 7, 1, 2, 3)
			s.createTopic("idle", 8, 2, 1, 3)
			for i := range 20 {
				s.nodes[1].append("t", fmt.Sprint("a", i))
			}
			s.awaitEqual(1, "t")
			s.nodes[3].stop()
			for i := range 20 {
				s.nodes[1].append("t", fmt.Sprint("b", i))
			}
			if purged {
				s.purgeDataShards()
			}
			s.nodes[3].start()
			s.nodes[1].append("t", "c")
			s.awaitEqual(1, "t")
			s.awaitEqual(2, "idle")
			s.moveLeader(1, 7, 3)
			// The replica can be in sync before its shard has finished skipping the gap, which fails a claim in flight.
			testkit.Eventually(t, s.nodes[3].get("t").Leads)
			s.nodes[3].append("t", "d")
			s.awaitEqual(3, "t")
		})
	}
}

func TestTruncationsAndModesReplicate(t *testing.T) {
	s := newStagingCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	for i := range 30 {
		s.nodes[1].append("t", fmt.Sprint("a", i))
	}
	r := s.nodes[1].get("t")
	seal, err := r.SetMode(t.Context(), messages.ModeSealed)
	require.NoError(t, err)
	require.EqualValues(t, 30, seal)
	truncation, err := r.Truncate(t.Context(), 12, testRemoval)
	require.NoError(t, err)
	require.Equal(t, persistence.Truncation{From: 12, To: 30, Records: 18, Bytes: truncation.Bytes}, truncation)
	_, err = r.SetMode(t.Context(), messages.ModeMirroring)
	require.NoError(t, err)
	_, err = r.AppendMirror(t.Context(), 12, records(15, 3, 0))
	require.NoError(t, err)
	s.awaitEqual(1, "t")
	s.nodes[2].stop()
	_, _, err = r.RestartAt(t.Context(), 100, testRemoval)
	require.NoError(t, err)
	_, err = r.AppendMirror(t.Context(), 100, records(100, 3, 0))
	require.NoError(t, err)
	s.nodes[2].start()
	s.awaitEqual(1, "t")
	require.EqualValues(t, 100, s.nodes[2].get("t").Log().LogStart())
}

func TestNewReplicaIsCopiedDuringWrites(t *testing.T) {
	s := newStagingCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1)
	for i := range 300 {
		s.nodes[1].append("t", fmt.Sprint("a", i))
	}
	stop := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
				b := batch.Append(nil, batch.Plain(), batch.Record{Value: fmt.Append(nil, "b", i)})
				if _, err := s.nodes[1].get("t").produce(t.Context(), b, anyEpoch); err != nil {
					t.Errorf("append %d: %v", i, err)
					return
				}
			}
		}
	})
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = messages.TopicID{7}
	r.PartitionID = 0
	r.Replicas = []int32{1, 2, 3}
	s.nodes[2].writeMetadata(r)
	testkit.Eventually(t, func() bool { return s.nodes[2].get("t").order.ready() && s.nodes[3].get("t").order.ready() })
	close(stop)
	writer.Wait()
	s.awaitEqual(1, "t")
}

// A leader stops leading while it cannot read its own heartbeats back from the journal, and resumes
// when it can.
func TestIsolatedLeaderStopsLeading(t *testing.T) {
	t.Parallel()
	s := newTestCluster(t, 1, 2)
	s.createTopic("t", 7, 1, 2)
	s.nodes[1].append("t", "a")
	r := s.nodes[1].get("t")
	st := s.streams[s.nodes[1].journal.ShardOf(r.Key()).ID()]
	st.Stall(true)
	s.nodes[1].clock.SetAhead(2 * isolatedAfter)
	testkit.Eventually(t, func() bool { return r.LeadershipVersion()%2 == 0 })
	require.False(t, r.Leads())
	_, err := r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	st.Stall(false)
	testkit.Eventually(t, r.Leads)
	s.nodes[1].append("t", "b")
	s.awaitEqual(1, "t")
	require.EqualValues(t, 2, r.State().End)
}

// A lost journal message is resent as soon as a heartbeat that was sent after it is delivered.
func TestLostMessageIsResent(t *testing.T) {
	s := newTestCluster(t, 1, 2)
	s.createTopic("t", 7, 1, 2)
	s.nodes[1].append("t", "a")
	st := s.streams[s.nodes[1].journal.ShardOf(s.nodes[1].get("t").Key()).ID()]
	st.Lose(3)
	s.nodes[1].append("t", "b")
	s.awaitEqual(1, "t")
	require.EqualValues(t, 2, s.nodes[1].get("t").State().End)
}

// A process that was paused for longer than the isolation timeout stops leading as soon as it
// resumes, without waiting for the next periodic heartbeat check.
func TestResumedProcessIsIsolatedImmediately(t *testing.T) {
	s := newTestCluster(t, 1, 2)
	s.createTopic("t", 7, 1, 2)
	s.nodes[1].append("t", "a")
	r := s.nodes[1].get("t")
	sh := s.nodes[1].journal.ShardOf(r.Key())
	st := s.streams[sh.ID()]
	st.Stall(true)
	s.nodes[1].clock.SetAhead(2 * isolatedAfter)
	require.False(t, r.Leads())
	_, err := r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	st.Stall(false)
	testkit.Eventually(t, r.Leads)
}

func TestSingleNodeLogIsReplicatedToAddedNode(t *testing.T) {
	dataDir := t.TempDir()
	single := startNode(t, dataDir)
	single.writeMetadata(topicRecords("t", 7, 1, "", "")...)
	for i := range 20 {
		b := batch.Append(nil, batch.Plain(), batch.Record{Value: fmt.Append(nil, "a", i)})
		_, err := single.get("t", 0).produce(t.Context(), b, anyEpoch)
		require.NoError(t, err)
	}
	single.stop()

	s := newTestCluster(t)
	s.nodes[1] = &clusterNode{s: s, id: 1, dir: dataDir}
	s.nodes[1].start()
	require.NoError(t, s.nodes[1].meta.Claim(t.Context(), s.nodes[1].meta.State().LeaderEpoch+1))
	s.nodes[1].awaitLeader("t")
	s.nodes[1].append("t", "b")

	s.nodes[2] = &clusterNode{s: s, id: 2, dir: t.TempDir()}
	s.nodes[2].start()
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = s.nodes[1].get("t").Key().TopicID
	r.PartitionID = 0
	r.Replicas = []int32{1, 2}
	s.nodes[1].writeMetadata(r)
	s.awaitEqual(1, "t")
	require.EqualValues(t, 21, s.nodes[2].get("t").Log().End())
	for range 2 { // the node must also restart from the checkpoints that it wrote after the cluster grew
		s.nodes[1].stop()
		s.nodes[1].start()
		s.nodes[1].awaitLeader("t")
		s.nodes[1].append("t", "c")
		s.awaitEqual(1, "t")
	}
}

func (c *testCluster) purgeDataShards() {
	for id := range int32(testShards) {
		_, last, _ := c.streams[id].Bounds(c.t.Context())
		// Wait for the running nodes first, so that only stopped nodes miss the purged messages.
		for _, n := range c.nodes {
			if n.running {
				require.NoError(c.t, n.journal.Shard(id).WaitApplied(c.t.Context(), last))
			}
		}
		c.streams[id].Drop(last)
	}
}

func TestMain(m *testing.M) { bustest.Main(m, nil) }
