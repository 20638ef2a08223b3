//go:build integration

package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// fileDamage applies a fault to one of the files that match a pattern.
type fileDamage struct {
	pattern string
	which   int // which matching file to damage: 0 for the first, 1 for the middle, 2 for the last
	fault   func([]byte) []byte
}

// apply damages one matching file in dir and reports whether there was one.
func (d fileDamage) apply(t *testing.T, dir string) bool {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, d.pattern))
	require.NoError(t, err)
	if len(paths) == 0 {
		return false
	}
	path := paths[(len(paths)-1)*d.which/2]
	// Ignore the error. Reading fails for a directory, but the only fault that is applied to
	// directories is deletion, which needs no content.
	content, _ := os.ReadFile(path)
	if content = d.fault(content); content == nil {
		require.NoError(t, os.RemoveAll(path))
	} else {
		require.NoError(t, os.WriteFile(path, content, 0o600))
	}
	return true
}

func flipByte(pos int) func([]byte) []byte {
	return func(b []byte) []byte { b[pos] ^= 1; return b }
}

// partitionDamages returns every kind of damage to a partition directory. Each key describes the
// damage and serves as the name of the topic that receives it.
func partitionDamages() map[string]fileDamage {
	cases := map[string]fileDamage{"segments-directory": {"", 0, journalFaults["deleted"]}}
	faults := map[string]func([]byte) []byte{
		"offset": flipByte(7), "epoch": flipByte(15),
		"boundary": func(b []byte) []byte { return b[:12+binary.BigEndian.Uint32(b[8:])] },
	}
	maps.Copy(faults, journalFaults)
	for name, fault := range faults {
		for which := range 3 {
			cases[fmt.Sprint("segment", which, "-", name)] = fileDamage{"*.log", which, fault}
			cases[fmt.Sprint("segment", which, "-compacted-", name)] = fileDamage{"*.log", which, fault}
		}
	}
	for name, fault := range journalFaults {
		for _, file := range []string{
			".index", ".timeindex", ".txnindex", ".snapshot", "-checkpoint", ".manifest", ".metadata",
		} {
			cases["file"+file+"-"+name] = fileDamage{"*" + file, 2, fault}
		}
	}
	return cases
}

// startDamageFixture starts a cluster of size nodes and creates the topics. Each topic gets several
// segments with 100 committed and 30 aborted records, all flushed to disk.
func startDamageFixture(t *testing.T, size int, scrubInterval string, topics []string) *fixture {
	t.Helper()
	nodes := StartCluster(t, ClusterOptions{Nodes: size, Alone: size == 1, Direct: true, Properties: map[string]string{
		"kagami.scrub.interval.ms": scrubInterval, "kagami.journal.checkpoint.interval.ms": "200",
		"log.flush.interval.ms":  "100",
		"log.cleaner.backoff.ms": "200", "metadata.log.max.record.bytes.between.snapshots": "1000",
		"transaction.state.log.num.partitions": "1", "transaction.state.log.replication.factor": fmt.Sprint(size),
	}})
	if size == 1 {
		require.NoError(t, nodes.Start(t.Context(), 1))
	}
	w := newClusterFixtureFor(t, nil, nodes)
	for _, topic := range topics {
		configs := []string{"segment.bytes=32000"}
		if strings.Contains(topic, "compacted") {
			configs = append(configs, "cleanup.policy=compact")
		}
		testkit.CreateTopic(t, w.b.cl, topic, 1, int16(size), configs...)
	}
	cl, err := newProducer(nodes.Bootstrap(), kgo.TransactionalID("damage"), kgo.ManualFlushing())
	require.NoError(t, err)
	defer cl.Close()
	w.committed = map[string][]*kgo.Record{}
	for iteration := range 13 {
		commit := iteration%5 != 1
		require.NoError(t, cl.BeginTransaction())
		for i := range 10 * len(topics) {
			r := &kgo.Record{Topic: topics[i/10], Key: numberedValue(11*iteration + i%10), Value: make([]byte, 600)}
			cl.Produce(w.ctx, r, nil)
			if commit {
				w.committed[r.Topic] = append(w.committed[r.Topic], r)
			}
		}
		require.NoError(t, cl.Flush(w.ctx))
		require.NoError(t, cl.EndTransaction(w.ctx, kgo.TransactionEndTry(commit)))
	}
	w.awaitIntact(topics)
	w.awaitFlushed(topics)
	return w
}

