package scripted

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const keyFetch = 1

// requireTopicError requires a successful response whose per-topic error is want.
func (fix *fixture) requireTopicError(want error, res client.TopicResults, err error) {
	fix.t.Helper()
	require.NoError(fix.t, err)
	require.ErrorIs(fix.t, res.Err(), want)
}

// A topic is paused, resumed and stopped. A command that is invalid in the topic's current state
// returns a specific error and changes nothing.
func TestPauseResumeAndStopValidateTopicState(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 2, func(tp *stub.Topic) { tp.Partitions[0].Fill(10) })
		w.mirrorAndAwait(topic)
		only := []string{topic}

		res, err := w.adm.ResumeMirrorTopics(w.ctx, w.mirror, only)
		w.requireTopicError(messages.ErrNotPaused, res, err)
		w.pause(topic)
		res, err = w.adm.PauseMirrorTopics(w.ctx, w.mirror, only)
		w.requireTopicError(messages.ErrAlreadyPaused, res, err)
		require.Equal(t, "PAUSED", w.describe(topic, 0).State)

		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(5) })
		require.Equal(t, int64(10), w.endOffset(topic, 0))
		before := len(w.src.Seen(keyFetch))
		w.resume(topic)
		w.awaitEqual(topic)
		require.Zero(t, w.describe(topic, 0).TruncatedRecords, "no truncation")
		for _, s := range w.src.Seen(keyFetch)[before:] {
			for _, ft := range s.Body.(*kmsg.FetchRequest).Topics {
				for _, fp := range ft.Partitions {
					require.True(t, fp.Partition != 0 ||
						fp.FetchOffset >= 9, "fetched from %d, below the last mirrored batch", fp.FetchOffset)
				}
			}
		}

		w.stop(topic)
		res, err = w.adm.PauseMirrorTopics(w.ctx, w.mirror, only)
		w.requireTopicError(messages.ErrBeingStopped, res, err)
		res, err = w.adm.ResumeMirrorTopics(w.ctx, w.mirror, only)
		w.requireTopicError(messages.ErrNotPaused, res, err)
		end := w.endOffset(topic, 0)
		w.stop(topic)
		require.Equal(t, end, w.endOffset(topic, 0), "the second stop changes nothing")

		// Commands fail for an unknown topic, a regular topic and another mirror's topic.
		testkit.CreateTopic(t, w.newClient(), topic+"-plain", 1, 1)
		require.NoError(t, w.tryCreate(w.mirror+"-2"))
		for _, row := range []struct {
			mirror, topic string
			want          error
		}{
			{w.mirror, topic + "-none", kerr.UnknownTopicOrPartition},
			{w.mirror, topic + "-plain", messages.ErrUnknownMirror},
			{w.mirror + "-2", topic, messages.ErrTopicNotInMirror},
		} {
			for _, f := range []func() (client.TopicResults, error){
				func() (client.TopicResults, error) {
					return w.adm.PauseMirrorTopics(w.ctx, row.mirror, []string{row.topic})
				},
				func() (client.TopicResults, error) {
					return w.adm.ResumeMirrorTopics(w.ctx, row.mirror, []string{row.topic})
				},
				func() (client.TopicResults, error) {
					return w.adm.StopMirrorTopics(w.ctx, row.mirror, []string{row.topic})
				},
				func() (client.TopicResults, error) {
					return w.adm.RecoverMirrorTopics(w.ctx, row.mirror, []string{row.topic})
				},
			} {
				res, err := f()
				w.requireTopicError(row.want, res, err)
			}
		}
	})
}

func TestStoppedTopicCanChangeMirror(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic)
		w.mirror += "-2"
		w.createMirror()
		require.ErrorIs(t, w.tryStart(topic), messages.ErrTopicInMirror)
		w.mirror = strings.TrimSuffix(w.mirror, "-2")
		w.stop(topic)
		w.mirror += "-2"
		w.start(topic)
		w.awaitEqual(topic)
		name, _ := w.topicConfig(topic, "mirror.name")
		require.Equal(t, w.mirror, name)
	})
}

func TestDeleteRequiresStoppedTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		paused := w.createSourceTopic("paused", 1, nil)
		w.mirrorAndAwait(topic, paused)
		require.ErrorIs(t, w.adm.DeleteClusterMirror(w.ctx, w.mirror+"-none"), messages.ErrUnknownMirror)
		require.ErrorIs(t, w.adm.DeleteClusterMirror(w.ctx, w.mirror), messages.ErrMirrorNotEmpty)
		w.stop(topic)
		w.pause(paused)
		require.ErrorIs(t, w.adm.DeleteClusterMirror(w.ctx, w.mirror), messages.ErrMirrorNotEmpty)
		w.stop(paused)
		require.NoError(t, w.adm.DeleteClusterMirror(w.ctx, w.mirror))
		name, set := w.topicConfig(topic, "mirror.name")
		require.False(t, set && name != "", "mirror.name %q", name)
		w.write(topic, "x", 4)

		// Deleting the mirror writes tombstones to __mirror_state.
		testkit.Await(t, "the tombstones", func() error {
			stdout, _ := w.node.tool("kafka-dump-log", "--mirror-state-decoder")
			last := ""
			for line := range strings.Lines(stdout) {
				isAuditEvent := strings.Contains(line, `"type":"102"`)
				if strings.Contains(line, `"`+w.mirror+`"`) && !isAuditEvent {
					last = line
				}
			}
			if !strings.Contains(strings.ToLower(last), "delete") && !strings.Contains(last, "null") {
				return fmt.Errorf("last of the mirror: %s", last)
			}
			return nil
		})
		w.createMirror() // A new mirror can reuse the deleted mirror's name.
		ps, err := e2e.Partitions(w.ctx, w.adm, w.mirror)
		require.NoError(t, err)
		require.Empty(t, ps)
		w.forceStart(topic)
		w.awaitEqual(topic)
	})
}

func TestCreateValidatesMirrorName(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		for _, row := range []struct{ what, name string }{
			{"stopped", "a.stopped"}, {"paused", "a.paused"}, {"empty", ""},
			{"long", strings.Repeat("x", 250)}, {"slash", "a/b"},
		} {
			require.ErrorIs(t, w.tryCreate(row.name), messages.ErrInvalidMirrorName, row.what)
		}
		list, err := w.adm.ListClusterMirrors(w.ctx)
		require.NoError(t, err)
		require.Empty(t, list)
		require.NoError(t, w.tryCreate(strings.Repeat("x", 249)))
		w.createMirror()
		require.ErrorIs(t, w.tryCreate(w.mirror), messages.ErrMirrorExists)
		list, err = w.adm.ListClusterMirrors(w.ctx)
		require.NoError(t, err)
		require.Len(t, list, 2)
	})
}

// simulateSourceElections simulates n source elections on partition 0, each followed by one record.
func (fix *fixture) simulateSourceElections(topic string, n int) {
	for range n {
		fix.updateSource(topic, 0, func(p *stub.Partition) {
			p.Epoch++
			p.Fill(1)
		})
	}
}

// When the source's leader epoch comes close to the destination's, the destination bumps its own to
// max(source epoch + 10, current epoch) + 1.
func TestLeaderEpochStaysAheadOfSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Partitions[0].Epoch = 5
			tp.Partitions[0].Fill(1)
		})
		w.mirrorAndAwait(topic)
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.LeaderEpoch == 16 })
		last := int32(16)
		for range 9 {
			w.simulateSourceElections(topic, 1)
			w.awaitEqual(topic)
			p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.State == "MIRRORING" })
			require.GreaterOrEqual(t, p.LeaderEpoch, last, "it never goes down")
			require.Zero(t, p.RetryAttempt, "no FAILED")
			last = p.LeaderEpoch
		}
		// The source's leader epoch is now 14 and the destination's is 16. When the destination is less
		// than 3 ahead, it bumps its epoch to 11 above the source's, which is 25. The result is 26 if
		// both the metadata refresh and the fetcher request a bump.
		p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.LeaderEpoch > 16 })
		require.Contains(t, []int32{25, 26}, p.LeaderEpoch)
		require.NotContains(t, w.node.log.String(),
			`"topic": "`+topic+`", "partition": 0, "from": "MIRRORING", "state": "FAILED"`)
	})
}

