//go:build integration

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestTargetMigration(t *testing.T) {
	t.Parallel()
	migrateToTarget(t, newClusterFixture(t, ClusterOptions{}), kafka.Latest, "move-")
}

// The target cannot cordon the guest.
func TestTargetMigrationToKafka39(t *testing.T) {
	requireFaultSuite(t)
	migrateToTarget(t, newFixture(t, NodeOptions{}), kafka.V39, "move39-", "--accept-risks=no-cordon")
}

func migrateToTarget(t *testing.T, fix *fixture, version kafka.Version, prefix string, args ...string) {
	t.Helper()
	events := prefix + "events"
	table := prefix + "table"
	late := prefix + "late"
	fix.createTopic(events, 3, 1, "retention.ms=777000000")
	fix.createTopic(table, 1, 1, "cleanup.policy=compact", "compression.type=lz4")
	fix.produceToSource(events, Records{Count: 600})
	fix.produceToSource(table, Records{Count: 100, Keys: 10})
	require.NoError(t, fix.beginTransaction(fix.source.Bootstrap(), events).EndTransaction(fix.ctx, kgo.TryCommit))
	fix.commitOffset(fix.a, prefix+"group", events, 7)
	fix.createMirror("m")
	c := startTargetCluster(t, version)
	w := fix.addTarget(c, prefix, args...)
	w.awaitFed(c.IDs(), events, table)
	w.awaitGroupOffset(prefix+"group", events, 7)

	fix.createTopic(late, 6, 1)
	_, err := fix.a.Admin.UpdatePartitions(fix.ctx, 5, events)
	require.NoError(t, errors.Join(err, testkit.AwaitTopic(fix.ctx, fix.a.cl, events, 5)))
	fix.alterTopic(fix.a, events, map[string]*string{"retention.ms": new("888000000")})
	fix.produceToSource(late, Records{Count: 200})
	fix.produceToSource(events, Records{Count: 200, From: 600})
	fix.deleteRecords(events, 0, 5)
	fix.commitOffset(fix.a, prefix+"group", events, 9)
	w.awaitOverride(events, "retention.ms", "888000000")
	w.onTarget.alterTopic(w.onTarget.a, table, map[string]*string{"max.message.bytes": nil})
	w.awaitOverride(table, "max.message.bytes", "78")
	fix.awaitLogStart(events, 5)
	w.awaitFed(c.IDs(), events, table, late)

	require.Contains(t, w.kagami(0, "switchover", "--yes", "--quiet-period", "1s"),
		"3 topics of mirror m are writable on the target "+c.Bootstrap())
	logs := fix.snapshotLogs(fix.b, events, table, late)
	offset, err := w.write(events)
	require.NoError(t, err)
	require.GreaterOrEqual(t, offset, fix.endOffset(fix.a, events, 0))
	w.onTarget.requireReturned(logs, events)
	require.EqualValues(t, 9, fix.committedOffset(w.onTarget.a, prefix+"group", events))
	w.awaitOverride(table, "compression.type", "lz4")
	w.awaitPartitions(late, "three replicas", func(p kadm.PartitionDetail) bool { return len(p.Replicas) == 3 })
	w.requireNoTrace(events, table, late)
	require.ErrorIs(t, Produce(fix.ctx, fix.bootstrap(), events, Records{Count: 1}), kerr.PolicyViolation)
	w.awaitStatus("They no longer need Kagami")
}