// awaitFlushed waits until the topics' logs are flushed on all nodes. Tests must damage only
// flushed data, because recovery treats damage to unflushed data as the normal result of a power
// failure.
func (fix *fixture) awaitFlushed(topics []string) {
	fix.t.Helper()
	for _, id := range fix.nodes.IDs() {
		for _, topic := range topics {
			testkit.Await(fix.t, "the flush", func() error {
				ends, err := fix.b.TopicEnds(fix.ctx, topic)
				if err != nil {
					return err
				}
				end := string(binary.BigEndian.AppendUint64(nil, uint64(ends[0].End)))
				if b, _ := os.ReadFile(filepath.Join(fix.nodes.Node(id).DataDir(), topic+"-0",
					"partition.manifest")); !strings.Contains(string(b), end) {
					return fmt.Errorf("%s is not flushed on node %d", topic, id)
				}
				return nil
			})
		}
	}
}

// readIntact reads a topic that startDamageFixture filled, with read_committed isolation. It
// returns the error of a failed fetch, and fails the test if records are wrong or missing.
func (fix *fixture) readIntact(ctx context.Context, topic string) error {
	fix.t.Helper()
	detail, err := fix.b.Topic(ctx, topic)
	if err != nil {
		return err
	}
	want := fix.committed[topic]
	lastMarker := want[len(want)-1].Offset + 1
	for offset := int64(0); offset <= lastMarker; {
		p := kmsg.NewFetchRequestTopicPartition()
		req := kmsg.NewPtrFetchRequest()
		p.FetchOffset = offset
		p.PartitionMaxBytes = 1 << 20
		req.IsolationLevel = 1
		req.Topics = []kmsg.FetchRequestTopic{{
			Topic: topic, TopicID: detail.ID, Partitions: []kmsg.FetchRequestTopicPartition{p},
		}}
		resp, err := req.RequestWith(ctx, fix.b.cl.Broker(int(detail.Partitions[0].Leader)))
		if err == nil {
			err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
		}
		if err != nil {
			return fmt.Errorf("fetch %s at %d: %w", topic, offset, err)
		}
		got, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
			Offset: offset, IsolationLevel: kgo.ReadCommitted(),
		},
			&resp.Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
		require.NoError(fix.t, got.Err, topic)
		for _, r := range got.Records {
			require.NotEmpty(fix.t, want, topic)
			require.Equal(fix.t, []any{want[0].Offset, want[0].Key}, []any{r.Offset, r.Key}, topic)
			want = want[1:]
		}
		if next == offset {
			return fmt.Errorf("%s has no stable records at %d", topic, offset)
		}
		offset = next
	}
	require.Empty(fix.t, want, topic)
	return nil
}

func (fix *fixture) awaitIntact(topics []string) {
	fix.t.Helper()
	for _, topic := range topics {
		testkit.Await(fix.t, "intact records", func() error { return fix.readIntact(fix.ctx, topic) })
	}
}

// awaitCleanScrub waits until a node has completed a new pass of the scrub, its background check of
// log files, and reports no remaining damage.
func (fix *fixture) awaitCleanScrub(id int) {
	fix.t.Helper()
	metric := func(name string) (value int) {
		b, err := fix.nodes.Node(id).Get(fix.ctx, "/metrics")
		require.NoError(fix.t, err)
		_, rest, _ := strings.Cut(string(b), "\n"+name+" ")
		_, err = fmt.Sscan(rest, &value)
		require.NoError(fix.t, err)
		return value
	}
	before := metric("kagami_scrub_passes_total")
	testkit.Await(fix.t, "a clean scrub", func() error {
		if passes, damaged := metric("kagami_scrub_passes_total")-before, metric("kagami_damaged_logs"); passes < 2 ||
			damaged > 0 {
			return fmt.Errorf("node %d has %d damaged logs after %d passes", id, damaged, passes)
		}
		return nil
	})
}

