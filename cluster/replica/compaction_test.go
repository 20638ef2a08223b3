package replica

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/logtest"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

func TestCompactionSettingsComeFromTopicConfigs(t *testing.T) {
	topic := func(name string, kv ...string) *metadata.Topic {
		out := &metadata.Topic{Name: name, Configs: map[string]string{}}
		for i := 0; i < len(kv); i += 2 {
			out.Configs[kv[i]] = kv[i+1]
		}
		return out
	}
	s := settingsOf(topic("t"), nil)
	require.False(t, s.compacts)
	require.Equal(t, int64(604800000), s.log.SegmentMillis)
	s = settingsOf(topic("t", config.CleanupPolicy, "compact,delete", config.MaxCompactionLagMs, "5000",
		config.MinCompactionLagMs, "7"), nil)
	require.True(t, s.compacts)
	require.True(t, s.deletes)
	require.Equal(t, int64(5000), s.log.SegmentMillis, "a segment rolls early enough to be cleaned in time")
	require.Equal(t, CompactionSettings{
		DeleteRetentionMillis: 86400000, MinLagMillis: 7, MaxLagMillis: 5000, MinDirtyRatio: 0.5,
	}, s.compaction)
	s = settingsOf(topic(messages.MirrorStateTopic, config.CleanupPolicy, "compact"),
		map[string]string{config.MirrorStateAuditRetention: "99"})
	require.True(t, s.compaction.MirrorStates)
	require.Equal(t, int64(99), s.compaction.AuditMillis)
	require.Equal(t, int64(math.MaxInt64), s.compaction.MaxLagMillis)
}

// createCompactedTopic creates a topic with small segments and cleanup.policy=compact.
func (c *testCluster) createCompactedTopic(name string, id byte, replicas ...messages.NodeID) {
	c.t.Helper()
	r := wire.NewPtrTopicRecord()
	r.Name = name
	r.TopicID = messages.TopicID{id}
	p := metadata.PartitionRecord(r.TopicID, 0, metadata.Partition{
		Leader: replicas[0], Replicas: replicas, ISR: replicas,
	})
	c.nodes[replicas[0]].writeMetadata(r, p, topicConfig(name, config.CleanupPolicy, "compact"),
		topicConfig(name, config.SegmentBytes, "1000"))
}

func (n *clusterNode) put(topic, key, value string) {
	n.s.t.Helper()
	r := batch.Record{Timestamp: 1000, Key: []byte(key), Value: []byte(value)}
	if value == "" {
		r.Value = nil
	}
	_, err := n.get(topic).produce(n.s.t.Context(), batch.Append(nil, batch.Plain(), r), anyEpoch)
	require.NoError(n.s.t, err)
}

// latestValues returns the latest value of each key and the number of records.
func (n *clusterNode) latestValues(topic string) (values map[string]string, records int) {
	n.s.t.Helper()
	values = map[string]string{}
	for b := n.logBytes(topic); len(b) > 0; {
		_, whole, rest, err := batch.Next(b)
		require.NoError(n.s.t, err)
		for r, err := range batch.Records(whole) {
			require.NoError(n.s.t, err)
			records++
			values[string(r.Key)] = string(r.Value)
			if r.Value == nil {
				delete(values, string(r.Key))
			}
		}
		b = rest
	}
	return values, records
}

func (n *clusterNode) compact(topic string, now int64) persistence.Compaction {
	n.s.t.Helper()
	var out persistence.Compaction
	n.replicas.Compacted(func(r *Replica, s CompactionSettings) bool {
		if r.TopicPartition().Topic != topic {
			return true
		}
		p := s.Policy()
		p.NowMillis = now
		p.Force = true
		p.DeleteRetentionMillis = 100
		var err error
		out, err = r.Compact(n.s.t.Context(), p)
		require.NoError(n.s.t, err)
		return false
	})
	return out
}

// awaitEnds waits until all running replicas are in sync and have the same log end as the
// reference node.
func (c *testCluster) awaitEnds(reference messages.NodeID, topic string) {
	c.t.Helper()
	want := c.nodes[reference].get(topic).order.State()
	for id, n := range c.nodes {
		if !n.running || !c.nodes[reference].isAssigned(id, c.nodes[reference].get(topic).Key()) {
			continue
		}
		testkit.Eventually(c.t, func() bool {
			r, err := n.replicas.Get(messages.TopicPartition{Topic: topic})
			return err == nil && r.order.ready() && r.State().End == want.LogEnd && r.Log().End() == want.LogEnd
		}, "node %d of %s: %d", id, topic, want.LogEnd)
	}
}

