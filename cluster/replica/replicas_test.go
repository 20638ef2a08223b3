package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// fakeStore is a LogStore of fakeLogs that survives simulated restarts.
type fakeStore struct {
	mu      sync.Mutex
	logs    map[messages.TopicPartition]*fakeLog
	infos   map[messages.TopicPartition]persistence.Info
	configs map[messages.TopicPartition]persistence.Config
	fail    map[messages.TopicPartition]error
	busy    sync.RWMutex // while a test holds it, logs are neither created nor deleted
	changes atomic.Int64 // counts the calls of Create and Delete as they begin
}

func newFakeStore() *fakeStore {
	return &fakeStore{
		logs: map[messages.TopicPartition]*fakeLog{}, infos: map[messages.TopicPartition]persistence.Info{},
		configs: map[messages.TopicPartition]persistence.Config{}, fail: map[messages.TopicPartition]error{},
	}
}

func (s *fakeStore) Infos() []persistence.Info {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.infos))
}

func (s *fakeStore) Open(
	_ context.Context, tp messages.TopicPartition, cfg persistence.Config,
) (persistence.Log, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.fail[tp]; err != nil {
		return nil, err
	}
	l := s.logs[tp]
	if l == nil {
		return nil, persistence.ErrNotFound
	}
	s.configs[tp] = cfg
	l.closed = false
	return l, nil
}

func (s *fakeStore) Create(_ context.Context, info persistence.Info, cfg persistence.Config) (persistence.Log, error) {
	s.changes.Add(1)
	s.busy.RLock()
	defer s.busy.RUnlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs[info.TopicPartition] != nil {
		return nil, persistence.ErrExists
	}
	l := &fakeLog{onConfig: func(c persistence.Config) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.configs[info.TopicPartition] = c
	}}
	s.logs[info.TopicPartition] = l
	s.infos[info.TopicPartition] = info
	s.configs[info.TopicPartition] = cfg
	return l, nil
}

func (s *fakeStore) Delete(_ context.Context, tp messages.TopicPartition) error {
	s.changes.Add(1)
	s.busy.RLock()
	defer s.busy.RUnlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.logs, tp)
	delete(s.infos, tp)
	return nil
}

func (s *fakeStore) config(tp messages.TopicPartition) persistence.Config {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.configs[tp]
}

// replicasFixture drives a Replicas with metadata images that the test builds.
type replicasFixture struct {
	t           testing.TB
	dir         string
	store       *fakeStore
	img         *metadata.Image
	checkpoints *checkpoint.Store
	rs          *Replicas
}

func newReplicasFixture(t *testing.T) *replicasFixture {
	t.Helper()
	w := &replicasFixture{t: t, dir: t.TempDir(), store: newFakeStore(), img: metadata.EmptyImage()}
	w.start()
	c := wire.NewPtrClusterRecord()
	c.ClusterID = "lBq12jYZRp-9wF3M9MPopg"
	w.apply(c)
	t.Cleanup(w.stop)
	return w
}

func (f *replicasFixture) start() {
	f.t.Helper()
	var err error
	f.checkpoints, err = checkpoint.Open(persistence.OSFS{}, f.dir, zap.NewNop())
	require.NoError(f.t, err)
	f.rs = NewReplicas(f.t.Context(), ReplicasOptions{
		Node: 1, Logs: f.store, Checkpoints: f.checkpoints, Logger: zap.NewNop(), RetentionInterval: time.Hour,
	})
	if f.img.Offset() >= 0 {
		all := map[string]struct{}{}
		for _, t := range f.img.Topics() {
			all[t.Name] = struct{}{}
		}
		f.rs.Apply(metadata.Delta{Old: metadata.EmptyImage(), New: f.img, Topics: all, Brokers: true})
		require.NoError(f.t, f.rs.WaitApplied(f.t.Context(), f.img.Offset()))
	}
}

func (f *replicasFixture) stop() {
	f.t.Helper()
	require.NoError(f.t, f.rs.Close())
	require.NoError(f.t, f.checkpoints.Close())
}

func (f *replicasFixture) applyAsync(records ...metadata.Record) {
	f.t.Helper()
	d, err := f.img.Apply(f.img.Offset()+1, records)
	require.NoError(f.t, err)
	f.img = d.New
	f.rs.Apply(d)
}