// whileNodeIs puts a node into the given state ("running", "stopped" or "killed") and calls damage
// with its data directory. It then restarts a node that is down, and returns the error of that
// start.
func (fix *fixture) whileNodeIs(state string, id int, damage func(dir string)) error {
	fix.t.Helper()
	n := fix.nodes.Node(id)
	stop := map[string]func() error{"stopped": n.Stop, "killed": n.Kill9}[state]
	if stop == nil {
		damage(n.DataDir())
		return nil
	}
	require.NoError(fix.t, stop())
	damage(n.DataDir())
	ctx, cancel := context.WithTimeout(fix.ctx, nodeStartTimeout)
	defer cancel()
	return n.Start(ctx)
}

func TestDamagedLeaderIsRepairedBeforeOtherDisksAreReplaced(t *testing.T) {
	t.Parallel()
	// The name of a topic begins with the damage that it gets. There are three topics per kind of
	// damage, so that every node leads one of them.
	topics := strings.Fields("deleted-a deleted-b deleted-c flipped-a flipped-b flipped-c deleted-compacted")
	w := startDamageFixture(t, 3, "200", topics)
	require.NoError(t, w.whileNodeIs("killed", 1, func(dir string) {
		for _, topic := range topics {
			fault, _, _ := strings.Cut(topic, "-")
			require.True(t, fileDamage{topic + "-0/*.log", 1, journalFaults[fault]}.apply(t, dir))
		}
	}))
	w.awaitIntact(topics)
	w.awaitCleanScrub(1)
	for _, id := range []int{2, 3} {
		w.awaitJournalCaughtUp()
		require.NoError(t, w.whileNodeIs("stopped", id, func(dir string) { require.NoError(t, os.RemoveAll(dir)) }))
		w.awaitISR(topics, 1, 2, 3)
		w.awaitReplicas(3, topics[:6]...)
	}
	w.awaitIntact(topics)
}

// A leader loses its first segment and its manifest, the file that records its log start offset.
// From its own files it cannot tell whether the segment was lost or deleted by retention. It must
// restore the segment from the other replicas instead of advancing the log start offset.
func TestDamagedLeaderWithoutManifestKeepsItsLogStart(t *testing.T) {
	t.Parallel()
	topics := []string{"a", "b", "c"} // Each of the three nodes leads one topic.
	w := startDamageFixture(t, 3, "200", topics)
	require.NoError(t, w.whileNodeIs("killed", 1, func(dir string) {
		for _, topic := range topics {
			for _, file := range []string{"*.log", "partition.manifest"} {
				require.True(t, fileDamage{topic + "-0/" + file, 0, journalFaults["deleted"]}.apply(t, dir))
			}
		}
	}))
	w.awaitCleanScrub(1)
	w.awaitReplicas(3, topics...)
	w.awaitIntact(topics)
}

// A cleanly closed log is loaded on its first use. Damage to two of its files can make that fail, when it is too late
// for recovery to truncate the log, because the replica has already reported its end offset to the other nodes.
func TestDamageThatIsFoundAfterACleanStartIsRepaired(t *testing.T) {
	t.Parallel()
	damages := map[string][]fileDamage{
		"manifest": {{"*.log", 0, journalFaults["deleted"]}, {"partition.manifest", 0, journalFaults["deleted"]}},
		"snapshot": {{"*.log", 2, flipByte(7)}, {"*.snapshot", 2, journalFaults["deleted"]}},
	}
	topics := strings.Fields("manifest-a manifest-b manifest-c snapshot-a snapshot-b snapshot-c")
	w := startDamageFixture(t, 3, "200", topics)
	require.NoError(t, w.whileNodeIs("stopped", 1, func(dir string) {
		for _, topic := range topics {
			kind, _, _ := strings.Cut(topic, "-")
			for _, damage := range damages[kind] {
				require.True(t, damage.apply(t, filepath.Join(dir, topic+"-0")))
			}
		}
	}))
	w.awaitCleanScrub(1)
	w.awaitReplicas(3, topics...)
	w.awaitIntact(topics)
}