// Replicas compact independently but agree on the log end and the latest values, also after a
// restart, a leader change and a truncation.
func TestReplicasCompactIndependently(t *testing.T) {
	s := newStagingCluster(t, 1, 2, 3)
	s.createCompactedTopic("t", 7, 1, 2, 3)
	for i := range 200 {
		s.nodes[1].put("t", fmt.Sprint("key ", i%7), fmt.Sprint("value ", i))
	}
	s.awaitEnds(1, "t")
	c := s.nodes[2].compact("t", 1<<40)
	require.Positive(t, c.Segments)
	require.Zero(t, s.nodes[1].get("t").Log().PurgedTo())
	want, all := s.nodes[1].latestValues("t")
	require.Equal(t, 200, all)
	got, left := s.nodes[2].latestValues("t")
	require.Equal(t, want, got)
	require.Less(t, left, 60)

	s.nodes[2].stop()
	s.nodes[2].start()
	s.awaitEnds(1, "t")
	_, again := s.nodes[2].latestValues("t")
	require.Equal(t, left, again, "nothing was copied")

	s.moveLeader(1, 7, 2)
	s.awaitEnds(1, "t")
	s.nodes[2].put("t", "key 1", "new")
	s.awaitEnds(2, "t")
	// The compacted replica, now the leader, truncates its log. All replicas must then end at the
	// same offset.
	r := s.nodes[2].get("t")
	for _, mode := range []messages.Mode{messages.ModeSealed} {
		_, err := r.SetMode(t.Context(), mode)
		require.NoError(t, err)
	}
	truncation, err := r.Truncate(t.Context(), c.CleanedTo-20, testRemoval)
	require.NoError(t, err)
	require.Less(t, truncation.From, c.CleanedTo-20, "the compacted gap before the offset is truncated too")
	s.awaitEnds(2, "t")
}

// syncedFS records each file's contents at its last fsync, to simulate a power failure.
type syncedFS struct {
	persistence.OSFS
	mu     sync.Mutex
	synced map[string][]byte
}

type syncedFile struct {
	persistence.File
	fs   *syncedFS
	name string
}

func (f *syncedFS) OpenFile(name string, create bool) (persistence.File, error) {
	file, err := f.OSFS.OpenFile(name, create)
	return &syncedFile{file, f, name}, err
}

func (f *syncedFS) Rename(from, to string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.synced[to] = f.synced[from]
	return f.OSFS.Rename(from, to)
}

func (f *syncedFile) Sync() error {
	b, err := os.ReadFile(f.name)
	if err != nil {
		return err
	}
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.fs.synced[f.name] = b
	return f.File.Sync()
}

// After a power failure, the log end in the surviving checkpoint must lie beyond the compacted
// range. Recovery truncates the log to that offset, and cannot do so exactly inside a compacted
// range.
func TestCompactedLogKeepsItsCheckpoint(t *testing.T) {
	disk := &syncedFS{synced: map[string][]byte{}}
	s := &testCluster{t: t, checkpointFS: disk}
	s.startNodes(1, 2, 3)
	s.createCompactedTopic("t", 7, 1, 2, 3)
	n := s.nodes[2]
	for i := range 200 {
		s.nodes[1].put("t", fmt.Sprint("key ", i%7), fmt.Sprint("value ", i))
		if i == 100 {
			s.awaitEnds(1, "t")
			require.NoError(t, n.journal.Checkpoint())
		}
	}
	s.awaitEnds(1, "t")
	c := n.compact("t", 1<<40)
	require.Greater(t, c.CleanedTo, int64(150))
	want, left := n.latestValues("t")
	require.Less(t, left, 60)
	checkpoints := filepath.Join(n.dir, checkpoint.FileName)
	disk.mu.Lock()
	synced := slices.Clone(disk.synced[checkpoints])
	disk.mu.Unlock()
	n.stop()
	require.NoError(t, os.WriteFile(checkpoints, synced, 0o600))
	n.start()
	s.awaitEnds(1, "t")
	got, again := n.latestValues("t")
	require.Equal(t, want, got)
	require.Equal(t, left, again, "the log must be neither truncated nor copied")
}