// A source batch with an epoch above the local leader epoch puts the partition into EPOCH_FENCING.
// After the local epoch is bumped, the batch is appended exactly once.
func TestHigherBatchEpochCausesFencing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(1) })
		w.mirrorAndAwait(topic)
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.LeaderEpoch == 11 })
		w.updateSource(topic, 0, putBatchAhead)
		testkit.Await(t, "EPOCH_FENCING", func() error {
			if history := w.stateHistory(topic); !slices.Contains(history, "EPOCH_FENCING") {
				return fmt.Errorf("the states were %v", history)
			}
			return nil
		})
		w.updateSource(topic, 0, func(p *stub.Partition) {
			p.Epoch = aheadEpoch
			p.Fill(2)
		})
		w.awaitEqual(topic)
		p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.State == "MIRRORING" })
		// A bump sets the leader epoch to 11 above the source's epoch of 40, which is 51. Each
		// concurrent metadata refresh can raise it by one more.
		require.GreaterOrEqual(t, p.LeaderEpoch, int32(51))
		require.LessOrEqual(t, p.LeaderEpoch, int32(54))
		require.Len(t, parseHeaders(t, w.logBytes(topic, 0)), 4)
	})
}

// StartMirrorTopics and StopMirrorTopics store their topic patterns in the mirror's configs
// mirror.topics.include and mirror.topics.exclude.
func TestStartAndStopStorePatterns(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		in := w.createSourceTopic("orders-1", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(1) })
		out := w.createSourceTopic("orders-internal", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(1) })
		const pre = "orders-"
		w.createMirror()
		res, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, nil, client.StartOptions{
			IncludePatterns: []string{pre + ".*"}, ExcludePatterns: []string{out},
		})
		w.requireOK(res, err)
		w.awaitState("MIRRORING", in)
		w.awaitEqual(in)
		list := func(key string) string { return w.mirrorConfig("mirror.topics." + key) }
		require.Equal(t, pre+".*", list("include"))
		require.Equal(t, "__.*,"+out, list("exclude"))
		w.awaitRefreshes(2)
		require.NotContains(t, w.localTopics(), out)

		// A stop adds its pattern to the exclude list, and a start with the same pattern removes the
		// pattern from that list.
		res, err = w.adm.StopMirrorTopics(w.ctx, w.mirror, []string{in}, ".*")
		w.requireOK(res, err)
		w.awaitState("STOPPED", in)
		require.Equal(t, pre+".*", list("include"))
		require.Equal(t, "__.*,"+out+",.*", list("exclude"))
		require.ErrorIs(t, w.tryStart(out), kerr.InvalidRequest, "it matches a configured exclude")
		res, err = w.adm.StartMirrorTopics(w.ctx, w.mirror, []string{in}, client.StartOptions{
			IncludePatterns: []string{".*"}, TopicMetadata: w.sourceMetadata(in),
		})
		w.requireOK(res, err)
		require.Equal(t, pre+".*,.*", list("include"))
		require.Equal(t, "__.*,"+out, list("exclude"))
		w.awaitState("MIRRORING", in)
	})
}

func (fix *fixture) localTopics() []string {
	fix.t.Helper()
	l, err := fix.newAdminClient().ListTopics(fix.ctx)
	require.NoError(fix.t, err)
	return l.Names()
}

func (fix *fixture) sourceMetadata(topics ...string) map[string]client.TopicMetadata {
	out := map[string]client.TopicMetadata{}
	fix.src.Read(func(s *stub.State) {
		for _, name := range topics {
			out[name] = client.TopicMetadata{ID: s.Topics[name].ID, Partitions: int32(len(s.Topics[name].Partitions))}
		}
	})
	return out
}

// mirrorConfig returns one of the mirror's config values.
func (fix *fixture) mirrorConfig(key string) string {
	fix.t.Helper()
	req := kmsg.NewPtrDescribeConfigsRequest()
	r := kmsg.NewDescribeConfigsRequestResource()
	r.ResourceType = resourceMirror
	r.ResourceName = fix.mirror
	req.Resources = append(req.Resources, r)
	resp := roundTrip[*kmsg.DescribeConfigsResponse](fix, req, 4)
	require.Zero(fix.t, resp.Resources[0].ErrorCode)
	for _, c := range resp.Resources[0].Configs {
		if c.Name == key && c.Value != nil {
			return *c.Value
		}
	}
	return ""
}