func (f *replicasFixture) apply(records ...metadata.Record) {
	f.t.Helper()
	f.applyAsync(records...)
	require.NoError(f.t, f.rs.WaitApplied(f.t.Context(), f.img.Offset()))
}

func (f *replicasFixture) get(topic string, partition int32) *Replica {
	f.t.Helper()
	r, err := f.rs.Get(messages.TopicPartition{Topic: topic, Partition: partition})
	require.NoError(f.t, err)
	return r
}

func topicRecords(name string, id byte, partitions int, configs ...string) []metadata.Record {
	r := wire.NewPtrTopicRecord()
	r.Name = name
	r.TopicID = messages.TopicID{id, byte(partitions)}
	out := []metadata.Record{r}
	for n := range partitions {
		out = append(out, metadata.PartitionRecord(r.TopicID, int32(n), metadata.Partition{
			Leader: 1, Replicas: []messages.NodeID{1}, ISR: []messages.NodeID{1},
		}))
	}
	for i := 0; i < len(configs); i += 2 {
		out = append(out, topicConfig(name, configs[i], configs[i+1]))
	}
	return out
}

func topicConfig(name, key, value string) metadata.Record {
	return metadata.ConfigRecord(messages.ResourceTopic, name, key, &value)
}

func removeTopic(id messages.TopicID) metadata.Record {
	r := wire.NewPtrRemoveTopicRecord()
	r.TopicID = id
	return r
}

func TestReplicasReflectMetadataChanges(t *testing.T) {
	w := newReplicasFixture(t)
	tp := messages.TopicPartition{Topic: "a", Partition: 1}
	_, err := w.rs.Get(tp)
	require.ErrorIs(t, err, messages.ErrUnknownTopicOrPartition)
	_, err = w.rs.ByID(messages.TopicID{9}, 0)
	require.ErrorIs(t, err, messages.ErrUnknownTopicID)

	w.apply(topicRecords("a", 1, 2, "segment.bytes", "5000")...)
	r := w.get("a", 1)
	id := w.img.Topic("a").ID
	require.Equal(t, w.img.Topic("a").Key(1), r.Key())
	same, err := w.rs.ByID(id, 1)
	require.NoError(t, err)
	require.Same(t, r, same)
	require.Equal(t, 5000, w.store.config(tp).SegmentBytes)
	require.False(t, w.store.config(tp).FlushAlways)
	require.True(t, r.Leads())
	require.False(t, r.State().ReadOnly)
	_, err = w.rs.Leading(tp, messages.TopicID{77})
	require.ErrorIs(t, err, messages.ErrUnknownTopicID)
	_, err = w.rs.Get(messages.TopicPartition{Topic: "a", Partition: 2})
	require.ErrorIs(t, err, messages.ErrUnknownTopicOrPartition)

	bump := wire.NewPtrPartitionChangeRecord()
	bump.TopicID = id
	bump.PartitionID = 1
	bump.MinLeaderEpoch = 9
	w.apply(bump)
	require.Equal(t, int32(10), r.State().LeaderEpoch)
	require.Equal(t, int32(0), w.get("a", 0).State().LeaderEpoch)

	w.apply(topicConfig("a", "segment.bytes", "6000"))
	require.Equal(t, 6000, w.store.config(tp).SegmentBytes)
	value := "2222"
	w.apply(metadata.ConfigRecord(messages.ResourceBroker, "", "log.index.interval.bytes", &value))
	require.Equal(t, 2222, w.store.config(tp).IndexIntervalBytes)

	w.apply(metadata.PartitionRecord(id, 2, metadata.Partition{
		Leader: 1, LeaderEpoch: 3, Replicas: []messages.NodeID{1},
	}))
	require.Equal(t, int32(3), w.get("a", 2).State().LeaderEpoch)
	require.Same(t, r, w.get("a", 1), "existing replicas are kept")

	away := wire.NewPtrPartitionChangeRecord()
	away.TopicID = id
	away.PartitionID = 2
	away.Leader = 5
	w.apply(away)
	_, err = w.rs.Leading(messages.TopicPartition{Topic: "a", Partition: 2}, messages.TopicID{})
	require.ErrorIs(t, err, messages.ErrNotLeader)
	_, err = w.get("a", 2).AppendInternal(t.Context(), records(0, 1, 0))
	require.ErrorIs(t, err, messages.ErrNotLeader)

	w.apply(topicRecords(messages.MirrorStateTopic, 3, 1)...)
	require.True(t, w.store.config(messages.TopicPartition{Topic: messages.MirrorStateTopic}).FlushAlways)
	n := 0
	w.rs.Range(func(*Replica) bool { n++; return true })
	require.Equal(t, 4, n)

	w.apply(removeTopic(id))
	_, err = w.rs.Get(tp)
	require.ErrorIs(t, err, messages.ErrUnknownTopicOrPartition)
	_, err = r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	require.Len(t, w.store.Infos(), 1)
}