func TestTargetFaults(t *testing.T) {
	t.Parallel()
	c := startTargetCluster(t, kafka.Latest)
	// begin feeds c with the topics NAME and NAME-other from one node.
	begin := func(t *testing.T, fix *fixture, name, source string) *fedTarget {
		t.Helper()
		for _, topic := range []string{name, name + "-other"} {
			fix.createTopic(topic, 1, 1)
			require.NoError(t, Produce(fix.ctx, source, topic, Records{Count: 200}))
		}
		fix.runMirrorsTool("--create", "--mirror", "m",
			"--mirror-config", fix.writeMirrorConfig("bootstrap.servers="+source))
		w := fix.addTarget(c, name)
		t.Cleanup(func() { _, _ = w.onTarget.a.Admin.DeleteTopics(w.ctx, name, name+"-other") })
		return w
	}
	fromKafka := func(t *testing.T, name string) *fedTarget {
		t.Helper()
		fix := newFixture(t, NodeOptions{})
		return begin(t, fix, name, fix.source.Bootstrap())
	}

	t.Run("early applications and restarts", func(t *testing.T) {
		const topic = "early"
		w := fromKafka(t, topic)
		for _, command := range [][]string{{"topic", "consume"}, {"topic", "produce"}, {"transaction", "list"}} {
			require.Regexp(t, "is a standby.*kagami verify -b KAGAMI", w.onC(1, append(command, topic)...))
		}
		require.Contains(t, w.onC(0, "topic", "describe", topic), "is a standby")
		require.NoError(t, w.node.Kill9())
		w.awaitHostLeads(topic)
		for _, codec := range []kgo.CompressionCodec{
			kgo.NoCompression(), kgo.ZstdCompression(), kgo.SnappyCompression(), kgo.GzipCompression(),
		} {
			for _, acks := range []kgo.Acks{kgo.NoAck(), kgo.LeaderAck(), kgo.AllISRAcks()} {
				_, err := w.write(topic, kgo.RequiredAcks(acks), kgo.DisableIdempotentWrite(),
					kgo.ProducerBatchCompression(codec))
				if acks != kgo.NoAck() {
					require.ErrorIs(t, err, kerr.MessageTooLarge)
				}
			}
		}
		require.ErrorIs(t, w.transact(topic), kerr.MessageTooLarge)
		testkit.Await(t, "the marker of the early transaction", func() error {
			if end := w.endOffset(w.onTarget.a, topic, 0); end == 200 {
				return errors.New("the log has not grown")
			}
			return nil
		})
		require.Len(t, w.onTarget.snapshotLogs(w.onTarget.a, topic)[messages.TopicPartition{Topic: topic}].records[0],
			200)

		require.Contains(t, w.onC(0, "topic", "consume", topic), "\n0 199 ", "a host serves consumers")

		require.NoError(t, c.Stop(3)) // it keeps the marker
		w.produceToSource(topic, Records{Count: 100, From: 200})
		require.NoError(t, w.node.Start(w.ctx))
		w.awaitFed([]int{1, 2}, topic)
		w.awaitPartitions(topic, "an ISR without broker 3", func(p kadm.PartitionDetail) bool {
			return !slices.Contains(p.ISR, 3)
		})

		require.Contains(t, w.kagami(0, "failover", "--yes", "--topics", topic), "writable on the target")
		require.NoError(t, w.transact(topic))
		require.Greater(t, w.endOffset(w.onTarget.a, topic, 0), int64(10_300), "the offset jump")
		w.produceToSource(topic+"-other", Records{Count: 50, From: 200})
		require.NoError(t, c.Restart(w.ctx, 3))
		w.awaitFed(c.IDs(), topic+"-other")
		w.commitOffset(w.a, topic, topic+"-other", 7)
		w.awaitGroupOffset(topic, topic+"-other", 7)
		w.kagami(0, "failover", "--yes")
		w.awaitStatus("You have no standby")
		lag, err := Run(w.ctx, "kagami", "group", "lag", "--bootstrap-server", w.bootstrap())
		require.NoError(t, err)
		require.Contains(t, lag.Stderr, "have moved to a target")
		require.Regexp(t, `-other +0 +7 +\d{5} +243\n`, w.onC(0, "group", "lag", topic))
		require.Contains(t, w.kagami(1, "switchover", "--yes", "--to", w.source.Bootstrap()),
			"cannot move these topics there")
		w.onTarget.requireReturned(w.snapshotLogs(w.b, topic, topic+"-other"), topic)
		w.requireNoTrace(topic, topic+"-other")
	})

	t.Run("an offset jump is no loss", func(t *testing.T) {
		const topic = "jumped"
		fix := newFixture(t, NodeOptions{})
		fix.createTopic(topic+"-empty", 1, 1)
		w := begin(t, fix, topic, fix.source.Bootstrap())
		w.kagami(0, "failover", "--yes")
		w.requireNoTrace(topic, topic+"-other")

		fix = newFixture(t, NodeOptions{})
		fix.createMirror("m")
		w = fix.addTarget(c, topic) // without --accept-data-loss
		w.awaitFed(c.IDs(), topic, topic+"-other")
		w.kagami(0, "failover", "--yes")
		w.requireNoTrace(topic, topic+"-other")
		_, err := w.write(topic)
		require.NoError(t, err)

		w = newFixture(t, NodeOptions{}).forTarget("m", c)
		w.createMirror("m")
		w.kagami(0, "mirror", "start", "--topics", topic+".*")
		w.awaitProtected()
		plan := w.kagami(1, "target", "add", "--yes", w.settings)
		require.Regexp(t,
			`(?s)jumped +200 +1 .*jumped-other +200 +0 .*cannot be read.*up to 1 record.*--accept-data-loss`, plan)
	})

	t.Run("the source loses records", func(t *testing.T) {
		const topic = "restored"
		a := StartNode(t, NodeOptions{})
		backup := filepath.Join(t.TempDir(), "data")
		fix := newFixtureFor(t, nil, NodeOptions{})
		fix.a = connectSide(t, "A", a.Bootstrap())
		w := begin(t, fix, topic, a.Bootstrap())
		require.NoError(t, errors.Join(a.Stop(), os.CopyFS(backup, os.DirFS(a.DataDir())), a.Start(w.ctx)))
		require.NoError(t, Produce(w.ctx, a.Bootstrap(), topic, Records{Count: 120, From: 200}))
		w.awaitFed(c.IDs(), topic)
		other, err := w.onTarget.a.Topic(w.ctx, topic+"-other")
		require.NoError(t, err)

		require.NoError(t,
			errors.Join(a.Stop(), os.RemoveAll(a.DataDir()), os.CopyFS(a.DataDir(), os.DirFS(backup)), a.Start(w.ctx)))
		require.NoError(t, Produce(w.ctx, a.Bootstrap(), topic, Records{Count: 150, From: 1000}))
		w.awaitState("m", "FAILED", topic)
		w.runMirrorsTool("--recover", "--force", "--mirror", "m", "--topics", topic)
		w.awaitEqual(topic)
		w.awaitFed(c.IDs(), topic)
		w.awaitProtected()
		w.awaitPartitions(topic+"-other", "an unchanged leader epoch", func(p kadm.PartitionDetail) bool {
			return p.LeaderEpoch == other.Partitions[0].LeaderEpoch
		})

		w.kagami(0, "target", "remove", "--yes")
		w.awaitPartitions(topic, "the target's own replicas", func(p kadm.PartitionDetail) bool {
			return isHost(p.Leader) && len(p.Replicas) == 3
		})
		_, err = w.write(topic)
		require.ErrorIs(t, err, kerr.MessageTooLarge)

		require.NoError(t, Produce(w.ctx, a.Bootstrap(), topic, Records{Count: 10, From: 2000}))
		require.Regexp(t, topic+` +350 +0 `, w.kagami(0, "target", "add", "--yes", w.settings),
			"the adoption keeps everything")
		w.awaitFed(c.IDs(), topic)
		w.awaitProtected()
		w.kagami(0, "target", "remove", "--yes")
	})

	t.Run("records are kept until the target has them", func(t *testing.T) {
		const topic = "purged"
		w := fromKafka(t, topic)
		w.kagami(0, "target", "add", "--throttle", "1")
		for i := range 3 { // the throttle lets the first read pass
			w.produceToSource(topic, Records{Count: 100, From: 200 + 100*i})
			w.awaitEqual(topic)
		}
		w.deleteRecords(topic, 0, 450)
		w.awaitLogStart(topic, 200)
		w.runFor(3 * time.Second)
		ends, err := w.b.TopicEnds(w.ctx, topic)
		require.NoError(t, err)
		require.Less(t, ends[0].Start, int64(450))
		status, err := Run(w.ctx, "kagami", "status", "--bootstrap-server", w.bootstrap())
		require.NoError(t, err)
		require.Regexp(t, topic+` +1 +[1-3]00 `, status.Stdout, "the records that the target lacks")

		w.kagami(0, "target", "add", "--throttle", "0")
		w.awaitLogStart(topic, 450) // although the partition is idle
		w.kagami(0, "failover", "--yes")
		w.onTarget.requireReturned(w.snapshotLogs(w.b, topic))
	})

	t.Run("a replica differs", func(t *testing.T) {
		const topic = "tampered"
		w := fromKafka(t, topic)
		w.awaitFed(c.IDs(), topic)
		flip := func() {
			for _, id := range c.IDs() {
				file, err := os.OpenFile(filepath.Join(c.LogDir(id), topic+"-0", "00000000000000000000.log"), os.O_RDWR,
					0)
				require.NoError(t, err)
				b := make([]byte, 1)
				_, readErr := file.ReadAt(b, headerSize+2)
				_, writeErr := file.WriteAt([]byte{^b[0]}, headerSize+2)
				require.NoError(t, errors.Join(readErr, writeErr, file.Close()))
			}
		}
		flip()
		require.NoError(t, errors.Join(w.node.Stop(), w.node.Start(w.ctx))) // it reads from the log start again
		w.awaitStatus("its copy on the target differs")
		flip()
		w.awaitProtected()
		w.kagami(0, "target", "remove", "--yes")
	})

	t.Run("compaction is no difference once it has been turned off", func(t *testing.T) {
		const topic = "tidied"
		fix := newFixture(t, NodeOptions{Properties: settings("log.cleaner.enable=false")})
		w := begin(t, fix, topic, fix.source.Bootstrap())
		w.alterTopic(w.a, topic, map[string]*string{
			"cleanup.policy": new("compact"), "segment.ms": new("100"), "min.cleanable.dirty.ratio": new("0.01"),
		})
		w.awaitOverride(topic, "cleanup.policy", "compact")
		from := 0
		testkit.Eventually(t, func() bool {
			from += 200 // the timestamps then roll a segment
			w.produceToSource(topic, Records{Count: 20, Keys: 2, From: from})
			ours := w.snapshotLogs(w.b, topic)[messages.TopicPartition{Topic: topic}]
			return !slices.ContainsFunc(c.IDs(), func(id int) bool {
				files, err := readLog(filepath.Join(c.LogDir(id), topic+"-0"))
				return err != nil || len(files) > len(ours.batches)/2
			})
		}, "the target has compacted")
		w.alterTopic(w.a, topic, map[string]*string{"cleanup.policy": new("delete")})
		w.awaitOverride(topic, "cleanup.policy", "delete")
		require.NoError(t, errors.Join(w.node.Stop(), w.node.Start(w.ctx)))
		w.awaitProtected()
		w.runFor(3 * time.Second)
		w.kagami(0, "status")
		w.kagami(0, "target", "remove", "--yes")
	})

	t.Run("mirrors file", func(t *testing.T) { checkDeclaredTarget(t, c) })

	t.Run("promotion", func(t *testing.T) {
		const topic = "promoted"
		w := fromKafka(t, topic)
		w.alterMirror("m", map[string]string{"mirror.consistent.point": "false"})
		w.beginTransaction(w.source.Bootstrap(), topic)
		w.commitOffset(w.a, topic, topic, 150)
		w.awaitFed(c.IDs(), topic)
		w.awaitGroupOffset(topic, topic, 150)
		require.NoError(t, w.node.Kill9())
		require.Regexp(t, `promoted-0 +206`, w.promote(0))
		offset, err := w.write(topic)
		require.NoError(t, err)
		require.EqualValues(t, 206, offset)
		w.requireNoTrace(topic)
		before := w.onTarget.snapshotLogs(w.onTarget.a, topic)[messages.TopicPartition{Topic: topic}]
		require.Len(t, before.records[1], 201, "the records for read_committed")

		w.produceToSource(topic, Records{Count: 100, From: 200})
		w.commitOffset(w.a, topic, topic, 250)
		require.NoError(t, w.node.Start(w.ctx))
		w.awaitStatus("unlocked on the target without this cluster")
		w.kagami(1, "failover", "--yes", "--topics", topic)
		w.kagami(0, "target", "remove", "--yes")
		w.awaitStatus("a failover leaves each topic read-only here")
		require.Contains(t, w.kagami(1, "failover", "--to", "kagami", "--dry-run"), "--accept-data-loss")
		report := w.kagami(0, "failover", "--yes")
		require.Regexp(t, "(?s)writable on the target.*promoted, so", report)
		require.NotContains(t, report, "offsets jump")
		require.NotContains(t, w.kagami(0, "audit"), "lost: 0 records")
		require.ErrorIs(t, Produce(w.ctx, w.bootstrap(), topic+"-other", Records{Count: 1}), kerr.PolicyViolation)
		after := w.onTarget.snapshotLogs(w.onTarget.a, topic)[messages.TopicPartition{Topic: topic}]
		require.True(t, bytes.Equal(before.batches, after.batches))
		require.EqualValues(t, 150, w.committedOffset(w.onTarget.a, topic, topic))
		require.ErrorIs(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 1}), kerr.PolicyViolation)
		w.requireNoTrace(topic)
		w.kagami(0, "failover", "--yes", "--to", "kagami", "--accept-data-loss")
		require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 1}))
	})

	// promoteHalfway loses Kagami and promotes the target, while the new topic late is in its first copy.
	promoteHalfway := func(t *testing.T, w *fedTarget, topic, late string) {
		t.Helper()
		w.kagami(0, "target", "add", "--throttle", "1")
		for i := range 3 { // the throttle lets the first read pass
			w.produceToSource(topic, Records{Count: 100, From: 200 + 100*i})
			w.awaitEqual(topic)
		}
		w.createTopic(late, 1, 1)
		t.Cleanup(func() { _, _ = w.onTarget.a.Admin.DeleteTopic(w.ctx, late) })
		w.awaitPartitions(late, "the guest as the leader", func(p kadm.PartitionDetail) bool {
			return !isHost(p.Leader)
		})
		require.NoError(t, w.node.Kill9())

		require.Regexp(t, "(?s)The target has the source's writes until.*stays? locked.*"+late, w.promote(1))
		_, err := w.write(topic)
		require.NoError(t, err)
		_, err = w.write(late)
		require.ErrorIs(t, err, kerr.MessageTooLarge)
	}

	t.Run("Kagami completes what a promotion has left locked", func(t *testing.T) {
		const topic, late = "unfinished", "unfinished-late"
		w := fromKafka(t, topic)
		promoteHalfway(t, w, topic, late)
		require.NoError(t, w.node.Start(w.ctx))
		w.awaitStatus("first fail over any topics that the promotion has left locked")
		w.kagami(0, "failover", "--yes", "--topics", late)
		_, err := w.write(late)
		require.NoError(t, err)
		w.kagami(0, "target", "remove", "--yes")
	})

	t.Run("promotion of one feed during a first copy", func(t *testing.T) {
		const topic, late = "halfway", "halfway-late"
		w := fromKafka(t, topic)
		other := fromKafka(t, "neighbor")
		promoteHalfway(t, w, topic, late)
		require.Contains(t, w.promote(0, "--accept-data-loss"), late)
		other.produceToSource("neighbor", Records{Count: 10, From: 200})
		other.awaitFed(c.IDs(), "neighbor")
		require.NoError(t, other.node.Kill9())
		require.Contains(t, w.promote(1), "choose it with --guest", "a repeated command leaves the other feed alone")
		require.NoError(t, other.node.Start(w.ctx))
		other.kagami(0, "target", "remove", "--yes")
	})

	t.Run("both clusters become writable", func(t *testing.T) {
		const topic = "split"
		w := fromKafka(t, topic)
		thaw := freezeBrokers(t, c)
		w.kagami(0, "failover", "--yes", "--to", "kagami")
		require.NoError(t, w.node.Kill9())
		thaw()
		w.promote(0, "--accept-data-loss") // the request that marks the topic as incomplete may have been in flight
		require.NoError(t, w.node.Start(w.ctx))
		w.awaitStatus("both accept writes")
	})

	t.Run("a disk is nearly full while the target is down", func(t *testing.T) {
		const topic = "outrun"
		var fs syscall.Statfs_t
		require.NoError(t, syscall.Statfs(t.TempDir(), &fs))
		room := min(fs.Bavail*3/10, fs.Blocks/20) // over a tenth of the disk would not count as nearly full
		reserve := (fs.Bavail - room) * uint64(fs.Bsize)
		fix := newFixture(t, NodeOptions{
			Properties: settings(fmt.Sprint("kagami.disk.mirror.reserve.bytes=", reserve)),
		})
		w := begin(t, fix, topic, fix.source.Bootstrap())
		w.kagami(0, "mirror", "alter", "--set", "mirror.checks.waived=early-removal:"+topic)
		thaw := freezeBrokers(t, c)
		w.produceToSource(topic, Records{Count: 100, From: 200})
		w.awaitEqual(topic)
		w.deleteRecords(topic, 0, 250)
		w.awaitLogStart(topic, 250)
		w.awaitStatus("records that the target lacks are no longer kept here")

		thaw()
		w.awaitProtected()
		w.kagami(0, "failover", "--yes")
		w.onTarget.requireReturned(w.snapshotLogs(w.b, topic))
	})

	t.Run("the target is lost", func(t *testing.T) {
		const topic = "stranded"
		w := fromKafka(t, topic)
		thaw := freezeBrokers(t, c)
		w.awaitStatus("the target is not being fed")
		require.Contains(t, w.kagami(1, "failover", "--dry-run"), "--to kagami")
		require.Contains(t, w.kagami(1, "verify"), "DIFFERENT: on the target")
		require.Contains(t, w.kagami(1, "target", "status"), topic+"-0")
		w.deleteRecords(topic, 0, 150)
		w.awaitLogStart(topic, 150) // the target has those
		require.Contains(t, w.kagami(1, "failover", "--yes", "--timeout", "5s"), "--to kagami")
		require.ErrorIs(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 1}), kerr.PolicyViolation)
		require.Contains(t, w.kagami(0, "failover", "--yes", "--to", "kagami"), "writable on this cluster")
		require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 10}))

		thaw()
		w.kagami(0, "target", "remove", "--yes")
		w.awaitHostLeads(topic)
		_, err := w.write(topic)
		require.ErrorIs(t, err, kerr.MessageTooLarge)
		require.Len(t, w.onTarget.snapshotLogs(w.onTarget.a, topic)[messages.TopicPartition{Topic: topic}].records[0],
			200)
	})
}

