package mirrorservice

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap/zaptest/observer"

	"kagami/actors/actortest"
	"kagami/actors/mirror/syncrun"
	"kagami/cluster/replica"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const unsupportedConfigsWarning = "skipping source topic configs that Kagami does not support"

func TestTieredAndVendorTopicsAreMirrored(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) {
			s.NewTopic("u", messages.TopicID{8}, 1).Partitions[0].Fill(20)
			s.Topics["t"].Configs = map[string]string{
				"remote.storage.enable": "true", "local.retention.ms": "1", "retention.ms": "-1",
				"confluent.tier.enable": "true",
			}
			s.Topics["u"].Configs = map[string]string{
				"remote.storage.enable": "true", "redpanda.remote.write": "true", "retention.ms": "-1",
				"delete.retention.ms": "-1",
			}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t", "u")
		for _, topic := range []string{"t", "u"} {
			testkit.Await(t, "the records", func() error { return n.matchesSource(src, topic) })
		}
		n.awaitSync()
		for _, topic := range []string{"t", "u"} {
			configs := n.store.Image().Topic(topic).Configs
			require.Equal(t, "-1", configs["retention.ms"])
			require.NotContains(t, configs, "remote.storage.enable")
			require.NotContains(t, configs, config.MirrorConfigsPending)
		}
		require.Equal(t, "3153600000000", n.store.Image().Topic("u").Configs["delete.retention.ms"])
		var listed []any
		for _, entry := range n.logs.FilterMessage(unsupportedConfigsWarning).All() {
			listed = append(listed, entry.ContextMap()["configs"].([]any)...)
		}
		require.ElementsMatch(t, []any{
			"confluent.tier.enable", "redpanda.remote.write", "remote.storage.enable",
		}, listed)
		require.Empty(t, n.logs.FilterMessage("topic config was not copied from the source").All())
	})
}

func TestConfigSyncKeepsLocalOverrides(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		dir := t.TempDir()
		n := startNode(t, dir)
		const throttled = "follower.replication.throttled.replicas"
		src.Update(func(s *stub.State) {
			s.Topics["t"].Configs = map[string]string{
				"segment.ms": "3600000", "cleanup.policy": "compact", "min.insync.replicas": "3",
				"message.timestamp.type": "LogAppendTime", throttled: "*", "future.key": "1",
			}
		})
		n.createMirror(src)
		n.startTopics(src, "t")
		n.alter(messages.ResourceTopic, "t", throttled, "0:1")
		n.alter(messages.ResourceTopic, "t", "segment.bytes", "1048576")
		current := func(want map[string]string, copied ...string) func() error {
			return func() error {
				topic := n.store.Image().Topic("t")
				got := maps.Clone(topic.Configs)
				delete(got, config.MirrorName)
				if !maps.Equal(got, want) || !slices.Equal(topic.Sync.Copied, copied) {
					return fmt.Errorf("%v with %v copied, want %v with %v", got, topic.Sync.Copied, want, copied)
				}
				return nil
			}
		}
		first := map[string]string{
			"segment.ms": "3600000", "cleanup.policy": "compact", throttled: "0:1", "segment.bytes": "1048576",
		}
		testkit.Await(t, "copied", current(first, "cleanup.policy", "segment.ms"))
		n.alter(messages.ResourceTopic, "t", "segment.ms", "7") // the next config sync must restore the source's value
		testkit.Await(t, "copied again", current(first, "cleanup.policy", "segment.ms"))

		// After a restart the node still knows which configs it copied, so it removes the one that the
		// source has deleted.
		require.NoError(t, n.stop())
		src.Update(func(s *stub.State) { delete(s.Topics["t"].Configs, "segment.ms") })
		n = startNode(t, dir)
		second := maps.Clone(first)
		delete(second, "segment.ms")
		testkit.Await(t, "removed here too", current(second, "cleanup.policy"))
		n.awaitSync()
		require.Len(t, n.logs.FilterMessage(unsupportedConfigsWarning).All(), 1, "the warning must be logged once")

		// Configs are not copied to paused or stopped topics.
		for _, halt := range []messages.Command{
			messages.PauseMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}},
			messages.StopMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}},
		} {
			n.submit(halt)
			n.awaitSync() // a sync that began earlier still includes the topic
			if _, stopped := halt.(messages.StopMirrorTopics); stopped {
				second[config.MessageTimestampType], second[config.MessageTimestampAfter] = "LogAppendTime",
					"9223372036854775807"
			}
			src.Update(func(s *stub.State) { s.Topics["t"].Configs["segment.ms"] = "1" })
			n.awaitSync()
			require.NoError(t, current(second, "cleanup.policy")())
		}
	})
}

