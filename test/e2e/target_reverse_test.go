//go:build integration

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// reversed returns the fixture for the mirror once it has exchanged its source and its target.
func (w *fedTarget) reversed() *fedTarget {
	forward := *w.fixture
	back := *w.onTarget
	forward.source, forward.a, back.source, back.a = w.onTarget.source, w.onTarget.a, w.source, w.a
	return &fedTarget{fixture: &forward, mirror: w.mirror, onTarget: &back}
}

// quarantined returns the number of offsets in a topic's quarantine entries with a reason.
func (w *fedTarget) quarantined(topic string, reason messages.RemovalReason) (records int64) {
	w.t.Helper()
	res, err := Run(w.ctx, "kagami", "quarantine", "list", "--json", "--topic", topic,
		"--bootstrap-server", w.bootstrap())
	require.NoError(w.t, err)
	var entries []messages.QuarantineEntry
	require.NoError(w.t, json.Unmarshal([]byte(res.Stdout), &entries), res.Stdout+res.Stderr)
	for _, e := range entries {
		if e.Reason == reason {
			records += e.EndOffset - e.StartOffset
		}
	}
	return records
}

// awaitSameBytes is like awaitEqual for a topic that keeps its ID on Kagami, whichever cluster it is mirrored from.
func (w *fedTarget) awaitSameBytes(topic string) {
	w.t.Helper()
	testkit.Await(w.t, "the source's bytes in "+topic, func() error { return Compare(w.ctx, w.a, w.b, topic, false) })
}

// awaitReversed waits until Kagami has the bytes of its source, and the target has them rewritten.
func (w *fedTarget) awaitReversed(topics ...string) {
	w.t.Helper()
	w.awaitProtected()
	for _, topic := range topics {
		w.awaitSameBytes(topic)
	}
	w.awaitFed(w.onTarget.source.IDs(), topics...)
	w.kagami(0, "verify")
}

