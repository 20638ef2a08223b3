//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// mishap is a mirror of two topics, one of which is deleted, recreated or rewound. That one begins with 20 records, of
// which the group of the same name has read 15.
type mishap struct {
	*fedTarget
	topic, other string
}

func newMishap(t *testing.T, a, c *kafka.Cluster, topic string) mishap {
	t.Helper()
	fix := newFixtureFor(t, a, NodeOptions{})
	w := mishap{fedTarget: fix.forTarget("dr", c), topic: topic, other: topic + "-other"}
	for _, name := range []string{w.topic, w.other} {
		fix.createTopic(name, 1, 1)
		fix.produceToSource(name, Records{Count: 20})
	}
	fix.commitOffset(fix.a, topic, topic, 15)
	fix.createMirror("dr")
	fix.alterMirror("dr", map[string]string{"mirror.rewind.ms": "3600000"})
	w.kagami(0, "mirror", "start", "--topics", topic+".*")
	w.awaitProtected()
	return w
}

func (w mishap) feedC() {
	w.kagami(0, "target", "add", "--yes", w.settings)
	w.awaitProtected()
}

// read returns the offsets and values that an application reads from the topic.
func (w mishap) read(side *Side) (records []string) {
	for _, r := range (&fixture{t: w.t, ctx: w.ctx, b: side}).readAll(w.topic, kgo.ReadCommitted()) {
		records = append(records, fmt.Sprintf("%d@%d %s", r.Partition, r.Offset, r.Value))
	}
	return records
}

func (w mishap) deleteOn(fix *fixture) {
	_, err := fix.a.Admin.DeleteTopic(w.ctx, w.topic)
	require.NoError(w.t, err)
	testkit.Eventually(w.t, func() bool {
		_, err := fix.a.Topic(w.ctx, w.topic)
		return err != nil
	})
}

func (w mishap) createOn(fix *fixture, partitions int32, records int) {
	fix.createTopic(w.topic, partitions, 1)
	fix.produceToSource(w.topic, Records{Count: records, From: 1000})
}

// awaitStep waits until the status advises a command, and returns its arguments.
func (w mishap) awaitStep(command string) (args []string) {
	w.t.Helper()
	testkit.Await(w.t, "the advice to run "+command, func() error {
		res, err := Run(w.ctx, "kagami", "status", "--json", "--bootstrap-server", w.bootstrap())
		if err != nil {
			return err
		}
		var mirrors []client.MirrorStatus
		require.NoError(w.t, json.Unmarshal([]byte(res.Stdout), &mirrors), res.Stdout+res.Stderr)
		next := mirrors[0].Situation.Next
		if next == nil || !strings.HasPrefix(next.Command, "kagami "+command) {
			return fmt.Errorf("%s %+v", mirrors[0].Situation.Sentence, next)
		}
		args = append(strings.Fields(strings.ReplaceAll(next.Command, "'", ""))[1:], "--yes")
		return nil
	})
	return args
}

// follow runs the commands in turn, as the status prints them.
func (w mishap) follow(commands ...string) {
	w.t.Helper()
	for _, command := range commands {
		args := w.awaitStep(command)
		w.t.Log(args, w.kagami(0, args...))
	}
}

// requireCIsStandby requires that A has the records and accepts another, and that C can take over with all of them.
func (w mishap) requireCIsStandby(want []string) {
	w.t.Helper()
	require.ElementsMatch(w.t, want, w.read(w.a))
	w.produceToSource(w.topic, Records{Count: 1, From: 2000})
	w.awaitProtected()
	w.switchOver()
	require.ElementsMatch(w.t, w.read(w.a), w.read(w.onTarget.a))
}

func (w mishap) switchOver() { w.kagami(0, "switchover", "--yes", "--quiet-period", "0s") }

func TestSingleTopicsFindTheirWayHome(t *testing.T) {
	t.Parallel()
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	for topic, run := range map[string]func(mishap){
		"restored": mishap.restoreDeleted,
		"rewound":  mishap.rewindRecreated,
		"retired":  mishap.retireRecreated,
		"alone":    mishap.returnFromCAlone,
		"created":  mishap.loseSourceAfterReturn,
		"purged":   mishap.rewindPurged,
		"consumed": mishap.rewindNewGroup,
		"removed":  mishap.rewindNewGroupAndReturnToC,
		"together": mishap.returnFromCTogether,
		"down":     mishap.returnWhileCIsDown,
		"early":    mishap.recreateBeforeReversal,
		"late":     mishap.recreateAfterReversal,
		"agreed":   mishap.replaceInReversal,
	} {
		// They run in turn, because Kafka could assign the topics of one to the guest of another.
		t.Run(topic, func(t *testing.T) { run(newMishap(t, a, c, topic)) })
	}
}