// A topic with unreadable configs counts as an error and does not affect other topics.
func TestConfigSyncContinuesPastUnreadableTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) {
			s.NewTopic("u", messages.TopicID{8}, 1)
			s.Topics["t"].Configs = map[string]string{"retention.ms": "1"}
			s.Topics["u"].Configs = map[string]string{"retention.ms": "2"}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t", "u")
		src.Edit(32, func(_ *stub.Request, resp kmsg.Response) {
			for i := range resp.(*kmsg.DescribeConfigsResponse).Resources {
				if r := &resp.(*kmsg.DescribeConfigsResponse).Resources[i]; r.ResourceName == "t" {
					r.ErrorCode = 29
					r.Configs = nil
				}
			}
		})
		n.alter(messages.ResourceTopic, "u", "retention.ms", "3")
		testkit.Await(t, "u is copied", func() error {
			if v := n.store.Image().Topic("u").Configs["retention.ms"]; v != "2" {
				return fmt.Errorf("retention.ms is %q", v)
			}
			return nil
		})
		testkit.Await(t, "counted", func() error {
			if n.Mirrors.SyncErrors(syncrun.TopicConfigs) == 0 {
				return fmt.Errorf("no error is counted")
			}
			return nil
		})
		require.True(t, slices.ContainsFunc(n.logs.FilterMessage("metadata sync failed and will be retried").All(),
			func(e observer.LoggedEntry) bool {
				return strings.Contains(fmt.Sprint(e.ContextMap()["error"]), "of t")
			}))
	})
}

func (n *testNode) awaitConfig(key, want string) {
	n.t.Helper()
	testkit.Await(n.t, key, func() error {
		if got := n.store.Image().Topic("t").Configs[key]; got != want {
			return fmt.Errorf("%q, want %q", got, want)
		}
		return nil
	})
}

// runRetention applies retention to the node's logs. It returns the log start offset of t-0 and
// whether that partition is subject to compaction.
func (n *testNode) runRetention() (start int64, compacted bool) {
	n.t.Helper()
	require.NoError(n.t, n.replicas.WaitApplied(n.t.Context(), n.store.Image().Offset()))
	n.replicas.RetainNow(n.t.Context())
	r, err := n.replicas.Get(actortest.TP("t", 0))
	require.NoError(n.t, err)
	n.replicas.Compacted(func(c *replica.Replica, _ replica.CompactionSettings) bool {
		compacted = c == r
		return !compacted
	})
	return r.State().LogStart, compacted
}

// expiredSource is like stubSource with one partition, but its records are a year old, so every
// finite retention time in these tests has passed.
func expiredSource(t *testing.T) *stub.Cluster {
	t.Helper()
	src := stubSource(t, 1, 1)
	old := time.Now().AddDate(-1, 0, 0).UnixMilli()
	src.Update(func(s *stub.State) {
		p := s.Topics["t"].Partitions[0]
		p.Truncate(0)
		for offset := range int64(20) {
			p.Put(stub.Build(stub.Spec{
				Base: offset, Epoch: p.Epoch, Timestamp: old, Records: []stub.Record{{Value: []byte("value")}},
			}))
		}
	})
	return src
}