// A recreated topic starts empty, even with the same name and ID.
func TestRecreatedTopicStartsEmpty(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	old := w.get("a", 0)
	_, err := old.produce(t.Context(), records(0, 5, 0), anyEpoch)
	require.NoError(t, err)
	id := w.img.Topic("a").ID
	w.applyAsync(removeTopic(id))
	w.apply(topicRecords("a", 1, 1)...) // the deletion and the recreation may be processed in one step
	r := w.get("a", 0)
	require.NotSame(t, old, r)
	require.Zero(t, r.State().End)
	require.Equal(t, id, r.Key().TopicID)

	// While the node is down, recreate topic a and delete topic b.
	_, err = r.produce(t.Context(), records(0, 5, 0), anyEpoch)
	require.NoError(t, err)
	w.apply(topicRecords("b", 2, 1)...)
	w.stop()
	d, err := w.img.Apply(w.img.Offset()+1,
		append([]metadata.Record{removeTopic(w.img.Topic("b").ID), removeTopic(id)}, topicRecords("a", 1, 1)...))
	require.NoError(t, err)
	w.img = d.New
	w.start()
	require.Zero(t, w.get("a", 0).State().End)
	require.Len(t, w.store.Infos(), 1, "b is deleted")
}

func TestReplicasKeepLogsThatTheMetadataLost(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	before := w.img
	w.apply(topicRecords("b", 2, 1)...)
	w.stop()
	w.img = before // simulate restoring the metadata from a backup
	w.start()
	require.Len(t, w.store.Infos(), 2)
	// Create another topic first, so that the new topic b is created at a later metadata offset
	// than the old one.
	w.apply(topicRecords("x", 3, 1)...)
	w.apply(topicRecords("b", 4, 1)...)
	require.Equal(t, w.img.Topic("b").Key(0), w.store.infos[messages.TopicPartition{Topic: "b"}].Key,
		"the new topic b replaces the old log")
}

func TestTopicDeletionRemovesLogThatFailedToOpen(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	_, err := w.get("a", 0).produce(t.Context(), records(0, 3, 0), anyEpoch)
	require.NoError(t, err)
	w.stop()
	tp := messages.TopicPartition{Topic: "a"}
	w.store.fail[tp] = persistence.ErrStorage
	w.start()
	_, err = w.rs.Get(tp)
	require.ErrorIs(t, err, messages.ErrStorage)
	w.apply(removeTopic(w.img.Topic("a").ID))
	require.Empty(t, w.store.Infos())
	w.store.mu.Lock()
	clear(w.store.fail)
	w.store.mu.Unlock()
	w.apply(topicRecords("a", 1, 1)...)
	require.Zero(t, w.get("a", 0).State().End)
}

