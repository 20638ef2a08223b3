package cli

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestStartAfterLocalWritesNeedsForce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		for range 2 { // run twice to check that --force does not carry over to the next start
			b.mustRunTool("--stop --topics t --wait")
			b.produce(5)
			require.Contains(t, b.runTool(exitFailed, "--start --topics t"), "would remove 5 records from 1 partition")
			require.Contains(t, b.runTool(exitFailed, "--start --topics t --dry-run"),
				"clients wrote here after the failover")
			b.produce(1)
			require.Contains(t, b.mustRunTool("--start --topics t --force"), "truncating 6 local records")
			b.awaitCopyOf(a)
		}
		b.requireAudit("--force")

		// A client may write after a start request has been checked for local records. Simulate that
		// by submitting directly to the controller. The partition must keep the record and wait for an
		// operator.
		b.mustRunTool("--stop --topics t --wait")
		b.produce(1)
		out := b.node.Controller.Submit(t.Context(), messages.Requester{}, messages.StartMirrorTopics{
			Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}},
		})
		require.NoError(t, errors.Join(out.Err, out.Items[0].Err))
		b.awaitOutput("--describe --failed", "held (local-records)")
		require.EqualValues(t, 22, nodetest.EndOffset(t, b.adm, "t"))
		b.mustRunTool("--recover --topics t --force")
		b.awaitCopyOf(a)
	})
}

func TestForceNeedsDeletePermission(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := mirroredSites(t)
		b.mustRunTool("--stop --topics t --wait")
		b.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationDelete)
		require.Contains(t, b.runTool(exitFailed, "--start --topics t --force"), "needs DELETE")
		require.Contains(t, b.runTool(exitFailed, "--recover --topics t --force"), "needs DELETE")
		b.mustRunTool("--start --topics t")
	})
}

func TestRestartAfterDrillRemovesOnlyStopMarkers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.mustRunTool("--stop --topics .* --wait")
		a.produce(7)
		require.NotContains(t, b.mustRunTool("--start --topics t.*"), "truncating")
		b.awaitCopyOf(a)
		require.Regexp(t, `"cutRecords":1,"cutBytes":\d+,"cutFrom":20,`, b.mustRunTool("--describe --json"))

		// The start with pattern t.* overrides the earlier stop with pattern .*, so the mirror must
		// discover the new topic t2 and keep mirroring t.
		nodetest.CreateTopic(t, a.cl, "t2", 1, 1, nil)
		b.awaitOutput("--describe --json", `"topic":"t2"`)
		a.produce(1)
		b.awaitCopyOf(a)
	})
}

// The source's topic inherits LogAppendTime from its broker, and its producer is not idempotent and
// sends seconds as timestamps.
func TestTopicBehavesAsOnTheSourceAfterFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := &site{
			t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t),
			options: []string{"log.message.timestamp.type=LogAppendTime"},
		}
		b := newSite(t)
		a.start()
		nodetest.CreateTopic(t, a.cl, "t", 1, 0, nil)
		began := time.Now().Truncate(time.Millisecond)
		write := func(s *site) int64 {
			cl := testkit.Client(t, s.address, kgo.DisableIdempotentWrite())
			r, err := cl.ProduceSync(t.Context(), &kgo.Record{
				Topic: "t", Timestamp: time.UnixMilli(began.Unix()),
			}).First()
			require.NoError(t, err)
			return r.Offset
		}
		write(a)
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.awaitCopyOf(a)
		testkit.Eventually(t, func() bool {
			return b.node.Store.Image().Topic("t").Configs[config.MirrorConfigsPending] == ""
		}, "the config sync")
		nodetest.Stop(t, a.node)
		b.mustRunTool("--stop --topics t --wait")

		require.EqualValues(t, 1, write(b), "the stop must not append a control record")
		cl := testkit.Client(t, b.address,
			kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"t": {0: kgo.NewOffset().At(1)}}))
		fetched := cl.PollRecords(t.Context(), 1)
		require.NoError(t, fetched.Err())
		require.False(t, fetched.Records()[0].Timestamp.Before(began),
			"retention would delete a record with the producer's timestamp")
	})
}

// Without writes, only the first stop appends a marker, so the logs do not show who took over last.
func TestFailbackOfIdleTopicNeedsNoForce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		active := newSite(t)
		standby := newSite(t)
		nodetest.CreateTopic(t, active.cl, "t", 1, 20, nil)
		standby.createMirrorOf(active)
		active.createMirrorOf(standby)
		standby.mustRunTool("--start --topics t")
		for iteration := range 4 {
			standby.awaitCopyOf(active)
			standby.mustRunTool("--stop --topics t --wait")
			active.produce(3)
			active, standby = standby, active
			require.Contains(t, standby.mustRunTool("--start --topics t"), "truncating 3 local records", "iteration %d",
				iteration)
		}
		standby.awaitCopyOf(active)
		ends, err := active.adm.ListEndOffsets(t.Context(), "t")
		require.NoError(t, err)
		require.EqualValues(t, 21, ends["t"][0].Offset)
	})
}