// Local retention and compaction use the source's settings, unless the mirror excludes them.
func TestLocalCleanupUsesSourceRetentionSettings(t *testing.T) {
	t.Parallel()
	type m = map[string]string
	const exclude = config.MirrorTopicPropertiesExclude + "="
	for _, row := range []struct {
		name               string
		defaults           m // the source's broker defaults; nil makes its configs unreadable
		mirror             []string
		mirroring, stopped int64 // expected log start offset while mirroring and after the failover
		compacted          bool
	}{
		{
			name:     "unlimited retention on the source's brokers",
			defaults: m{"cleanup.policy": "delete", "retention.ms": "-1"},
		},
		{name: "compacted on the source", defaults: m{"cleanup.policy": "compact"}, compacted: true},
		{name: "settings unknown"},
		{
			name:     "expired but still on the source",
			defaults: m{"cleanup.policy": "delete", "retention.ms": "1000"}, stopped: 20,
		},
		{
			name: "another limit excluded", defaults: m{"cleanup.policy": "delete", "retention.ms": "1000"},
			mirror: []string{exclude + "retention.bytes"}, stopped: 20,
		},
		{
			name: "retention excluded", defaults: m{"cleanup.policy": "delete", "retention.ms": "-1"},
			mirror: []string{exclude + "retention.ms"}, mirroring: 20, stopped: 20,
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				src := expiredSource(t)
				src.Update(func(s *stub.State) { s.TopicDefaults = row.defaults })
				if row.defaults == nil {
					src.Edit(32, func(_ *stub.Request, resp kmsg.Response) {
						resp.(*kmsg.DescribeConfigsResponse).Resources[0].ErrorCode = 29
					})
				}
				n := startNode(t, t.TempDir(), "log.cleanup.policy=compact,delete")
				n.createMirror(src, row.mirror...)
				n.startTopics(src, "t")
				if row.defaults != nil {
					n.awaitConfig(config.MirrorConfigsPending, "")
				}
				start, compacted := n.runRetention()
				require.Equal(t, row.mirroring, start)
				require.Equal(t, row.compacted, compacted)
				r, err := n.replicas.Get(actortest.TP("t", 0))
				require.NoError(t, err)
				require.NoError(t, r.Roll(t.Context()))
				n.stopTopics("t")
				testkit.Eventually(t, func() bool { return !r.State().ReadOnly })
				start, _ = n.runRetention()
				require.Equal(t, row.stopped, start, "after the failover")
			})
		})
	}
}

func TestLocalRetentionStopsAtSourceLogStart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := expiredSource(t)
		src.Update(func(s *stub.State) { s.TopicDefaults = map[string]string{"retention.ms": "1000"} })
		n := startNode(t, t.TempDir(), "log.segment.bytes=14") // segments this small hold one batch each
		n.createMirror(src, config.MirrorLogStartFollow+"=false")
		n.startTopics(src, "t")
		src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Trim(10) })
		testkit.Await(t, "expired records go up to the source's log start", func() error {
			if start, _ := n.runRetention(); start != 10 {
				return fmt.Errorf("log start %d", start)
			}
			return nil
		})
	})
}

