//go:build integration

package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// adoption is a mirror from A to C whose applications have failed over to C, while a stale one has continued on A. The
// group reads in and writes out.
type adoption struct {
	toC, toA              *fedTarget
	in, out, table, group string
}

const (
	atTheMove = 100 // the end of in and out at the failover
	onlyOnA   = 200 // their end on A afterwards, and the group's offset there
	// groupAtTheMove is before the end. A group at the end moves over the offset jump, and may then keep any offset
	// within the jump, such as onlyOnA, without skipping a record.
	groupAtTheMove = 90
)

func TestAdoptionKeepsOneUsableCopy(t *testing.T) {
	t.Parallel()
	eager := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false",
		"log.retention.check.interval.ms=500", "log.initial.task.delay.ms=0", "log.cleaner.backoff.ms=500")
	a := kafka.Start(t, kafka.Options{Properties: eager})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: eager})
	run := func(name string, scenario func(*adoption)) {
		t.Run(name, func(t *testing.T) {
			scenario(failOverAndDiverge(newFixtureFor(t, a, NodeOptions{}), c, name+"-"))
		})
	}
	run("early", (*adoption).loseSourceEarly)
	run("late", (*adoption).loseSourceLate)
	run("slow", (*adoption).leaveSlowTopicOut) // it leaves a lost guest on A, which a later promotion would ask about
}

func failOverAndDiverge(fix *fixture, c *kafka.Cluster, prefix string) *adoption {
	w := &adoption{in: prefix + "in", out: prefix + "out", table: prefix + "table", group: prefix + "app"}
	fix.createTopic(w.in, 1, 1, "retention.ms=86400000")
	fix.createTopic(w.out, 1, 1, "retention.ms=86400000")
	fix.createTopic(w.table, 1, 1, "cleanup.policy=compact")
	work := func(from, to int) {
		fix.produceToSource(w.in, Records{From: from, Count: to - from})
		fix.produceToSource(w.out, Records{From: from, Count: to - from})
		fix.commitOffset(fix.a, w.group, w.in, int64(to))
	}
	work(0, atTheMove)
	fix.commitOffset(fix.a, w.group, w.in, groupAtTheMove)
	fix.produceToSource(w.table, Records{Count: 100, Keys: 10})
	fix.createMirror("m")
	w.toC = fix.addTarget(c, prefix)
	w.toC.kagami(0, "failover", "--yes")
	work(atTheMove, onlyOnA)
	fix.produceToSource(w.table, Records{Count: 1, From: 5000})
	w.toA = w.toC.reversed()
	w.toA.settings = "--target-config=" + fix.writeMirrorConfig("bootstrap.servers="+fix.source.Bootstrap())
	w.toA.produceToSource(w.in, Records{Count: 500, From: 6000, Size: 10_000, Random: true})
	return w
}

// reverseWithSlowInput returns once the status names in as the only topic that Kagami has yet to copy.
func (w *adoption) reverseWithSlowInput() {
	toA := w.toA
	toA.setBrokerConfig(config.MirrorThrottledRate, new("1"))
	toA.alterTopic(toA.b, w.in, map[string]*string{config.MirrorThrottledReplicas: new("*")})
	toA.kagami(0, "reverse", "--yes", toA.settings)
	toA.awaitStatus("topic " + w.in + ": not caught up here yet")
	toA.awaitStatus("the usable copy is the earlier one on the target")
}

func (w *adoption) killSource() {
	toA := w.toA
	require.NoError(toA.t, toA.source.Kill(1))
	toA.t.Cleanup(func() { require.NoError(toA.t, toA.source.Restart(toA.ctx, 1)) })
	toA.awaitStatus("The source has not responded")
	toA.t.Log(toA.kagami(1, "status"))
}

func (w *adoption) loseSourceEarly() {
	toA := w.toA
	t := w.toA.t
	a := w.toC.a
	w.reverseWithSlowInput()
	w.killSource()
	require.Contains(t, toA.kagami(1, "failover", "--yes"), "gives up the source's later writes")
	toA.kagami(0, "target", "remove", "--yes")
	toA.awaitStatus("  kagami target promote --target ")
	require.Contains(t, toA.kagami(1, "failover", "--yes"), "may have been promoted")
	require.Contains(t, toA.promote(1), "give up the source's later writes")
	require.Contains(t, toA.promote(0, "--accept-data-loss"), "have their earlier records and group offsets")
	toA.kagami(0, "kafka-cluster-mirrors", "--stop", "--topics", ".*", "--wait") // it must notice the promotion itself
	toA.awaitStatus("  kagami reverse --no-target ")
	require.ErrorContains(t, Produce(toA.ctx, toA.bootstrap(), w.out, Records{Count: 1}), "POLICY_VIOLATION")
	require.EqualValues(t, onlyOnA, toA.committedOffset(a, w.group, w.in))
	require.EqualValues(t, onlyOnA, toA.endOffset(a, w.out, 0))
	require.EqualValues(t, 101, toA.endOffset(a, w.table, 0))
	overrides, err := topicOverrides(toA.ctx, a, w.out)
	require.NoError(t, err)
	require.Equal(t, map[string]string{config.RetentionMs: "86400000"}, overrides)
}