// A counts as lost before the last reversal. Two of the returned topics were created on Kagami.
func (w mishap) loseSourceAfterReturn() {
	first := w.topic + "-first"
	second := w.topic + "-second"
	w.kagami(0, "failover", "--yes")
	created, err := w.b.Admin.CreateTopics(w.ctx, 1, 1, nil, first, second)
	require.NoError(w.t, err)
	require.NoError(w.t, created.Error())
	writeToAll := func() {
		for _, topic := range []string{w.topic, first, second} {
			require.NoError(w.t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 1}))
		}
	}
	writeToAll() // without a batch in common, the second return would ask for --replace
	w.kagami(0, "reverse", "--topics", w.topic+".*", "--yes")
	w.follow("switchover")
	w.awaitStep("reverse")

	reclaim := []string{"failover", "--to", "kagami", "--accept-data-loss"}
	require.Regexp(w.t, "(?s)make 4 topics.*"+first+" +1 +- +unknown", w.kagami(0, append(reclaim, "--dry-run")...))
	for _, topic := range []string{first, w.other} {
		require.Contains(w.t, w.kagami(0, append(reclaim, "--yes", "--topics", topic)...), "1 topic of mirror dr is")
	}
	for _, mode := range []string{"--dry-run", "--yes"} {
		require.Contains(w.t, w.kagami(1, "failover", mode), w.topic+", "+second+": writing has moved")
	}
	require.Contains(w.t, w.kagami(0, append(reclaim, "--yes")...), second)
	writeToAll()

	w.follow("reverse", "switchover", "reverse")
	w.awaitProtected()
	for _, topic := range []string{first, second} {
		require.Len(w.t, mishap{fedTarget: w.fedTarget, topic: topic}.read(w.a), 2)
	}
}

func (w mishap) restoreDeleted() {
	w.feedC()
	want := w.read(w.a)
	w.deleteOn(w.fixture)
	w.follow("failover")
	w.produceToSource(w.other, Records{Count: 5, From: 20})
	w.commitOffset(w.a, w.other, w.other, 25)
	w.awaitGroupOffset(w.other, w.other, 25)
	w.awaitHostLeads(w.topic)
	_, err := w.write(w.topic)
	require.ErrorIs(w.t, err, kerr.MessageTooLarge)

	w.follow("reverse", "switchover", "reverse")
	w.requireCIsStandby(want)
	require.EqualValues(w.t, 15, w.committedOffset(w.onTarget.a, w.topic, w.topic))
	require.Zero(w.t, w.quarantined(w.topic, messages.RemovalTargetTail))
}

func (w mishap) rewindRecreated() {
	w.feedC()
	want := w.read(w.a)
	at := w.awaitRestorePoint(w.topic)
	w.produceToSource(w.topic, Records{Count: 3, From: 20})
	w.commitOffset(w.a, w.topic, w.topic, 23)
	w.awaitGroupOffset(w.topic, w.topic, 23)
	w.deleteOn(w.fixture)
	w.createOn(w.fixture, 3, 7)
	w.kagami(0, "failover", "--to", "kagami", "--topics", w.topic, "--at", at, "--yes")

	reverse := w.awaitStep("reverse")
	require.Contains(w.t, w.kagami(1, reverse...), "--replace "+w.topic)
	w.t.Log(w.kagami(0, append(reverse, "--replace", w.topic)...))
	w.follow("switchover")
	require.EqualValues(w.t, 7, w.quarantined(w.topic, messages.RemovalTargetTail))
	w.follow("reverse")
	w.requireCIsStandby(want)
	require.EqualValues(w.t, 15, w.committedOffset(w.onTarget.a, w.topic, w.topic))
}

func (w mishap) rewindPurged() {
	w.feedC()
	want := w.read(w.a)
	at := w.awaitRestorePoint(w.topic)
	w.deleteRecords(w.topic, 0, 10)
	testkit.Eventually(w.t, func() bool {
		ends, _ := w.onTarget.a.TopicEnds(w.ctx, w.topic)
		return ends[0].Start == 10
	})
	w.produceToSource(w.topic, Records{Count: 3, From: 20})
	w.commitOffset(w.a, w.topic, w.topic, 23)
	w.awaitGroupOffset(w.topic, w.topic, 23)
	w.kagami(0, "failover", "--to", "kagami", "--topics", w.topic, "--at", at, "--yes")
	w.follow("reverse", "switchover", "reverse")
	w.requireCIsStandby(want)
	require.EqualValues(w.t, 15, w.committedOffset(w.onTarget.a, w.topic, w.topic))
}

// rewindBeforeNewGroup rewinds the topic to before the group that it returns has read all of it. The other group that
// it returns exists only on C.
func (w mishap) rewindBeforeNewGroup() (late, own string) {
	late, own = w.topic+"-late", w.topic+"-own"
	w.feedC()
	at := w.awaitRestorePoint(w.topic, w.other)
	w.commitOffset(w.a, late, w.topic, 20)
	w.commitOffset(w.onTarget.a, own, w.topic, 12)
	w.awaitGroupOffset(late, w.topic, 20)
	w.kagami(0, "failover", "--to", "kagami", "--at", at, "--yes")
	return late, own
}

func (w mishap) requireNoOffset(side *Side, group string) {
	w.t.Helper()
	offsets, err := side.Admin.FetchOffsets(w.ctx, group)
	require.NoError(w.t, err)
	if o, exists := offsets.Lookup(w.topic, 0); exists {
		require.Equal(w.t, messages.NoOffset, o.At, "%s on %s", group, side.Name)
	}
}