// A truncation removes a key's latest values, so an older value becomes current again. A follower
// that has already compacted that older value away must copy the log from a peer.
func TestFollowerCompactedPastTruncationCopiesPeer(t *testing.T) {
	s := newStagingCluster(t, 1, 2, 3)
	s.createCompactedTopic("t", 7, 1, 2, 3)
	for i := range 100 {
		s.nodes[1].put("t", "key", fmt.Sprint("value ", i))
	}
	s.awaitEnds(1, "t")
	c := s.nodes[2].compact("t", 1<<40)
	require.Positive(t, c.Segments)
	r := s.nodes[1].get("t")
	_, err := r.SetMode(t.Context(), messages.ModeSealed)
	require.NoError(t, err)
	truncation, err := r.Truncate(t.Context(), c.CleanedTo-17, testRemoval)
	require.NoError(t, err)
	require.Equal(t, c.CleanedTo-17, truncation.From)
	s.awaitEqual(1, "t")
	s.nodes[2].stop()
	s.nodes[2].start()
	s.awaitEnds(1, "t")
	chunk, err := s.nodes[2].get("t").Log().Read(truncation.From, 100, truncation.From, true)
	require.NoError(t, err)
	require.Zero(t, chunk.Len)
	_, err = r.SetMode(t.Context(), messages.ModeWritable)
	require.NoError(t, err)
	s.nodes[1].put("t", "key", "last")
	s.awaitEnds(1, "t")
	for id := range s.nodes {
		got, _ := s.nodes[id].latestValues("t")
		require.Equal(t, map[string]string{"key": "last"}, got)
	}
}

// A truncation to an offset that compaction has removed leaves the log ending at exactly that
// offset, also when it is repeated, as in crash recovery.
func TestTruncationIntoCompactedGapIsRepeatable(t *testing.T) {
	l := logtest.NewLog(t)
	for _, at := range []int64{0, 10} {
		b := batch.Single(5, []byte("k"), []byte("v"))
		batch.SetOffsetAndEpoch(b, at, 3)
		_, err := l.Append(b, persistence.AppendOptions{})
		require.NoError(t, err)
	}
	d := &applier{log: l, replicated: true}
	for range 2 {
		truncation, err := d.truncate(journal.Operation{Kind: journal.OpTruncate, Offset: 8})
		require.NoError(t, err)
		require.Equal(t, int64(8), l.End())
		require.Equal(t, int64(8), truncation.From)
	}
	require.Equal(t, int32(3), l.LatestEpoch())
}

// A replica was down while a tombstone was written and later compacted away. It must not keep the
// deleted key. The test also checks that a new replica can copy a compacted log.
func TestRepairCopiesCompactedLog(t *testing.T) {
	s := newStagingCluster(t, 1, 2, 3)
	s.createCompactedTopic("t", 7, 1, 2)
	for i := range 40 {
		s.nodes[1].put("t", fmt.Sprint("key ", i%7), fmt.Sprint("value ", i))
	}
	s.awaitEnds(1, "t")
	s.nodes[2].stop()
	s.nodes[1].put("t", "key 3", "")
	for iteration := range int64(3) {
		for i := range 40 {
			s.nodes[1].put("t", fmt.Sprint("other ", i%5), fmt.Sprint(i))
		}
		s.nodes[1].compact("t", 1<<40+1000*iteration)
	}
	want, records := s.nodes[1].latestValues("t")
	require.NotContains(t, want, "key 3")
	require.Less(t, records, 50)
	require.Equal(t, int64(41), s.nodes[1].get("t").Log().PurgedTo())
	s.purgeDataShards()
	s.nodes[2].start()
	s.nodes[1].put("t", "end", "x")
	s.awaitEnds(1, "t")
	want, records = s.nodes[1].latestValues("t")
	got, n := s.nodes[2].latestValues("t")
	require.Equal(t, want, got)
	require.Equal(t, records, n)

	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = messages.TopicID{7}
	r.PartitionID = 0
	r.Replicas = []int32{1, 2, 3}
	s.nodes[2].writeMetadata(r)
	s.awaitEnds(1, "t")
	got, _ = s.nodes[3].latestValues("t")
	require.Equal(t, want, got)
}

func TestCopyChunkCarriesPurgedOffset(t *testing.T) {
	for _, purged := range []int64{0, 77} {
		sent := copyChunk{from: 3, position: 9, state: journal.NewState(), purged: purged, batches: []byte("batches")}
		b, err := encodeChunk(sent)
		require.NoError(t, err)
		got, err := parseChunk(3, b)
		require.NoError(t, err)
		require.Equal(t, sent, got)
	}
}
