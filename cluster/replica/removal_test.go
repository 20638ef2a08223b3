package replica

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
	"kagami/test/sample"
	"kagami/test/testkit"
)

var (
	testRemoval   = messages.Removal{Reason: messages.RemovalFailback, Principal: "User:ops", Detail: "test"}
	sourceDeleted = messages.Removal{Reason: messages.RemovalSourceDeleted}
)

func noShortage() (needed, wanted int64) { return 0, 0 }

func openQuarantine(t *testing.T, fs persistence.FS, dir string) *quarantine.Store {
	t.Helper()
	q, err := quarantine.Open(quarantine.Options{
		FS: fs, DataDir: dir, Clock: clock.Wall{}, Logger: zap.NewNop(), Shortage: noShortage,
	})
	require.NoError(t, err)
	return q
}

// quarantinedBatches returns the batches of all quarantine entries.
func quarantinedBatches(t *testing.T, q *quarantine.Store) (batches []byte) {
	t.Helper()
	for _, e := range q.List() {
		for at := (quarantine.Cursor{Offset: e.StartOffset}); at.Offset < e.EndOffset; {
			page, err := q.Read(e.Topic, e.ID, at, false)
			require.NoError(t, err)
			batches = append(batches, page.Batches...)
			at = page.Next
		}
	}
	return batches
}

// batchRange returns one batch for each offset in [from, to).
func batchRange(from, to int64) (batches []byte) {
	for offset := from; offset < to; offset++ {
		b := batch.Single(1000, []byte("key"), fmt.Append(nil, offset))
		batch.SetOffsetAndEpoch(b, offset, 0)
		batches = append(batches, b...)
	}
	return batches
}

func mirrorInto(t *testing.T, r *Replica, batches ...[]byte) {
	t.Helper()
	_, err := r.SetMode(t.Context(), messages.ModeMirroring)
	require.NoError(t, err)
	for rest := bytes.Join(batches, nil); len(rest) > 0; {
		var b []byte
		_, b, rest, err = batch.Next(rest)
		require.NoError(t, err)
		batch.SetOffsetAndEpoch(b, r.State().End, 0)
		_, err = r.AppendMirror(t.Context(), r.State().End, b)
		require.NoError(t, err)
	}
	require.NoError(t, r.Flush(t.Context()))
}

// quarantiningReplica opens a single-node replica that has small segments and quarantines the
// records that it removes.
func quarantiningReplica(t *testing.T, fs persistence.FS) *Replica {
	t.Helper()
	m, err := persistence.Open(t.Context(), "/data", persistence.Options{FS: fs, FlushInterval: -1})
	require.NoError(t, err)
	checkpoints, err := checkpoint.Open(fs, "/data", zap.NewNop())
	require.NoError(t, err)
	// errors are ignored, because closing fails after a simulated crash.
	t.Cleanup(func() { _, _ = checkpoints.Close(), m.Close() })
	info := persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: "t"},
		Key:            messages.PartitionKey{TopicID: messages.TopicID{7}, CreatedAt: 1},
	}
	log, err := openOrCreate(t.Context(), m, info, persistence.Config{SegmentBytes: 1000})
	require.NoError(t, err)
	r, _, err := open(Options{
		Key: info.Key, Partition: info.TopicPartition, Node: 1, Log: log, Checkpoints: checkpoints,
		Logger:     zap.NewNop(),
		quarantine: &nodeQuarantine{Store: openQuarantine(t, fs, "/data"), clock: fixedTime{}, log: zap.NewNop()},
	})
	require.NoError(t, err)
	require.NoError(t, r.Claim(t.Context(), 5))
	return r
}

type fixedTime struct{ clock.Wall }

func (fixedTime) Now() time.Time { return time.UnixMilli(2000) }

// removalCase is one way of removing records. Its run function removes the offsets [from, to) from
// a log with the offsets 0 to 39.
type removalCase struct {
	from, to int64
	run      func(*Replica) error
}

func removalCases(t *testing.T) map[string]removalCase {
	t.Helper()
	return map[string]removalCase{
		"tail": {
			17, 40, func(r *Replica) error { _, err := r.Truncate(t.Context(), 17, testRemoval); return err },
		},
		"to zero": {0, 40, func(r *Replica) error { _, err := r.Truncate(t.Context(), 0, testRemoval); return err }},
		"restart": {
			0, 40, func(r *Replica) error { _, _, err := r.RestartAt(t.Context(), 99, testRemoval); return err },
		},
		"log start": {0, 17, func(r *Replica) error { return r.FollowLogStart(t.Context(), 17, sourceDeleted) }},
	}
}