// Client writes fail as soon as Replicas receives metadata that gives the topic a mirror.name,
// before the background reconciliation has processed that metadata.
func TestWriteGateClosesWithMetadata(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	r := w.get("a", 0)
	refused := func() {
		t.Helper()
		_, err := r.produce(t.Context(), records(0, 1, 0), anyEpoch)
		require.ErrorIs(t, err, messages.ErrReadOnlyTopic)
	}
	w.applyAsync(topicConfig("a", messages.MirrorNameConfig, "m"))
	refused()
	r.SetAdmit(true) // a partition actor with stale metadata tries to allow client writes
	refused()
	_, err := r.SetMode(t.Context(), messages.ModeMirroring)
	require.NoError(t, err)
	w.apply(topicConfig("a", messages.MirrorNameConfig, "m.paused"))
	refused()
	w.apply(topicConfig("a", messages.MirrorNameConfig, "m.stopped"))
	refused()
	_, err = r.SetMode(t.Context(), messages.ModeWritable)
	require.NoError(t, err)
	refused()
	r.SetAdmit(true)
	_, err = r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.NoError(t, err)
	w.apply(topicConfig("a", "retention.ms", "5"))
	require.False(t, r.State().ReadOnly, "another config changes nothing")

	w.apply(topicConfig("a", messages.MirrorNameConfig, "m"))
	_, err = r.SetMode(t.Context(), messages.ModeSealed)
	require.NoError(t, err)
	w.apply(metadata.ConfigRecord(messages.ResourceTopic, "a", messages.MirrorNameConfig, nil))
	require.False(t, r.State().ReadOnly, "a topic that left its mirror is an ordinary one")

	w.apply(topicRecords("born", 2, 1, messages.MirrorNameConfig, "m")...)
	require.True(t, w.get("born", 0).State().ReadOnly)
	w.stop()
	w.start()
	require.True(t, w.get("born", 0).State().ReadOnly, "read-only until STOPPED is known")
	require.False(t, w.get("a", 0).State().ReadOnly)
}

func TestWriteFenceRejectsRecordsAlsoAfterARestart(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	require.ErrorIs(t, w.get("a", 0).ConfirmWriteFence(t.Context()), messages.ErrInvalidRequest)
	w.apply(topicConfig("a", "mirror.write.fence", "returning"))
	for range 2 {
		require.NoError(t, w.get("a", 0).ConfirmWriteFence(t.Context()))
		_, err := w.get("a", 0).produce(t.Context(), records(0, 1, 0), anyEpoch)
		require.ErrorIs(t, err, messages.ErrReadOnlyTopic)
		w.stop()
		w.start()
	}
	w.apply(metadata.ConfigRecord(messages.ResourceTopic, "a", "mirror.write.fence", nil))
	_, err := w.get("a", 0).produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.NoError(t, err)
}

func TestSubscribersReceiveAppliedImages(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	got := make(chan AppliedImage, 10)
	cancel := w.rs.Subscribe(func(a AppliedImage) {
		if _, err := w.rs.Leading(messages.TopicPartition{Topic: "a"}, messages.TopicID{}); err != nil {
			t.Error(err)
		}
		got <- a
	})
	first := <-got
	require.Nil(t, first.Topics)
	require.NotNil(t, first.Image.Topic("a"))
	w.apply(topicRecords("b", 2, 1)...)
	require.Equal(t, map[string]struct{}{"b": {}}, (<-got).Topics)
	cancel()
	w.apply(topicRecords("c", 3, 1)...)
	require.Empty(t, got)
}

func TestFailedOpenDoesNotAffectOtherPartitions(t *testing.T) {
	w := newReplicasFixture(t)
	bad := messages.TopicPartition{Topic: "a", Partition: 1}
	w.store.fail[bad] = persistence.ErrCorrupt
	w.apply(topicRecords("a", 1, 3)...)
	_, err := w.rs.Get(bad)
	require.ErrorIs(t, err, messages.ErrStorage)
	require.ErrorIs(t, err, persistence.ErrCorrupt)
	require.True(t, w.get("a", 0).Leads())
	require.True(t, w.get("a", 2).Leads())
	w.store.mu.Lock()
	delete(w.store.fail, bad)
	w.store.mu.Unlock()
	changed := make(chan AppliedImage, 2)
	defer w.rs.Subscribe(func(a AppliedImage) { changed <- a })()
	<-changed
	w.rs.retryUnopened()
	<-changed
	require.True(t, w.get("a", 1).Leads())
}