func TestRepeatedFailoverAndFailbackNeedNoForce(t *testing.T) {
	sample.Skip(t, "TestFailbackOfIdleTopicNeedsNoForce")
	t.Parallel()
	nodes := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3})
	nodes.Start(1, 2, 3)
	active := newSite(t)
	standby := &site{t: t, node: nodes.Nodes[2], address: nodes.Nodes[2].Kafka()}
	standby.mirrors, standby.cl, standby.adm = nodes.Connect(2)
	nodetest.CreateTopic(t, active.cl, "t", 3, 20, nil)
	standby.createMirrorOf(active)
	active.createMirrorOf(standby)
	standby.mustRunTool("--start --topics .*")
	for iteration := range 4 {
		standby.awaitCopyOf(active)
		require.Contains(t, active.runTool(exitFailed, "--start --topics t --force"), "mirror loop")
		standby.mustRunTool("--stop --topics .* --wait")
		active.produce(3) // these records are not mirrored, so the failback must truncate them
		// Also write to partition 1. It was empty at the failover, so the failback has no last
		// mirrored leader epoch to truncate to.
		_, cl, _ := nodetest.Connect(t, active.address)
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: 1}).FirstErr())
		active, standby = standby, active
		active.produce(5)
		require.Contains(t, active.runTool(exitFailed, "--start --topics t"), "would remove 5 records", "iteration %d",
			iteration)
		require.Contains(t, standby.mustRunTool("--start --topics .*"), "truncating 4 local records", "iteration %d",
			iteration)
	}
	standby.awaitCopyOf(active)

	// Even after its mirror is deleted and recreated, this cluster must remember that it failed
	// over more recently than the other cluster. Otherwise it would mistake the start for a
	// failback and remove its new records without --force.
	standby.mustRunTool("--stop --topics .* --wait")
	standby.produce(2)
	standby.mustRunTool("--delete")
	standby.createMirrorOf(active)
	require.Contains(t, standby.runTool(exitFailed, "--start --topics t"), "would remove 2 records")
}

func TestReverseMirrorDoesNotTakeOverSourceTopic(t *testing.T) {
	t.Parallel()
	for name, tc := range sample.Rows(map[string]struct {
		prepare func(b *site)
		refusal string
	}{
		"copy is stopped": {prepare: func(b *site) { b.mustRunTool("--stop --topics t --wait") }},
		"mirror is hidden": {
			func(b *site) { b.denyOperation(messages.ACLClusterMirror, "m", kmsg.ACLOperationDescribe) }, "mirror loop",
		},
		"mirror and topic configs are hidden": {func(b *site) {
			b.denyOperation(messages.ACLClusterMirror, "m", kmsg.ACLOperationDescribe)
			b.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationDescribeConfigs)
		}, "needs DESCRIBE_CONFIGS"},
		"mirroring is disabled": {func(b *site) { b.setMirrorVersion(0) }, "mirror loop"},
	}) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				tc.prepare(b)
				a.produce(10)
				require.NoError(t, a.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
					"bootstrap.servers": &b.address, "mirror.topics.include": new(".*"),
				}))
				a.awaitOutput("--describe", "conflict in mirror m")
				if tc.refusal != "" {
					require.Contains(t, a.runTool(exitFailed, "--start --topics t"), tc.refusal)
				}
				a.produce(1)
				require.EqualValues(t, 31, nodetest.EndOffset(t, a.adm, "t"))
				require.GreaterOrEqual(t, nodetest.EndOffset(t, b.adm, "t"), int64(20))
			})
		})
	}
}

func TestMirrorKeepsRecordsThatSourceLostUntilForced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.losePartition()
		b.awaitOutput("--describe --failed", "kagami mirror recover -b "+b.address+" --force --mirror m --topics t")
		b.awaitStatus(exitFailed, "kagami mirror describe --failed")
		nodetest.Stop(t, b.node)
		b.start()
		require.Contains(t, b.mustRunTool("--describe --json"), `"hold":"source-diverged"`)
		require.EqualValues(t, 20, nodetest.EndOffset(t, b.adm, "t"))

		a.produce(3)
		b.mustRunTool("--recover --topics t --force")
		b.awaitCopyOf(a)
		b.requireAudit("recover --force")
		require.Equal(t, []string{"recover 20 exact=true"}, b.auditedCosts())
		require.Subset(t, auditedCommands(t, "-b", b.address), doneCommands("recover"))

		// When the source loses data again, the earlier --force no longer applies, so the partition
		// stays FAILED until an operator intervenes. A failover is still possible in that state.
		a.losePartition()
		b.awaitOutput("--describe --failed", "held (source-diverged): the source")
		require.Contains(t, b.mustRunTool("--recover --topics t"), "held again")
		b.awaitOutput("--describe --failed", "held (source-diverged)")
		require.Contains(t, b.mustRunTool("--stop --topics t --wait"), "may lack records")
		require.Contains(t, b.runTool(exitFailed, "--start --topics t"), "would remove 3 records")
		b.produce(1)
	})
}

func TestStartReconnectsAfterSourceRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.mustRunTool("--stop --topics t --wait")
		// The dry run leaves the destination with an idle connection to the source. The source's
		// restart then breaks that connection.
		b.mustRunTool("--start --topics t --dry-run")
		nodetest.Stop(t, a.node)
		a.start()
		a.produce(1)
		b.mustRunTool("--start --topics t")
	})
}

func TestStartNeedsForceForWritesAfterAbandonedFailback(t *testing.T) {
	t.Parallel()
	for name, recreate := range map[string]bool{"original topic": false, "recreated topic": true} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				b.mustRunTool("--stop --topics t --wait")
				if recreate {
					_, err := a.adm.DeleteTopic(t.Context(), "t")
					require.NoError(t, err)
				}
				a.createMirrorOf(b)
				b.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationRead)
				a.mustRunTool("--start --topics t --force")
				if !recreate {
					a.awaitOutput("--describe --failed", "TOPIC_AUTHORIZATION_FAILED")
				}
				a.mustRunTool("--stop --topics t --wait")
				nodetest.DeleteAllACLs(a.t, a.cl)
				nodetest.DeleteAllACLs(b.t, b.cl)
				a.produce(5)
				require.Contains(t, a.runTool(exitFailed, "--start --topics t"), "would remove 5 records")
			})
		})
	}
}

func TestFailbackSucceedsAfterUnmirroredRecordsWereDeleted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.mustRunTool("--stop --topics t --wait")
		b.produce(5)
		a.produce(3)
		a.deleteRecordsBelow(23)
		a.createMirrorOf(b)
		a.mustRunTool("--start --topics t")
		a.awaitCopyOf(b)
	})
}

func TestFailbackSucceedsWhenSourceLogStartsInsideBatch(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.mustRunTool("--stop --topics t --wait")
		a.produce(2)
		// Write one batch with offsets 21 and 22, so that the log start offset can fall inside a batch.
		require.NoError(t, b.cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}, &kgo.Record{Topic: "t"}).FirstErr())
		b.deleteRecordsBelow(22)
		a.createMirrorOf(b)
		a.mustRunTool("--start --topics t")
		a.awaitCopyOf(b)
		a.awaitQuarantined(22)
	})
}

func TestOffsetsReusedAfterLocalDataLossAreQuarantinedAgain(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.deleteRecordsBelow(20)
		b.awaitQuarantined(20)
		a.losePartition()
		b.mustRunTool("--stop --topics t --wait")
		b.losePartition()
		a.produce(5)
		b.mustRunTool("--start --topics t")
		b.awaitCopyOf(a)
		a.deleteRecordsBelow(5)
		b.awaitQuarantined(25)
	})
}

func TestFailbackQuarantinesHistoryThatOnlyTheOriginalRetains(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 0, map[string]*string{"retention.ms": new("-1")})
		require.NoError(t, a.cl.ProduceSync(t.Context(), &kgo.Record{
			Topic: "t", Value: []byte("history"), Timestamp: time.Now().AddDate(0, -1, 0),
		}).FirstErr())
		a.produce(1)
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.awaitCopyOf(a)
		b.mustRunTool("--stop --topics t --wait")
		_, err := b.adm.AlterTopicConfigs(t.Context(),
			[]kadm.AlterConfig{{Name: "retention.ms", Value: new("86400000")}}, "t")
		require.NoError(t, err)
		a.createMirrorOf(b)
		a.mustRunTool("--start --topics t")
		testkit.Await(t, "the shorter retention is copied", func() error {
			image := a.node.Store.Image()
			if got := image.Topic("t").Configs["retention.ms"]; got != "86400000" {
				return errors.New(got)
			}
			return a.node.Replicas.WaitApplied(t.Context(), image.Offset())
		})
		_, err = b.adm.DeleteRecords(t.Context(), kadm.Offsets{"t": {0: {Topic: "t", At: 1}}})
		require.NoError(t, err)
		testkit.Await(t, "the old record is quarantined", func() error {
			if out, err := a.runKagami("quarantine", "export", "--topic", "t"); !strings.Contains(out, "history") {
				return errors.Join(err, errors.New(out))
			}
			return nil
		})
	})
}

func TestRestartDoesNotMakeGroupOffsetsLookRecent(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.Stop(t, a.node)
		nodetest.Stop(t, b.node)
		time.Sleep(time.Hour)
		b.start()
		time.Sleep(3 * time.Minute)
		require.Regexp(t, `(?m)^t +\d+ +- `, b.kagami(exitOK, "", "failover --dry-run"))
		require.NotContains(t, b.kagami(exitFailed, "", "status"), "Group offsets were copied")
	})
}