func TestReversalsSendOnlyTheDifference(t *testing.T) {
	t.Parallel()
	const events, table = "turn-events", "turn-table"
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	fix := newFixtureFor(t, a, NodeOptions{})
	fix.createTopic(events, 1, 1, "message.timestamp.type=CreateTime")
	fix.createTopic(table, 1, 1, "cleanup.policy=compact")
	fix.produceToSource(events, Records{Count: 2000})
	fix.produceToSource(table, Records{Count: 100, Keys: 10})
	fix.commitOffset(fix.a, "turn-app", events, 7)
	fix.createMirror("m")
	fix.alterMirror("m", map[string]string{"mirror.consistent.point": "false"})
	toC := fix.addTarget(c, "turn-")
	settingsOfA := "--target-config=" + fix.writeMirrorConfig("bootstrap.servers="+a.Bootstrap())
	toA := toC.reversed()
	require.Contains(t, toC.kagami(0, "reverse", "--dry-run", settingsOfA), "A reversal would be possible")
	require.Contains(t, toC.kagami(1, "reverse", "--yes", settingsOfA), "has nothing to reverse")
	require.Contains(t, toC.kagami(0, "reverse", "--yes"), "Nothing was changed, because the topics accept writes on")
	require.Contains(t, toC.kagami(0, "target", "add", toC.settings), "Nothing was changed, because the mirror has")

	// The failover aborts a transaction that A goes on to commit, and A takes more records.
	open := fix.beginTransaction(a.Bootstrap(), events)
	toC.awaitFed(c.IDs(), events)
	toC.kagami(0, "failover", "--yes")
	require.Contains(t, toC.kagami(1, "switchover", "--yes"), events+"-0 has an open transaction")
	toC.awaitOutput("have open transactions on the target "+a.Bootstrap(), 0, "reverse", "--dry-run", settingsOfA)
	require.NoError(t, open.EndTransaction(fix.ctx, kgo.TryCommit))
	fix.produceToSource(events, Records{Count: 10, From: 5000})
	fix.produceToSource(table, Records{Count: 3, Keys: 10, From: 5000})
	fix.commitOffset(fix.a, "turn-only-on-a", events, 2012)
	require.NoError(t, toC.transact(events))
	toA.produceToSource(events, Records{Count: 50, From: 6000})
	toA.createTopic("turn-new", 1, 1)
	toA.commitOffset(toA.a, "turn-app", events, 1500)
	toC.awaitStatus("kagami reverse")

	plan := toC.kagami(0, "reverse", "--yes", settingsOfA)
	t.Log(plan)
	require.Regexp(t, `(?s)also select.*turn-new.*`+events+` +2005 +15 \(.*\) +\d\d\n.*`+table+
		` +nothing: it is compacted +3 `, plan)
	require.Contains(t, plan, "The old copy stays in the quarantine")
	require.ErrorIs(t, Produce(fix.ctx, a.Bootstrap(), events, Records{Count: 1}), kerr.MessageTooLarge)
	require.Contains(t, toC.kagami(0, "reverse", "--yes"), "copies "+c.Bootstrap()+" and feeds "+a.Bootstrap())
	toA.awaitReversed(events, table, "turn-new")
	toA.awaitGroupOffset("turn-app", events, 1500)
	toA.awaitGroupOffset("turn-only-on-a", events, 2005)
	require.EqualValues(t, 16, toA.quarantined(events, messages.RemovalTargetTail),
		"the transaction, its marker and the late records")
	require.EqualValues(t, 3, toA.quarantined(table, messages.RemovalTargetTail))
	require.Zero(t, toA.quarantined(events, messages.RemovalFailback))
	require.Regexp(t, `refilled the log.*`+events, fix.node.Process().Log())

	// The second reversal needs no settings.
	toA.kagami(0, "switchover", "--yes", "--quiet-period", "1s")
	require.NoError(t, toA.transact(events))
	testkit.Await(t, "the markers of all transactions", func() error {
		if committed := len(
			fix.snapshotLogs(fix.a, events)[messages.TopicPartition{Topic: events}].records[1]); committed != 2052 {
			return fmt.Errorf("%d records are committed", committed)
		}
		return nil
	})
	require.Regexp(t, events+` +\d+ +0 +3\n`, toA.kagami(0, "reverse", "--yes"), "two markers and a record")
	toC.awaitReversed(events, table, "turn-new")

	// C is promoted while it lacks records, which only Kagami has once A is lost.
	toC.kagami(0, "target", "add", "--throttle", "1")
	for i := range 3 { // the throttle lets the first fetch pass, which returns up to 1 MiB
		fix.produceToSource(events, Records{Count: 100, From: 7000 + 100*i, Size: 10_000})
		toC.awaitSameBytes(events)
	}
	onA := fix.endOffset(fix.a, events, 0)
	require.NoError(t, errors.Join(fix.node.Kill9(), a.Stop(1)))
	toC.promote(0)
	lacking := onA - fix.endOffset(toC.onTarget.a, events, 0)
	require.Positive(t, lacking)
	toA.produceToSource(events, Records{Count: 20, From: 8000})
	require.NoError(t, fix.node.Start(fix.ctx))
	toC.awaitStatus("unlocked on the target without this cluster")
	toC.kagami(0, "reverse", "--yes", "--no-target")
	toA.awaitProtected()
	audit := toC.kagami(0, "audit")
	t.Log(audit)
	const details = `.*(\n .*)*`
	require.Regexp(t, "failover by User"+details+"destination: "+c.Bootstrap()+details+"RELEASED on the target", audit)
	require.Regexp(t, "switchover by User"+details+"lost: nothing"+details+"destination: "+a.Bootstrap(), audit)
	require.Regexp(t, `(?s)reverse by User.*reverse by User.*promotion by an unknown user.*reverse by User`, audit)
	require.NotContains(t, audit, "outcome:")
	toA.awaitSameBytes(events)
	require.GreaterOrEqual(t, toA.quarantined(events, messages.RemovalFailback), lacking)

	require.NoError(t, a.Restart(fix.ctx, 1))
	toA.awaitOutput("Ready", 0, "reverse", "--dry-run")
	toA.kagami(0, "reverse", "--yes")
	toA.awaitReversed(events, table, "turn-new")
	require.Equal(t, 16+lacking, toA.quarantined(events, messages.RemovalTargetTail))
	removed := fmt.Sprint("reverse ", lacking) // from Kagami, and then from A
	toA.awaitCosts("failover 18", "reverse 18", "switchover 0", "reverse 0",
		fmt.Sprint("promotion ", lacking), removed, removed)
}