// A node is killed after a compaction and before its next flush, and loses a compacted segment. The
// missing offsets look like a gap that compaction left, and consumers once skipped them.
func TestDamageRightAfterCompactionIsRepairedOrReported(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			t.Parallel()
			topics := []string{"a", "b", "c"}[:size] // Each node leads one topic.
			w := startDamageFixture(t, size, "200", topics)
			n := w.nodes.Node(1)
			require.NoError(t, w.whileNodeIs("stopped", 1, func(string) {
				require.NoError(t, n.Configure(map[string]string{
					"log.flush.interval.ms": "3600000", "kagami.journal.checkpoint.interval.ms": "3600000",
				}))
			}))
			testkit.Await(t, "the new cleanup policy", func() error {
				res, err := w.b.Admin.AlterTopicConfigs(w.ctx,
					[]kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, topics...)
				for _, r := range res {
					err = errors.Join(err, r.Err)
				}
				return err
			})
			testkit.Eventually(t, func() bool {
				return strings.Count(n.Process().Log(), "log compacted") >= size
			}, "the compaction")
			require.NoError(t, w.whileNodeIs("killed", 1, func(dir string) {
				require.NoError(t, n.Configure(map[string]string{
					"log.flush.interval.ms": "100", "kagami.journal.checkpoint.interval.ms": "200",
				}))
				for _, topic := range topics {
					require.True(t, fileDamage{topic + "-0/*.log", 1, journalFaults["deleted"]}.apply(t, dir))
				}
			}))
			if size == 1 {
				testkit.Eventually(t, func() bool {
					return errors.Is(w.readIntact(w.ctx, "a"), kerr.KafkaStorageError)
				}, "a storage error")
				require.Contains(t, n.Process().Log(), "accept-data-loss")
				return
			}
			w.awaitCleanScrub(1)
			w.awaitIntact(topics)
			for _, topic := range topics {
				testkit.Await(t, "the lost records on the damaged node", func() error {
					batches, err := n.FileBatches(topic + "-0")
					// The lost segment starts with the sixth transaction, which was committed.
					isExpected := func(b Batch) bool { return b.Base == 5*11 && b.Count > 0 }
					if err == nil && !slices.ContainsFunc(batches, isExpected) {
						err = fmt.Errorf("%s has the batches %v", topic, batches)
					}
					return err
				})
			}
		})
	}
}

func TestDamageToRunningNodeIsRepairedWhenAnAppendFails(t *testing.T) {
	t.Parallel()
	w := startDamageFixture(t, 3, "0", []string{"t"})
	require.NoError(t, os.RemoveAll(filepath.Join(w.nodes.Node(1).DataDir(), "t-0")))
	cl, err := newProducer(w.nodes.Bootstrap())
	require.NoError(t, err)
	defer cl.Close()
	// Each record is large enough to need a new segment, which node 1 cannot create in the deleted
	// directory.
	for range 3 {
		require.NoError(t, cl.ProduceSync(w.ctx, &kgo.Record{Topic: "t", Value: make([]byte, 20_000)}).FirstErr())
	}
	w.awaitReplicas(3, "t")
}

func TestDamageOnAllReplicasIsRepairedWithoutScrub(t *testing.T) {
	t.Parallel()
	w := startDamageFixture(t, 3, "0", []string{"t"})
	for _, id := range w.nodes.IDs() {
		require.True(t, fileDamage{"t-0/*.log", 1, flipByte(7000 * id)}.apply(t, w.nodes.Node(id).DataDir()))
	}
	w.awaitIntact([]string{"t"})
}

// forEachDamageSetting runs test on clusters of one and of three nodes, once for each of the states
// ("running", "stopped" or "killed") in which a node's files are damaged. It skips the test unless
// KAGAMI_DAMAGE_ALL=1.
func forEachDamageSetting(t *testing.T, states []string, test func(t *testing.T, size int, state string)) {
	t.Helper()
	if os.Getenv("KAGAMI_DAMAGE_ALL") != "1" {
		t.Skip("set KAGAMI_DAMAGE_ALL=1 or run make damage")
	}
	t.Parallel()
	for _, size := range []int{1, 3} {
		for _, state := range states {
			t.Run(fmt.Sprint(size, "-", state), func(t *testing.T) {
				t.Parallel()
				test(t, size, state)
			})
		}
	}
}