const resourceMirror kmsg.ConfigResourceType = 64

// A source outage does not make a MIRRORING partition FAILED, even if the outage lasts longer than
// all retries together.
func TestSourceOutageKeepsMirroringState(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t, "mirror.failed.retry.max.attempts=2")
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic)
		w.src.Broker(0).Down()
		for range 90 {
			time.Sleep(time.Second)
			require.Equal(t, "MIRRORING", w.describe(topic, 0).State)
		}
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(4) })
		require.NoError(t, w.src.Broker(0).Up())
		w.awaitEqual(topic)
		require.Zero(t, w.describe(topic, 0).RetryAttempt)
		require.NotContains(t, w.node.log.String(), `"state": "FAILED"`)
	})
}

// stateHistory returns the successive states of a topic's partitions, parsed from the node's log
// output.
func (fix *fixture) stateHistory(topic string) []string {
	var out []string
	for line := range strings.Lines(fix.node.log.String()) {
		if (strings.Contains(line, "partition state changed") || strings.Contains(line, "partition failed")) &&
			strings.Contains(line, `"topic": "`+topic+`"`) {
			_, rest, _ := strings.Cut(line, `"state": "`)
			state, _, _ := strings.Cut(rest, `"`)
			out = append(out, state)
		}
	}
	return out
}

// A pause right after a start takes effect only after LOG_TRUNCATION completes.
func TestEarlyPauseWaitsForTruncation(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.createMirror()
		require.NoError(t, w.tryStart(topic))
		w.pause(topic)
		require.Equal(t, []string{"LOG_TRUNCATION", "MIRRORING", "PAUSING", "PAUSED"}, w.stateHistory(topic))
		w.resume(topic)
		w.awaitEqual(topic)
	})
}

func TestListCountsTopicsInAllStates(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		a := w.createSourceTopic("a", 1, nil)
		b := w.createSourceTopic("b", 2, nil)
		c := w.createSourceTopic("c", 3, nil)
		w.mirrorAndAwait(a, b, c)
		w.pause(b)
		w.stop(c)
		list, err := w.adm.ListClusterMirrors(w.ctx)
		require.NoError(t, err)
		i := slices.IndexFunc(list, func(m client.ListedMirror) bool { return m.Name == w.mirror })
		require.Equal(t, client.ListedMirror{
			Name: w.mirror, SourceBootstrap: w.src.Address(), SourceClusterID: "source-of-" + w.mirror, TopicCount: 3,
		}, list[i])
	})
}

// appendCorruptBatch appends a batch with a bad CRC to source partition 0.
func (fix *fixture) appendCorruptBatch(topic string) {
	fix.updateSource(topic, 0, func(p *stub.Partition) {
		b := stub.Build(stub.Spec{Base: p.End(), Epoch: p.Epoch, Records: []stub.Record{{Value: []byte("good")}}})
		b[len(b)-1] ^= 1
		p.PutRaw(p.End(), p.End(), p.Epoch, b)
	})
}

// repairCorruptBatch replaces the corrupt batch with a valid one.
func (fix *fixture) repairCorruptBatch(topic string) {
	fix.updateSource(topic, 0, func(p *stub.Partition) {
		p.Batches = p.Batches[:len(p.Batches)-1]
		p.Fill(1)
	})
}

// A partition that is paused after failing in LOG_TRUNCATION first retries and completes the
// truncation, and only then becomes PAUSED.
func TestFailedTruncationCompletesBeforePause(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		w.src.Update(func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() })
		var fails atomic.Bool
		fails.Store(true)
		w.src.Intercept(keyDescribeMirrors, func(*stub.Request) stub.Reply { return stub.Reply{Close: fails.Load()} })
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.createMirror()
		require.NoError(t, w.tryStart(topic))
		w.awaitFailed(topic, 0)
		w.requireOK(w.adm.PauseMirrorTopics(w.ctx, w.mirror, []string{topic}))
		fails.Store(false)
		w.awaitState("PAUSED", topic)
		path := w.stateHistory(topic)
		require.Equal(t, []string{"LOG_TRUNCATION", "MIRRORING", "PAUSING", "PAUSED"}, path[len(path)-4:], "%v", path)
	})
}