func TestPeriodicRetentionRespectsCleanupPolicy(t *testing.T) {
	dataDir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		w := &replicasFixture{t: t, dir: dataDir, store: newFakeStore(), img: metadata.EmptyImage()}
		w.start()
		w.apply(topicRecords("old", 1, 1, "retention.bytes", "10")...)
		w.apply(topicRecords("kept", 2, 1, "cleanup.policy", "compact", "retention.bytes", "10")...)
		w.apply(topicRecords("returning", 3, 1, "retention.bytes", "10")...)
		w.apply(metadata.TargetRecord(messages.Target{
			Mirror: "m", Return: &messages.Return{}, Topics: []messages.TargetTopic{{Name: "returning"}},
		}))
		for _, name := range []string{"old", "kept", "returning"} {
			_, err := w.get(name, 0).produce(t.Context(), records(0, 3, 0), anyEpoch)
			require.NoError(t, err)
		}
		time.Sleep(time.Hour/10 + time.Second)
		synctest.Wait()
		require.Equal(t, int64(3), w.get("old", 0).State().LogStart)
		require.Zero(t, w.get("kept", 0).State().LogStart)
		require.Zero(t, w.get("returning", 0).State().LogStart)

		// Logs without new appends are checked for retention only once every idlePasses intervals.
		// Verify that such a log still expires within that time after a restart.
		_, err := w.get("old", 0).produce(t.Context(), records(0, 3, 0), anyEpoch)
		require.NoError(t, err)
		w.stop()
		w.start()
		time.Sleep(time.Hour/10 + idlePasses*time.Hour + time.Second)
		synctest.Wait()
		require.Equal(t, int64(6), w.get("old", 0).State().LogStart)
		w.stop()
	})
}

func TestClosedReplicasRejectAppendsAndWaits(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("a", 1, 1)...)
	r := w.get("a", 0)
	require.NoError(t, w.rs.Close())
	require.NoError(t, w.rs.Close())
	_, err := r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	require.ErrorIs(t, w.rs.WaitApplied(t.Context(), 1<<40), cluster.ErrClosed)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Error(t, w.rs.WaitApplied(ctx, 1<<40))
}

// Appends, reads and watchers run while topics are created, deleted and reconfigured. Every
// acknowledged record must be in the log, and only expected errors may occur.
func TestAppendsSurviveConcurrentMetadataChanges(t *testing.T) {
	w := newReplicasFixture(t)
	w.apply(topicRecords("steady", 1, 4)...)
	stop := make(chan struct{})
	var clients sync.WaitGroup
	acked := make([]int64, 4)
	for p := range int32(4) {
		clients.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				r, err := w.rs.Leading(messages.TopicPartition{Topic: "steady", Partition: p}, messages.TopicID{})
				if err != nil {
					t.Error(err)
					return
				}
				if _, err := r.produce(t.Context(), records(0, 1, 0), anyEpoch); err != nil {
					t.Error(err)
					return
				}
				acked[p]++
				if c, err := w.rs.Leading(messages.TopicPartition{Topic: "comes and goes"},
					messages.TopicID{}); err == nil {
					_, err = c.produce(t.Context(), records(0, 1, 0), anyEpoch)
					if err != nil && !errors.Is(err, messages.ErrNotLeader) &&
						!errors.Is(err, messages.ErrReadOnlyTopic) {
						t.Error(err)
						return
					}
					c.Watch(func() { c.State() })()
				}
			}
		})
	}
	id := w.img.Topic("steady").ID
	for i := range 60 {
		bump := wire.NewPtrPartitionChangeRecord()
		bump.TopicID = id
		bump.PartitionID = int32(i % 4)
		bump.MinLeaderEpoch = int32(i)
		w.applyAsync(topicRecords("comes and goes", 9, 1)...)
		w.applyAsync(bump, topicConfig("steady", "segment.bytes", fmt.Sprint(1000+i)))
		if i%3 == 0 {
			require.NoError(t, w.rs.WaitApplied(t.Context(), w.img.Offset()))
		}
		w.applyAsync(removeTopic(w.img.Topic("comes and goes").ID))
	}
	require.NoError(t, w.rs.WaitApplied(t.Context(), w.img.Offset()))
	close(stop)
	clients.Wait()
	for p := range int32(4) {
		s := w.get("steady", p).State()
		require.Equal(t, acked[p], s.End)
		require.Equal(t, w.img.Topic("steady").Partitions[p].LeaderEpoch, s.LeaderEpoch)
	}
	require.Len(t, w.store.Infos(), 4)
}