func (w mishap) rewindNewGroup() {
	want := w.read(w.a)
	late, own := w.rewindBeforeNewGroup()
	require.NoError(w.t, w.node.Restart(w.ctx))
	w.follow("reverse", "switchover", "reverse")
	w.requireCIsStandby(want)
	w.requireNoOffset(w.a, late)
	w.requireNoOffset(w.onTarget.a, late)
	require.EqualValues(w.t, 12, w.committedOffset(w.onTarget.a, own, w.topic))
}

func (w mishap) rewindNewGroupAndReturnToC() {
	late, own := w.rewindBeforeNewGroup()
	w.kagami(0, "target", "remove", "--yes")
	w.kagami(0, "reverse", "--yes", w.settings, acceptAnyRisk)
	w.follow("switchover")
	w.requireNoOffset(w.onTarget.a, late)
	require.EqualValues(w.t, 12, w.committedOffset(w.onTarget.a, own, w.topic))
}

func (w mishap) retireRecreated() {
	w.deleteOn(w.fixture)
	w.createOn(w.fixture, 1, 7)
	w.awaitStep("retire")
	w.kagami(0, "retire", "--topics", w.topic, "--yes")
	_, err := w.b.Admin.DeleteTopic(w.ctx, w.topic)
	require.NoError(w.t, err)
	w.awaitStatus("an entry in mirror.topics.exclude")
	w.kagami(0, "mirror", "start", "--topics", w.topic)
	w.awaitEqual(w.topic)
}

func (w mishap) returnFromCAlone() {
	w.feedC()
	want := w.read(w.a)
	w.kagami(0, "failover", "--topics", w.topic, "--yes")
	w.onTarget.produceToSource(w.topic, Records{Count: 4, From: 1000})
	report := w.kagami(0, "failover", "--topics", w.topic, "--to", "kagami", "--accept-data-loss", "--yes")
	require.Regexp(w.t, "(?s)RECORDS-NOT-COPIED.* unknown.*no offset jump", report)
	report = w.kagami(0, "failover", "--topics", w.topic, "--to", "kagami", "--yes")
	require.Regexp(w.t, "(?s)RECORDS-NOT-COPIED.* unknown.*no offset jump", report, "a later failover")
	require.Contains(w.t, w.kagami(0, "audit"), "lost: unknown, because 1 topic was taken back")
	w.follow("reverse", "switchover", "reverse", "target add")
	w.requireCIsStandby(want)
	require.EqualValues(w.t, 4, w.quarantined(w.topic, messages.RemovalTargetTail))
}

func (w mishap) returnFromCTogether() {
	w.feedC()
	w.deleteOn(w.fixture)
	w.kagami(0, "failover", "--topics", w.topic, "--yes")
	w.onTarget.produceToSource(w.topic, Records{Count: 4, From: 1000})
	want := w.read(w.onTarget.a)
	w.follow("switchover", "reverse", "switchover", "reverse")
	w.requireCIsStandby(want)
}

func (w mishap) deleteOnC() {
	w.feedC()
	w.kagami(0, "failover", "--yes")
	w.deleteOn(w.onTarget)
}

func (w mishap) recreateBeforeReversal() {
	w.deleteOnC()
	w.createOn(w.onTarget, 2, 30)
	w.follow("reverse", "target add")
	w.requireReplacedOnA()
}

func (w mishap) recreateAfterReversal() {
	w.deleteOnC()
	w.follow("reverse")
	w.awaitProtected()
	w.createOn(w.onTarget, 2, 30)
	w.follow("target add")
	w.requireReplacedOnA()
}

func (w mishap) replaceInReversal() {
	w.deleteOnC()
	w.createOn(w.onTarget, 2, 30)
	reverse := append(w.awaitStep("reverse"), "--replace", w.topic)
	require.Contains(w.t, w.kagami(0, reverse...), "up to 20 records")
	w.kagami(0, reverse...)
	w.requireReplacedOnA()
}

func (w mishap) requireReplacedOnA() {
	want := w.read(w.onTarget.a)
	w.awaitProtected()
	w.switchOver()
	require.ElementsMatch(w.t, want, w.read(w.a))
	require.EqualValues(w.t, 20, w.quarantined(w.topic, messages.RemovalTargetTail))
	offsets, err := w.a.Admin.FetchOffsets(w.ctx, w.topic)
	if err != nil {
		require.ErrorIs(w.t, err, kerr.GroupIDNotFound)
	}
	require.Empty(w.t, offsets[w.topic], "the old offset would skip new records")
}

func (w mishap) returnWhileCIsDown() {
	w.feedC()
	thaw := freezeBrokers(w.t, w.onTarget.source)
	w.kagami(0, "failover", "--to", "kagami", "--yes")
	require.NoError(w.t, Produce(w.ctx, w.bootstrap(), w.topic, Records{Count: 4, From: 1000}))
	want := w.read(w.b)
	w.follow("reverse", "switchover", "reverse")
	w.awaitStatus("is at risk")
	thaw()
	w.requireCIsStandby(want)
}