// loseSourceLate also lets C keep more of one topic than A would, and less of the others.
func (w *adoption) loseSourceLate() {
	toA := w.toA
	t := w.toA.t
	a := w.toC.a
	w.toC.deleteRecords(w.in, 0, onlyOnA)
	toA.alterTopic(a, w.in, map[string]*string{config.RetentionMs: new("1000")})
	toA.deleteRecords(w.out, 0, toA.endOffset(toA.a, w.out, 0))
	toA.alterTopic(toA.a, w.table, map[string]*string{
		config.SegmentMs: new("1"), config.MinCleanableDirtyRatio: new("0"),
	})
	toA.produceToSource(w.table, Records{Count: 10, Keys: 10, From: 6000})
	toA.produceToSource(w.table, Records{Count: 1, Keys: 10, From: 7000})
	testkit.Await(t, "compaction on C", func() error {
		if n := len(w.readAll(toA.a, w.table)); n > 11 {
			return fmt.Errorf("it has %d records", n)
		}
		return nil
	})
	require.Regexp(t, w.table+` +nothing: .* 1 \(`, toA.kagami(0, "reverse", "--yes", "--throttle", "1", toA.settings))
	toA.awaitStatus("the usable copy is on this cluster")
	toA.awaitOverride(w.table, config.SegmentMs, "1")
	require.LessOrEqual(t, toA.committedOffset(a, w.group, w.in), int64(groupAtTheMove))
	require.EqualValues(t, 1, toA.quarantined(w.table, messages.RemovalTargetTail))
	require.EqualValues(t, onlyOnA-atTheMove, toA.quarantined(w.out, messages.RemovalTargetTail))
	require.EqualValues(t, atTheMove, toA.quarantined(w.out, messages.RemovalTargetRecopy))

	w.killSource()
	require.Regexp(t, `(?s)first sends it up to \d+ offsets.*--to kagami.*writable on the target`,
		toA.kagami(0, "failover", "--yes"))
	require.Len(t, w.readAll(a, w.in), atTheMove+500)
	require.Equal(t, toA.committedOffset(toA.b, w.group, w.in), toA.committedOffset(a, w.group, w.in))
	toA.awaitOverride(w.in, config.RetentionMs, "86400000")
	toA.awaitOverride(w.table, config.MinCompactionLagMs, "0")
}

func (w *adoption) readAll(side *Side, topic string) []*kgo.Record {
	return (&fixture{t: w.toA.t, ctx: w.toA.ctx, b: side}).readAll(topic, kgo.ReadUncommitted())
}

// leaveSlowTopicOut continues with a target that is added again, and has offsets and records that the source lacks, as
// after a rewind.
func (w *adoption) leaveSlowTopicOut() {
	toA := w.toA
	t := w.toA.t
	a := w.toC.a
	w.reverseWithSlowInput()
	toA.awaitOutput("without their offsets in it: "+w.group, 1, "check")
	toA.alterMirror("m", map[string]string{config.MirrorTopicsExclude: "__.*," + w.in})
	_, err := toA.b.Admin.DeleteTopic(toA.ctx, w.in)
	require.NoError(t, err)
	toA.awaitReversed(w.out)
	toA.awaitOverride(w.out, config.RetentionMs, "86400000")
	require.EqualValues(t, onlyOnA, toA.endOffset(a, w.in, 0))

	toA.kagami(0, "target", "remove", "--yes")
	toA.promote(1)
	w.toC.produceToSource(w.table, Records{Count: 5, From: 9000})
	toA.commitOffset(a, "ahead", w.out, atTheMove)
	toA.kagami(0, "target", "add", "--yes", "--accept-data-loss", toA.settings)
	toA.awaitOutput("group ahead: there are earlier offsets on the target", 1, "status")
	toA.onC(0, "group", "delete", "ahead", "--yes")
	toA.awaitProtected()
}