func TestRemovedRecordsSurviveACrashAtAnyPoint(t *testing.T) {
	for name, c := range removalCases(t) {
		for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
			for step, crashed := 1, true; crashed; step += sample.Stride() {
				fs := faultfs.New()
				r := quarantiningReplica(t, fs)
				mirrorInto(t, r, batchRange(0, 40))
				fs.CrashAt = fs.Effects() + step
				err := c.run(r)
				crashed = fs.Crashed()
				require.True(t, crashed || err == nil, err)

				fs = fs.Restart(loss, rand.New(rand.NewPCG(1, uint64(step))))
				r = quarantiningReplica(t, fs)
				require.NoError(t, c.run(r))
				mirrorInto(t, r, batchRange(100, 103))
				q := openQuarantine(t, fs.Restart(faultfs.LoseUnsynced, nil), "/data")
				require.Equal(t, batchRange(c.from, c.to), quarantinedBatches(t, q), "%s, %s, step %d",
					name, loss, step)
			}
		}
	}
}

func TestFullDiskBlocksTruncationButNotRaisingLogStart(t *testing.T) {
	fs := faultfs.New()
	r := quarantiningReplica(t, fs)
	mirrorInto(t, r, batchRange(0, 40))
	fs.Fault = func(op faultfs.Op) error {
		if op.Kind == "write" && strings.Contains(op.Name, "quarantine") {
			return syscall.ENOSPC
		}
		return nil
	}
	_, err := r.Truncate(t.Context(), 17, testRemoval)
	require.ErrorIs(t, err, persistence.ErrStorage)
	require.NoError(t, r.FollowLogStart(t.Context(), 5, sourceDeleted))
	require.Equal(t, [2]int64{5, 40}, [2]int64{r.State().LogStart, r.State().End})
	fs.Fault = nil
	_, err = r.Truncate(t.Context(), 17, testRemoval)
	require.NoError(t, err)
	require.Equal(t, batchRange(17, 40), quarantinedBatches(t, r.quarantine.Store))
}

func TestOnlyRoutinePurgesSkipTheQuarantine(t *testing.T) {
	for topic, routine := range map[string]bool{
		"counts-KSTREAM-AGGREGATE-STATE-STORE-0000000003-repartition": true,
		"app-join-subscription-registration-topic":                    true,
		"app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic":   true,
		"counts-KSTREAM-AGGREGATE-STATE-STORE-0000000003-changelog":   false,
		"counts-repartition-changelog":                                false,
		"orders":                                                      false,
	} {
		r := quarantiningReplica(t, faultfs.New())
		r.tp.Topic = topic
		mirrorInto(t, r, batchRange(0, 10))
		require.NoError(t, r.FollowLogStart(t.Context(), 5, sourceDeleted))
		require.EqualValues(t, 5, r.State().LogStart, topic)
		require.Equal(t, routine, len(r.quarantine.List()) == 0, topic)
		require.Equal(t, routine, r.quarantine.earlyOffsets.Load() == 0, topic)
	}
}

func TestStopMarkersAloneAreNotQuarantined(t *testing.T) {
	for _, row := range []struct{ records, truncateTo, entries int64 }{{0, 0, 0}, {5, 5, 0}, {5, 0, 1}} {
		r := quarantiningReplica(t, faultfs.New())
		mirrorInto(t, r, batchRange(0, row.records), batch.MirrorPIDReset(0, 1000, "source"))
		_, err := r.Truncate(t.Context(), row.truncateTo, messages.Removal{Reason: messages.RemovalStopMarkers})
		require.NoError(t, err)
		require.Len(t, r.quarantine.List(), int(row.entries), row)
	}
}

func TestTruncatingCompactedRangeNeedsRecopy(t *testing.T) {
	r := quarantiningReplica(t, faultfs.New())
	transactional := batch.Append(nil, batch.Props{ProducerID: 1, Attributes: batch.AttrTransactional},
		batch.Record{Key: []byte("k")})
	mirrorInto(t, r, batchRange(0, 9), transactional)
	require.NoError(t, r.Roll(t.Context()))
	mirrorInto(t, r, batchRange(10, 12), batch.AbortMarker(1, 0, 0, 1000), batchRange(13, 15))
	require.False(t, r.TruncationNeedsRecopy(9))
	_, err := r.Compact(t.Context(), persistence.CompactionPolicy{Force: true, NowMillis: 2000})
	require.NoError(t, err)
	for offset, want := range map[int64]bool{0: false, 5: true, 9: true, 10: true, 12: true, 13: false, 15: false} {
		require.Equal(t, want, r.TruncationNeedsRecopy(offset), offset)
	}
}