// Each topic's files on node 1 are damaged in a different way. Three nodes must repair all of the
// damage. A single node may return KAFKA_STORAGE_ERROR for a damaged segment or manifest, but must
// never serve wrong records.
func TestDamageToPartitionFiles(t *testing.T) {
	forEachDamageSetting(t, []string{"running", "stopped", "killed"}, func(t *testing.T, size int, state string) {
		t.Helper()
		cases := partitionDamages()
		topics := slices.Sorted(maps.Keys(cases))
		w := startDamageFixture(t, size, "500", topics)
		require.NoError(t, w.whileNodeIs(state, 1, func(dir string) {
			for topic, d := range cases {
				require.True(t, d.apply(t, filepath.Join(dir, topic+"-0")), topic)
			}
		}))
		if size == 3 {
			w.awaitIntact(topics)
			w.awaitCleanScrub(1)
			w.awaitISR(topics, 1, 2, 3)
			w.awaitIntact(topics)
			w.awaitReplicas(3, slices.DeleteFunc(topics, func(s string) bool {
				return strings.Contains(s, "compacted")
			})...)
			return
		}
		for _, topic := range topics {
			testkit.Await(t, "intact records or a storage error", func() error {
				err := w.readIntact(w.ctx, topic)
				if errors.Is(err, kerr.KafkaStorageError) &&
					(strings.HasPrefix(topic, "segment") || strings.HasPrefix(topic, "file.manifest")) {
					return nil
				}
				return err
			})
		}
	})
}

// After one of its metadata or checkpoint files is damaged, a node must either start and serve the
// right data, or refuse to start and log the reason.
func TestDamageToNodeFiles(t *testing.T) {
	forEachDamageSetting(t, []string{"stopped", "killed"}, func(t *testing.T, size int, state string) {
		t.Helper()
		topics := []string{"a", "b", "c"}
		w := startDamageFixture(t, size, "100", topics)
		for _, pattern := range []string{
			"meta.properties", "kagami-journal-checkpoint", "kagami-clean-shutdown",
			"__cluster_metadata-0/*.checkpoint", "__cluster_metadata-0/*.log",
			"__cluster_metadata-0/*.manifest", "__cluster_metadata-0", "__transaction_state-0/*.log",
		} {
			for _, name := range slices.Sorted(maps.Keys(journalFaults)) {
				if (strings.HasSuffix(pattern, "-0") && name != "deleted") ||
					(pattern == "kagami-clean-shutdown" && state == "killed") {
					continue
				}
				t.Log(pattern, name)
				n := w.nodes.Node(1)
				backup := t.TempDir()
				logged := 0
				err := w.whileNodeIs(state, 1, func(dir string) {
					require.NoError(t, os.CopyFS(backup, os.DirFS(dir)))
					require.True(t, fileDamage{pattern, 2, journalFaults[name]}.apply(t, dir))
					logged = len(n.Process().Log())
				})
				if err == nil {
					w.awaitIntact(topics)
				} else {
					require.Regexp(t, "corrupt data|corrupt record|meta.properties|belongs to|checkpoint "+
						"file is damaged", n.Process().Log()[logged:])
					require.False(t, size == 3 && strings.HasPrefix(pattern, "__"), "peers repair logs: %v", err)
				}
				if err != nil || size == 1 {
					_ = n.Kill9() // Ignore the error, because the process may already have exited.
					require.NoError(t, errors.Join(os.RemoveAll(n.DataDir()),
						os.CopyFS(n.DataDir(), os.DirFS(backup)), n.Start(w.ctx)))
				}
				w.awaitCleanScrub(1)
				if size == 3 {
					w.awaitISR(topics, 1, 2, 3)
					w.awaitReplicas(3, topics...)
				}
			}
		}
	})
}