// freezeBrokers suspends the processes of a cluster until thaw is called or the test ends.
func freezeBrokers(t *testing.T, c *kafka.Cluster) (thaw func()) {
	t.Helper()
	signal := func(s syscall.Signal) {
		for _, id := range c.IDs() {
			require.NoError(t, c.Process(id).Signal(s))
		}
	}
	signal(syscall.SIGSTOP)
	thaw = func() { signal(syscall.SIGCONT) }
	t.Cleanup(thaw)
	return thaw
}

func checkDeclaredTarget(t *testing.T, c *kafka.Cluster) {
	t.Helper()
	const topic, taken = "declared", "declared-taken"
	dir := t.TempDir()
	file := filepath.Join(dir, "mirrors.yaml")
	put := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	w := newFixture(t, NodeOptions{Properties: settings("kagami.mirrors.file=" + file)}).forTarget("m", c)
	t.Cleanup(func() { _, _ = w.onTarget.a.Admin.DeleteTopics(w.ctx, topic, taken) })
	w.createTopic(topic, 1, 1)
	w.produceToSource(topic, Records{Count: 50})
	w.commitOffset(w.a, topic, topic, 5)
	w.setGroupConfig(w.a, topic, "consumer.session.timeout.ms", "50000")
	put("c.properties", "bootstrap.servers="+w.source.Bootstrap())
	put("mirrors.yaml", fmt.Sprintf("mirrors: {m: {topics: ['declared.*'], config: {bootstrap.servers: "+
		"'%s'}, target: {config: {file: c.properties}}}}", w.source.Bootstrap()))
	w.awaitState("m", "MIRRORING", topic)
	require.Contains(t, w.kagami(1, "switchover", "--yes", "--quiet-period", "0s", "--timeout", "10s"),
		"the target in the mirrors file has not been added")
	put("c.properties", "bootstrap.servers="+c.Bootstrap())
	w.awaitStatus("writable on the target " + c.Bootstrap())
	w.awaitFed(c.IDs(), topic)
	testkit.Await(t, "the config of the group on the target", func() error {
		req := kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
			{
				ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: topic,
				ConfigNames: []string{"consumer.session.timeout.ms"},
			},
		}}
		resp, err := req.RequestWith(w.ctx, w.onTarget.a.cl.SeedBrokers()[0])
		if err == nil && *resp.Resources[0].Configs[0].Value != "50000" {
			err = errors.New(*resp.Resources[0].Configs[0].Value)
		}
		return err
	})
	apply := func(code int) string {
		res, err := Run(w.ctx, "kagami", "apply", "-f", file, "-b", w.bootstrap())
		require.NoError(t, err)
		require.Equal(t, code, res.Code, res.Stdout+res.Stderr)
		return res.Stdout + res.Stderr
	}
	require.Contains(t, apply(0), "target of mirror m: unchanged")
	put("c.properties", "bootstrap.servers="+w.source.Bootstrap())
	require.Contains(t, apply(1), "but the mirror's target is cluster "+kafka.OtherClusterID)
	put("c.properties", "guest.client.listeners=MISSPELT:0\nbootstrap.servers="+c.Bootstrap())
	require.Contains(t, apply(1), "MISSPELT is not one of the other listeners")
	put("c.properties", "bootstrap.servers="+c.Addr(2))
	w.awaitStatus("writable on the target " + c.Addr(2))
	w.produceToSource(topic, Records{Count: 50, From: 50})
	w.awaitFed(c.IDs(), topic)

	require.Contains(t, w.kagami(0, "audit"), "new settings for "+c.Addr(2))

	// A later topic that the target has already is reported, and copied once it has been deleted there.
	w.onTarget.createTopic(taken, 1, 1)
	w.createTopic(taken, 1, 1)
	w.produceToSource(taken, Records{Count: 10})
	w.awaitStatus("the target has another topic of that name")
	_, err := w.onTarget.a.Admin.DeleteTopic(w.ctx, taken)
	require.NoError(t, err)
	w.awaitFed(c.IDs(), taken)

	w.kagami(0, "target", "remove", "--yes")
	require.Contains(t, apply(0), "only kagami target add adds it again")
}