// newClusterWithMirrorTopic returns a three-node cluster whose mirror topic t has 40 old records.
// The topic has no retention by time, and the given retention.bytes.
func newClusterWithMirrorTopic(t *testing.T, retentionBytes string) *testCluster {
	t.Helper()
	s := newStagingCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	s.nodes[1].writeMetadata(topicConfig("t", config.SegmentBytes, "1000"), topicConfig("t", config.RetentionMs, "-1"),
		topicConfig("t", config.RetentionBytes, retentionBytes), topicConfig("t", messages.MirrorNameConfig, "m"))
	mirrorInto(t, s.nodes[1].get("t"), batchRange(0, 40))
	s.awaitEqual(1, "t")
	return s
}

func TestEveryReplicaQuarantinesRemovedRecords(t *testing.T) {
	for name, c := range removalCases(t) {
		t.Run(name, func(t *testing.T) {
			s := newClusterWithMirrorTopic(t, "-1")
			s.nodes[2].stop() // node 2 will catch up by replaying the journal
			s.nodes[3].stop() // node 3 will have to copy a peer's log
			r := s.nodes[1].get("t")
			require.NoError(t, c.run(r))
			mirrorInto(t, r, batchRange(0, 1))
			s.nodes[2].start()
			s.awaitEqual(1, "t")
			s.purgeDataShards()
			s.nodes[3].start()
			s.awaitEqual(1, "t")
			want := batchRange(c.from, c.to)
			require.Equal(t, want, quarantinedBatches(t, s.nodes[1].quarantine))
			require.Equal(t, want, quarantinedBatches(t, s.nodes[2].quarantine))
			require.True(t, bytes.Contains(quarantinedBatches(t, s.nodes[3].quarantine), want))
			leader := s.nodes[1].quarantine.List()[0]
			follower := s.nodes[2].quarantine.List()[0]
			follower.Time = leader.Time
			require.Equal(t, leader, follower)

			s.nodes[1].writeMetadata(&wire.RemoveTopicRecord{TopicID: messages.TopicID{7}})
			for _, n := range s.nodes {
				require.Empty(t, n.quarantine.List())
			}
		})
	}
}

// The mirror lags far behind its source, whose retention by size removes the first 30 records. That
// is ordinary expiry, so a replica that missed it must not quarantine those records during its
// repair.
func TestRepairDoesNotQuarantineRecordsThatExpiredBySize(t *testing.T) {
	s := newClusterWithMirrorTopic(t, "100000")
	s.nodes[3].stop()
	r := s.nodes[1].get("t")
	_, err := r.proposeAndNotify(t.Context(), journal.Operation{Kind: journal.OpRaiseLogStart, Offset: 30})
	require.NoError(t, err)
	mirrorInto(t, r, batchRange(0, 1))
	s.awaitEqual(1, "t")
	s.purgeDataShards()
	s.nodes[3].start()
	s.awaitEqual(1, "t")
	testkit.Eventually(t, func() bool { return s.nodes[3].get("t").State().LogStart == 30 })
	require.Empty(t, s.nodes[3].quarantine.List())
}

func TestRecordsExpiredByShortenedRetentionAreQuarantined(t *testing.T) {
	s := newClusterWithMirrorTopic(t, "-1")
	s.nodes[1].writeMetadata(topicConfig("t", config.RetentionMs, "1"))
	s.nodes[1].writeMetadata(topicConfig("t", messages.MirrorNameConfig, ""))
	r := s.nodes[1].get("t")
	_, err := r.SetMode(t.Context(), messages.ModeWritable)
	require.NoError(t, err)
	s.nodes[1].replicas.RetainNow(t.Context())
	for _, n := range s.nodes {
		testkit.Eventually(t, func() bool { return n.get("t").State().LogStart == 40 })
		require.Equal(t, batchRange(0, 40), quarantinedBatches(t, n.quarantine))
	}
	require.EqualValues(t, 40, s.nodes[1].replicas.EarlyRemovals())
}

// A rewind makes the log writable, and the node has yet to apply the configs that it has restored.
func TestRetentionOfAMirroredTopicSparesAWritableLog(t *testing.T) {
	n := newClusterWithMirrorTopic(t, "-1").nodes[1]
	n.writeMetadata(topicConfig("t", config.RetentionMs, "1"))
	_, err := n.get("t").SetMode(t.Context(), messages.ModeWritable)
	require.NoError(t, err)
	n.get("t").SetSourceLogStart(40)
	n.replicas.RetainNow(t.Context())
	require.Zero(t, n.get("t").State().LogStart)
}