const keyDescribeMirrors = 2099

// --recover returns a partition with exhausted retries to MIRRORING without truncating it, and
// resets the retry count.
func TestRecoverClearsPermanentFailure(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t, "mirror.failed.retry.max.attempts=3")
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic)
		w.appendCorruptBatch(topic)
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
			return p.State == "FAILED" && p.RetryAttempt == 3
		})
		w.repairCorruptBatch(topic)
		w.awaitRefreshes(2)
		require.Equal(t, "FAILED", w.describe(topic, 0).State, "it is permanent")
		res, err := w.adm.RecoverMirrorTopics(w.ctx, w.mirror, []string{topic})
		w.requireOK(res, err)
		w.awaitEqual(topic)
		p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
			return p.State == "MIRRORING" && p.RetryAttempt == 0
		})
		require.Zero(t, p.TruncatedRecords)
		require.NotContains(t, w.stateHistory(topic)[2:], "LOG_TRUNCATION")
		res, err = w.adm.RecoverMirrorTopics(w.ctx, w.mirror, []string{topic})
		w.requireTopicError(messages.ErrInvalidMirrorStates, res, err)
	})
}

// --describe --failed lists only FAILED partitions and adds the RETRY and ERROR columns.
func TestDescribeFiltersFailedPartitions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 2, func(tp *stub.Topic) {
			tp.Partitions[0].Fill(3)
			tp.Partitions[1].Fill(3)
		})
		w.mirrorAndAwait(topic)
		w.appendCorruptBatch(topic)
		w.awaitFailed(topic, 0)
		testkit.Await(t, "the failed partition in the tool's output", func() error {
			stdout, stderr := w.node.tool("kafka-cluster-mirrors", "--describe", "--mirror", w.mirror, "--failed")
			lines := strings.Split(strings.TrimSpace(stdout), "\n")
			if len(lines) != 2 {
				return fmt.Errorf("%s%s", stdout, stderr)
			}
			for _, want := range []string{"RETRY", "ERROR"} {
				require.Contains(t, lines[0], want)
			}
			require.Contains(t, lines[1], "FAILED")
			require.Contains(t, lines[1], " 0 ")
			require.Contains(t, lines[1], "3", "the offset is in the reason")
			return nil
		})
		require.Equal(t, "MIRRORING", w.describe(topic, 1).State)
	})
}

// A source topic created later is mirrored if it matches an include pattern.
func TestLaterSourceTopicIsDiscovered(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		w.createMirror()
		res, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, nil,
			client.StartOptions{IncludePatterns: []string{"new.*"}})
		w.requireOK(res, err)
		other := w.createSourceTopic("old", 1, nil)
		topic := w.createSourceTopic("new1", 3, func(tp *stub.Topic) { tp.Partitions[2].Fill(4) })
		testkit.Await(t, "the new topic", func() error {
			if !slices.Contains(w.localTopics(), topic) {
				return fmt.Errorf("not there yet")
			}
			return nil
		})
		w.awaitState("MIRRORING", topic)
		w.awaitEqual(topic)
		l, err := w.newAdminClient().ListTopics(w.ctx, topic)
		require.NoError(t, err)
		require.Equal(t, w.sourceMetadata(topic)[topic].ID, messages.TopicID(l[topic].ID))
		require.NotContains(t, w.localTopics(), other)
	})
}

// When the source topic is deleted, the mirror topic keeps its records and stays read-only until
// it is stopped.
func TestDeletedSourceTopicStaysReadOnly(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 2, func(tp *stub.Topic) { tp.Partitions[0].Fill(10) })
		w.mirrorAndAwait(topic)
		w.src.Update(func(s *stub.State) { delete(s.Topics, topic) })
		w.awaitFailed(topic, 0, "no longer lists")
		require.NotZero(t, w.produce(topic, plainBatch("x")).ErrorCode)
		w.stop(topic)
		require.Equal(t, []int64{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}, offsets(w.consume(topic, 0, 10)))
		w.write(topic, "x", 11)
		name, _ := w.topicConfig(topic, "mirror.name")
		require.Equal(t, w.mirror+".stopped", name)
	})
}