func (fix *fixture) setGroupConfig(side *Side, group, key, value string) {
	req := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: key, Value: &value}},
	}}}
	resp, err := req.RequestWith(fix.ctx, side.cl.SeedBrokers()[0])
	require.NoError(fix.t, err)
	require.NoError(fix.t, kerr.ErrorForCode(resp.Resources[0].ErrorCode))
}

// Each Kafka cluster gives its first producer the ID 0, so both get the same ID in the second migration.
func TestTargetMigratesZooKeeperClusterAndThenAgain(t *testing.T) {
	t.Parallel()
	const topic = "twice"
	var want []string
	// write commits and aborts a transaction in each of several epochs.
	write := func(w *fixture, epochs int) (producer int64) {
		for range epochs {
			cl := w.dial(w.source.Bootstrap(), kgo.TransactionalID("app"))
			for _, commit := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
				r := &kgo.Record{Topic: topic, Value: fmt.Append(nil, len(want), commit)}
				require.NoError(t, errors.Join(cl.BeginTransaction(), cl.ProduceSync(w.ctx, r).FirstErr(),
					cl.EndTransaction(w.ctx, commit)))
				producer = r.ProducerID
			}
			want = append(want, fmt.Sprint(len(want), true))
			cl.Close()
		}
		return producer
	}
	migrate := func(w *fixture, clusterID string) *fixture {
		c := kafka.Start(t, kafka.Options{ClusterID: clusterID})
		w.createMirror("m")
		fed := w.addTarget(c, topic)
		isOneWay := clusterID != ""
		for _, command := range []string{"check", "switchover --yes --quiet-period 1s"} {
			output := fed.kagami(0, strings.Fields(command)...)
			require.Equal(t, isOneWay, strings.Contains(output, protection.NoWayBack), output)
		}
		require.Equal(t, isOneWay, strings.Contains(fed.kagami(1, "status"), "--no-target"))
		fed.onTarget.b = fed.onTarget.a
		require.Equal(t, want, valuesOf(fed.onTarget.readAll(topic, kgo.ReadCommitted())))
		require.EqualValues(t, 2, w.committedOffset(fed.onTarget.a, topic, topic))
		require.NoError(t, errors.Join(w.node.Stop(), w.source.Close()))
		return newFixtureFor(t, c, NodeOptions{})
	}
	w := newFixtureFor(t, kafka.Start(t, kafka.Options{Version: kafka.V28}), NodeOptions{})
	w.createTopic(topic, 1, 1)
	first := write(w, 9)
	w.commitOffset(w.a, topic, topic, 2)
	w = migrate(w, kafka.OtherClusterID)
	require.Equal(t, first, write(w, 2))
	w = migrate(w, "")
	write(w, 1)
	w.b = w.a
	testkit.Eventually(t, func() bool { return slices.Equal(want, valuesOf(w.readAll(topic, kgo.ReadCommitted()))) },
		"the committed records are %v", want)
}