func TestRecordsAreQuarantinedWhenTheSourceEnablesCompaction(t *testing.T) {
	s := newClusterWithMirrorTopic(t, "-1")
	s.nodes[1].writeMetadata(topicConfig("t", config.CleanupPolicy, "compact"))
	c := s.nodes[2].compact("t", 1<<40)
	require.Positive(t, c.Segments)
	require.Equal(t, batchRange(0, c.CleanedTo), quarantinedBatches(t, s.nodes[2].quarantine))
}

// The cleaner revisits an unchanged log only when it is due.
func TestPostponedCompactionIsDueAgain(t *testing.T) {
	r := quarantiningReplica(t, faultfs.New())
	mirrorInto(t, r, batchRange(0, 9))
	require.NoError(t, r.Roll(t.Context()))
	nextDue := func() int64 {
		done, err := r.Compact(t.Context(), persistence.CompactionPolicy{Force: true, NowMillis: 2000})
		require.NoError(t, err)
		return done.NextDue
	}
	resume := r.SuspendCleanup()
	require.EqualValues(t, 2000, nextDue(), "cleanup is suspended")
	resume()
	stale := r.State()
	stale.End = 0
	stale.HighWatermark = 0
	published := r.published.Swap(&stale)
	require.EqualValues(t, 2000, nextDue(), "the high watermark trails the log")
	r.published.Store(published)
	require.Zero(t, nextDue())
}

func TestLogOfAQuarantinedTopicOutlivesIt(t *testing.T) {
	for _, tc := range []struct {
		name            string
		down, recreated bool
	}{
		{name: "running"}, {name: "running and recreated", recreated: true}, {name: "down", down: true},
		{name: "down and recreated", down: true, recreated: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			img := metadata.EmptyImage()
			change := func(records ...metadata.Record) {
				d, err := img.Apply(img.Offset()+1, records)
				require.NoError(t, err)
				img = d.New
			}
			// withNode starts the replicas of a node on the current image, calls f, applies its changes and stops them.
			withNode := func(f func(*Replicas)) *quarantine.Store {
				logs, err := persistence.Open(t.Context(), dir, persistence.Options{
					NodeID: 1, FS: persistence.OSFS{}, FlushInterval: -1,
				})
				require.NoError(t, err)
				checkpoints, err := checkpoint.Open(persistence.OSFS{}, dir, zap.NewNop())
				require.NoError(t, err)
				q := openQuarantine(t, persistence.OSFS{}, dir)
				rs := NewReplicas(t.Context(), ReplicasOptions{
					Node: 1, Logs: logs, Checkpoints: checkpoints, Quarantine: q, Logger: zap.NewNop(),
					RetentionInterval: time.Hour,
				})
				for _, step := range []func(*Replicas){f, func(*Replicas) {}} {
					rs.Apply(metadata.Delta{Old: metadata.EmptyImage(), New: img, Topics: map[string]struct{}{"t": {}}})
					require.NoError(t, rs.WaitApplied(t.Context(), img.Offset()))
					step(rs)
				}
				require.NoError(t, errors.Join(rs.Close(), checkpoints.Close(), logs.Close()))
				return q
			}
			remove := func() {
				topic := img.Topic("t")
				change(metadata.QuarantinedTopic{
					Name: "t", ID: topic.ID, CreatedAt: topic.CreatedAt, AtMillis: 1,
				}.Record(), removeTopic(topic.ID))
				if tc.recreated {
					change(topicRecords("t", 2, 1)...)
				}
			}
			change(&wire.ClusterRecord{ClusterID: "lBq12jYZRp-9wF3M9MPopg"})
			change(topicRecords("t", 1, 1)...)
			withNode(func(rs *Replicas) {
				r, err := rs.Get(messages.TopicPartition{Topic: "t"})
				require.NoError(t, err)
				_, err = r.produce(t.Context(), records(0, 5, 0), anyEpoch)
				require.NoError(t, err)
				if !tc.down {
					remove()
				}
			})
			if tc.down {
				remove()
			}
			q := withNode(func(*Replicas) {})
			require.Len(t, q.List(), 1)
			require.Equal(t, messages.RemovalTopicDeleted, q.List()[0].Reason)
			require.Len(t, quarantinedBatches(t, q), len(records(0, 5, 0)))
		})
	}
}