func TestHeldPartitionIsFrozenAndRecoveryClampsOffsets(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := expiredSource(t)
		dir := t.TempDir()
		at := actortest.TP("t", 0)
		src.Update(func(s *stub.State) { s.TopicDefaults = map[string]string{"cleanup.policy": "compact,delete"} })
		commitOnSource(src, "synced", at, 18)
		setSourceShareOffsets(src, "share", map[messages.TopicPartition]int64{at: 18})
		n := startNode(t, dir)
		n.createMirror(src, config.MirrorTopicPropertiesExclude+"=retention.ms")
		n.startTopics(src, "t")
		n.awaitConfig(config.MirrorConfigsPending, "")
		n.awaitPosition("synced", at, 18)
		testkit.Await(t, "share", func() error { return n.checkShareStartOffset("share", at, 18) })
		n.commitLocally("ahead", at, 20)
		n.commitLocally("behind", at, 4)

		src.Update(func(s *stub.State) {
			p := s.Topics["t"].Partitions[0]
			p.Truncate(12)
			p.Epoch++
			p.Fill(30)
			delete(s.Groups, "share")
		})
		n.awaitState(messages.StateFailed, at)
		require.NoError(t, n.stop())
		commitOnSource(src, "synced", at, 2)
		src.Update(func(s *stub.State) { s.TopicDefaults["cleanup.policy"] = "delete" })
		n = startNode(t, dir)
		n.awaitState(messages.StateFailed, at)
		n.awaitSync()
		start, compacted := n.runRetention()
		require.Zero(t, start)
		require.False(t, compacted)
		n.awaitConfig("cleanup.policy", "compact,delete")
		n.awaitPosition("synced", at, 18)

		require.NoError(t, n.Recover(t.Context(), messages.RecoverMirrorTopics{
			Mirror: "m", Topics: []string{"t"}, Force: true,
		})[0].Err)
		testkit.Await(t, "recovered", func() error { return n.matchesSource(src, "t") })
		require.EqualValues(t, 12, n.committedPosition("ahead", at).Offset)
		require.EqualValues(t, 4, n.committedPosition("behind", at).Offset)
		require.NoError(t, n.checkShareStartOffset("share", at, 12))
		n.awaitPosition("synced", at, 2)
		n.awaitConfig("cleanup.policy", "delete")
	})
}

func TestFirstFetchWaitsForTheSourcesConfigs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) { s.NewTopic("u", messages.TopicID{9}, 1).Partitions[0].Fill(5) })
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		// Starting "u" requires another config sync immediately after the sync for "t".
		for _, topic := range []string{"t", "u"} {
			n.startTopics(src, topic)
			require.NotContains(t, n.store.Image().Topic(topic).Configs, config.MirrorConfigsPending, topic)
		}
	})
}

// A hanging DescribeConfigs request delays neither the mirror's refreshes and offset sync nor
// other mirrors.
func TestHangingConfigSyncBlocksNothingElse(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		other := stubSourceWithOptions(t, stub.Options{Brokers: 1, ClusterID: "other"}, 1)
		other.Update(func(s *stub.State) {
			s.Topics["u"] = s.Topics["t"]
			s.Topics["u"].Name, s.Topics["u"].ID = "u", messages.TopicID{8}
			delete(s.Topics, "t")
			s.Topics["u"].Configs = map[string]string{"retention.ms": "5"}
		})
		n := startNode(t, t.TempDir(), config.ReplicaSocketTimeout+"=600000")
		src.Intercept(32, func(*stub.Request) stub.Reply { return stub.Reply{Hang: true} })
		commitOnSource(src, "g", actortest.TP("t", 0), 5)
		n.createMirror(src)
		n.startTopics(src, "t")
		address := other.Address()
		n.submit(messages.CreateMirror{
			Name: "m2", Configs: []messages.ConfigChange{{
				Name: config.BootstrapServers, Op: messages.ConfigSet, Value: &address,
			}},
		})
		n.submit(messages.StartMirrorTopics{
			Mirror: "m2", Topics: []messages.MirrorTopic{{Name: "u", ID: messages.TopicID{8}, NumPartitions: 1}},
		})
		testkit.Await(t, "u has its configs", func() error {
			if v := n.store.Image().Topic("u").Configs["retention.ms"]; v != "5" {
				return fmt.Errorf("retention.ms is %q", v)
			}
			return nil
		})
		require.NoError(t, n.refresh(), "a refresh doesn't wait for the sync")
		n.awaitPosition("g", actortest.TP("t", 0), 5)
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.TopicConfigs), "the request is still in flight")
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.Groups))
	})
}