func TestRestartWithIdlePartitionsWritesNoCheckpoints(t *testing.T) {
	w := newReplicasFixture(t)
	var all []metadata.Record
	for i := range 100 {
		all = append(all, topicRecords(fmt.Sprintf("t%d", i), byte(i), 100)...)
	}
	began := time.Now()
	w.apply(all...)
	t.Logf("created 10,000 partitions in %v", time.Since(began))
	began = time.Now()
	w.stop()
	t.Logf("closed them in %v", time.Since(began))
	path := filepath.Join(w.dir, checkpoint.FileName)
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	began = time.Now()
	w.start()
	t.Logf("opened them in %v", time.Since(began))
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	require.True(t, bytes.Equal(before, after), "the checkpoint file has changed")
	require.True(t, w.get("t99", 99).Leads())
}

func BenchmarkReplicaAppend(b *testing.B) {
	for _, size := range []int{1 << 10, 64 << 10} {
		value := make([]byte, size-100)
		raw := batch.Append(nil, batch.Plain(), batch.Record{Value: value})
		g := newReplicaFixture(b)
		b.Run(fmt.Sprintf("client/batch=%dKiB", size>>10), func(b *testing.B) {
			b.ReportAllocs()
			b.SetBytes(int64(len(raw)))
			for b.Loop() {
				if _, err := g.r.produce(b.Context(), raw, anyEpoch); err != nil {
					b.Fatal(err)
				}
				g.log.batches = g.log.batches[:0]
			}
		})
		if _, err := g.r.SetMode(b.Context(), messages.ModeMirroring); err != nil {
			b.Fatal(err)
		}
		b.Run(fmt.Sprintf("mirror/batch=%dKiB", size>>10), func(b *testing.B) {
			b.ReportAllocs()
			b.SetBytes(int64(len(raw)))
			for b.Loop() {
				end := g.r.State().End
				batch.SetOffsetAndEpoch(raw, end, 1)
				if _, err := g.r.AppendMirror(b.Context(), end, raw); err != nil {
					b.Fatal(err)
				}
				g.log.batches = g.log.batches[:0]
			}
		})
	}
}

// The metadata log is itself stored in a Replica. After a restart, the topics that it lists are
// reopened with their records.
func TestMetadataLogRestoresTopicsAfterRestart(t *testing.T) {
	store := newFakeStore()
	dataDir := t.TempDir()
	var offset int64
	for iteration := range 2 {
		checkpoints, err := checkpoint.Open(persistence.OSFS{}, dataDir, zap.NewNop())
		require.NoError(t, err)
		r, err := OpenMetadataReplica(t.Context(), 1, store, checkpoints, zap.NewNop())
		require.NoError(t, err)
		require.True(t, store.config(r.TopicPartition()).FlushAlways)
		_, err = r.AppendInternal(t.Context(), records(0, 1, 0))
		require.ErrorIs(t, err, messages.ErrNotLeader, "appends must fail before the controller's claim")
		require.NoError(t, r.Claim(t.Context(), int32(iteration)))
		ms, err := metadata.Open(t.Context(), metadata.Options{
			Journal: r, Source: r, Dir: t.TempDir(), Now: func() int64 { return 1 }, Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		rs := NewReplicas(t.Context(), ReplicasOptions{
			Node: 1, Logs: store, Checkpoints: checkpoints, Logger: zap.NewNop(),
		})
		cancel := ms.Subscribe(rs.Apply)
		if iteration == 0 {
			offset, err = ms.Append(t.Context(), topicRecords("a", 1, 2), messages.Requester{})
			require.NoError(t, err)
		}
		require.NoError(t, rs.WaitApplied(t.Context(), offset))
		got, err := rs.Leading(messages.TopicPartition{Topic: "a", Partition: 1}, messages.TopicID{})
		require.NoError(t, err)
		require.Equal(t, int64(3*iteration), got.State().End)
		_, err = got.produce(t.Context(), records(0, 3, 0), anyEpoch)
		require.NoError(t, err)
		cancel()
		require.NoError(t, rs.Close())
		require.NoError(t, ms.Close())
		require.NoError(t, r.Close())
		require.NoError(t, checkpoints.Close())
	}
}

// In a multi-node cluster the journal provides durability, so appends are not synced.
func TestReplicatedLogsSkipFsync(t *testing.T) {
	internal := &metadata.Topic{Name: messages.MirrorStateTopic}
	single := &ReplicasOptions{}
	several := &ReplicasOptions{Replicator: &Replicator{}}
	require.True(t, single.settings(internal, nil).log.FlushAlways)
	require.False(t, several.settings(internal, nil).log.FlushAlways)
}