func TestTargetIsUpgradedWhileItIsFed(t *testing.T) {
	requireFaultSuite(t)
	const topic = "upgraded"
	fix := newFixture(t, NodeOptions{})
	c := startTargetCluster(t, kafka.V39)
	fix.createTopic(topic, 6, 1)
	fix.createMirror("m")
	w := fix.addTarget(c, topic, "--accept-risks=no-cordon")
	load, err := StartLoad(fix.source.Bootstrap(), LoadOptions{Topics: []string{topic}, Pause: 50 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { _ = load.Stop() })
	kafka.Require(t, kafka.V44)
	require.NoError(t, c.UseRelease(w.ctx, kafka.V44))
	for _, id := range c.IDs() {
		require.NoError(t, c.Stop(id))
		require.Contains(t, c.Process(id).Log(), "The controller has asked us to exit controlled shutdown")
		require.NoError(t, c.Restart(w.ctx, id))
		w.awaitPartitions(topic, "all replicas in sync", func(p kadm.PartitionDetail) bool { return len(p.ISR) == 4 })
	}
	w.upgradeFeatures()
	w.awaitProtected()
	w.onTarget.createTopic("unrelated", 12, 3)
	w.awaitPartitions("unrelated", "no replica on the guest", func(p kadm.PartitionDetail) bool {
		return isHost(slices.Max(p.Replicas))
	})
	require.NoError(t, load.Stop())
	w.awaitFed(c.IDs(), topic)
	w.kagami(0, "failover", "--yes")
	require.NoError(t, w.transact(topic))
	w.requireNoTrace(topic)
}