// Nothing is fetched from a source with a different cluster id. Partitions return to MIRRORING or
// PAUSED when the original cluster is back.
func TestChangedClusterIDSuspendsMirror(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(10) })
		paused := w.createSourceTopic("paused", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(2) })
		w.mirrorAndAwait(topic, paused)
		w.pause(paused)
		w.src.Update(func(s *stub.State) { s.ClusterID = "somebody-else" })
		for _, name := range []string{topic, paused} {
			w.awaitFailed(name, 0, "somebody-else", "source-of-"+w.mirror)
		}
		fetched := len(w.src.Seen(keyFetch))
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(5) })
		w.awaitRefreshes(2)
		require.LessOrEqual(t, len(w.src.Seen(keyFetch))-fetched, 1, "at most one fetch may have been in flight")
		require.Equal(t, int64(10), w.endOffset(topic, 0))
		w.src.Update(func(s *stub.State) { s.ClusterID = "source-of-" + w.mirror })
		w.awaitState("MIRRORING", topic)
		w.awaitState("PAUSED", paused)
		w.awaitEqual(topic)
	})
}

// Changing bootstrap.servers to another broker of the same cluster causes no truncation.
func TestBootstrapServersCanChange(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		w.src = startSource(t, stub.Options{Brokers: 2, ClusterID: "source-of-" + w.mirror})
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Partitions[0].Leader = 1
			tp.Partitions[0].Fill(10)
		})
		w.mirrorAndAwait(topic)
		_, code, msg := w.alterConfig(resourceMirror, w.mirror, "bootstrap.servers", w.src.Broker(1).Address())
		require.Zero(t, code, msg)
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(10) })
		w.awaitEqual(topic)
		w.awaitState("MIRRORING", topic)
		require.Zero(t, w.describe(topic, 0).TruncatedRecords)
		w.src.Broker(0).Down()
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
		w.awaitEqual(topic)
	})
}

// Neither a failover nor a node shutdown waits for the socket timeout of an unresponsive source.
func TestStopDoesNotWaitForUnresponsiveSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t, "replica.socket.timeout.ms=60000")
		w.src.Update(func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() })
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		late := w.createSourceTopic("late", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic)
		w.src.Intercept(keyDescribeMirrors, func(*stub.Request) stub.Reply { return stub.Reply{Hang: true} })
		require.NoError(t, w.tryStart(late))
		w.awaitState("LOG_TRUNCATION", late)
		w.src.Broker(0).BlackHole(true)
		step := func(what string, f func()) {
			t.Helper()
			from := time.Now()
			f()
			require.Less(t, time.Since(from), waitTimeout, what)
		}
		step("stop", func() { w.stop(topic, late) })
		require.Equal(t, int64(4), w.endOffset(topic, 0))
		step("stop again", func() { w.stop(topic, late) })
		require.Equal(t, int64(4), w.endOffset(topic, 0), "a clean no-op")
		step("produce", func() {
			w.write(topic, "x", 4)
			w.write(late, "x", -1)
		})
		step("shutdown", w.node.stop)
	})
}

// A node that restarts during a source outage exhausts its partitions' retries. Once a metadata
// refresh succeeds again, mirroring resumes automatically and without truncation.
func TestNodeRestartsDuringSourceOutage(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const limit = 3
		w := newFixture(t, fmt.Sprintf("mirror.failed.retry.max.attempts=%d", limit))
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic)
		w.src.Broker(0).Down()
		w.restart()
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
			return p.State == "FAILED" && p.RetryAttempt == limit
		})
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(2) })
		require.NoError(t, w.src.Broker(0).Up())
		w.awaitEqual(topic)
		p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
			return p.State == "MIRRORING" && p.RetryAttempt == 0
		})
		require.Zero(t, p.TruncatedRecords)
		require.NotContains(t, w.stateHistory(topic)[2:], "LOG_TRUNCATION")
	})
}
