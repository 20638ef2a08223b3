//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// awaitFailure waits until mirror m has a failed partition whose error contains text.
func (fix *fixture) awaitFailure(text string) {
	fix.t.Helper()
	testkit.Await(fix.t, "a failed partition", func() error {
		if out := fix.runMirrorsTool("--describe", "--mirror", "m",
			"--failed", "--json"); !strings.Contains(out, text) {
			return fmt.Errorf("no %q in %s", text, out)
		}
		return nil
	})
}

// runVerify runs kagami verify on mirror m.
func (fix *fixture) runVerify() error {
	res, err := Run(fix.ctx, "kagami", "verify", "--bootstrap-server", fix.node.Bootstrap(), "--mirror", "m", "--deep")
	if err == nil && res.Code != 0 {
		err = errors.New(res.Stdout + res.Stderr)
	}
	return err
}

// checkCompactedBelow returns an error if source partition 0 still has a record below offset.
func (fix *fixture) checkCompactedBelow(topic string, offset int64) error {
	detail, err := fix.a.Topic(fix.ctx, topic)
	if err != nil {
		return err
	}
	batches, err := fix.a.Batches(fix.ctx, detail, 0, 0, offset)
	if slices.ContainsFunc(batches, func(b Batch) bool { return b.Base < offset && b.Count > 0 }) {
		return fmt.Errorf("%s is not compacted yet: %v", topic, batches)
	}
	return err
}

func TestCopySurvivesLossOfSourceDirectory(t *testing.T) {
	t.Parallel()
	w := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	w.createTopic("t", 1, 1)
	w.produceToSource("t", Records{Count: 20})
	w.createMirror("m")
	w.start("m", "t")
	w.awaitEqual("t")

	require.NoError(t, w.source.Stop(1))
	require.NoError(t, os.RemoveAll(filepath.Join(w.source.LogDir(1), "t-0")))
	require.NoError(t, w.source.Restart(w.ctx, 1))
	w.awaitFailure("diverges from the copy at offset 0 ")
	require.EqualValues(t, 20, w.endOffset(w.b, "t", 0))

	w.produceToSource("t", Records{Count: 30, From: 100})
	w.runMirrorsTool("--recover", "--force", "--mirror", "m", "--topics", "t")
	w.awaitEqual("t")
}

// Before Kafka 2.7, a Fetch response does not report a diverging epoch. The mirror must detect an
// unclean election on such a source anyway.
func TestUncleanElectionOnOldKafkaIsDetected(t *testing.T) {
	t.Parallel()
	w := newFixtureFor(t, kafka.Start(t, kafka.Options{Version: kafka.V26, Brokers: 2}), NodeOptions{})
	w.createTopic("t", 1, 2, "unclean.leader.election.enable=true")
	w.produceToSource("t", Records{Count: 20})
	require.NoError(t, w.source.Stop(2))
	w.produceToSource("t", Records{Count: 5, From: 20, PerFlush: 1})
	w.createMirror("m")
	w.start("m", "t")
	require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, "t"))
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", "t")
	w.awaitState("m", "PAUSED", "t")

	require.NoError(t, w.source.Stop(1))
	require.NoError(t, w.source.Restart(w.ctx, 2))
	w.produceToSource("t", Records{Count: 7, From: 100, PerFlush: 1})
	w.runMirrorsTool("--resume", "--mirror", "m", "--topics", "t")
	w.awaitFailure("diverges from the copy at offset 20 ")
	require.EqualValues(t, 25, w.endOffset(w.b, "t", 0))

	w.runMirrorsTool("--recover", "--force", "--mirror", "m", "--topics", "t")
	testkit.Await(t, "equal logs", func() error { return Compare(w.ctx, w.a, w.b, "t", false) })
}

func TestPauseBeyondDeleteRetentionNeedsForcedRecovery(t *testing.T) {
	t.Parallel()
	const topic = "missed-compaction"
	w := newFixture(t, NodeOptions{})
	w.createTopic(topic, 1, 1, "cleanup.policy=compact", "delete.retention.ms=100", "segment.ms=100",
		"min.cleanable.dirty.ratio=0")
	plain, err := w.source.Client(kgo.DefaultProduceTopic(topic))
	require.NoError(t, err)
	defer plain.Close()
	txn, err := w.source.Client(kgo.DefaultProduceTopic(topic), kgo.TransactionalID(topic))
	require.NoError(t, err)
	defer txn.Close()
	require.NoError(t, plain.ProduceSync(w.ctx, kgo.KeyStringRecord("deleted", "v")).FirstErr())
	require.NoError(t, txn.BeginTransaction())
	require.NoError(t, txn.ProduceSync(w.ctx, kgo.KeyStringRecord("aborted", "v")).FirstErr())
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", topic)
	w.awaitState("m", "PAUSED", topic)

	require.NoError(t, plain.ProduceSync(w.ctx, &kgo.Record{Key: []byte("deleted")}).FirstErr())
	require.NoError(t, txn.EndTransaction(w.ctx, kgo.TryAbort))
	testkit.Await(t, "compaction on the source", func() error {
		// Keep producing, because Kafka's log cleaner runs again only after a new segment has rolled.
		return errors.Join(plain.ProduceSync(w.ctx, kgo.KeyStringRecord("filler", "v")).FirstErr(),
			w.checkCompactedBelow(topic, 4))
	})
	require.NoError(t, w.node.Restart(w.ctx))
	w.runMirrorsTool("--resume", "--mirror", "m", "--topics", topic)
	w.awaitFailure("delete.retention.ms")
	require.EqualValues(t, 2, w.endOffset(w.b, topic, 0))

	w.runMirrorsTool("--recover", "--force", "--mirror", "m", "--topics", topic)
	testkit.Await(t, "kagami verify", w.runVerify)
}

// Broker restarts, leader elections, retention and compaction on the source must not be mistaken
// for data loss. A partition that suspects data loss stays FAILED until an operator recovers it,
// so catching up proves that there was no false alarm.
func TestRoutineSourceOperationsAreNotMistakenForDataLoss(t *testing.T) {
	t.Parallel()
	w := newFixtureFor(t, kafka.Start(t, kafka.Options{Brokers: 3}), NodeOptions{})
	topics := []string{"busy", "idle", "expiring", "compacted"}
	w.createTopic("busy", 3, 3)
	w.createTopic("idle", 3, 3)
	w.createTopic("expiring", 3, 3, "retention.ms=2000", "segment.ms=500", "message.timestamp.type=LogAppendTime")
	w.createTopic("compacted", 1, 3, "cleanup.policy=compact", "segment.ms=10", "min.cleanable.dirty.ratio=0")
	w.produceToSource("idle", Records{Count: 30})
	w.createMirror("m")
	w.start("m", topics...)
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{
		Topics: []string{"busy", "expiring"}, Pause: 50 * time.Millisecond,
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, load.Stop()) }()

	for _, id := range w.source.IDs() {
		w.produceToSource("compacted", Records{Count: 200, From: 200 * id, Keys: 7, NullValues: true})
		require.NoError(t, w.source.Restart(w.ctx, id))
		for _, topic := range topics {
			require.NoError(t, w.source.ElectLeader(w.ctx, topic, 0, id))
		}
	}
	require.NoError(t, load.Stop())

	// While the topic is paused, compaction on the source removes the last mirrored batch. The
	// mirror must resume even though it can no longer compare that batch with the source's.
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", "compacted")
	w.awaitState("m", "PAUSED", "compacted")
	w.produceToSource("compacted", Records{Count: 200, From: 1000, Keys: 7})
	testkit.Await(t, "compaction on the source", func() error { return w.checkCompactedBelow("compacted", 640) })
	w.runMirrorsTool("--resume", "--mirror", "m", "--topics", "compacted")

	w.produceToSource("idle", Records{Count: 30, From: 30})
	testkit.Await(t, "kagami verify", w.runVerify)
	w.awaitState("m", "MIRRORING", topics...)
	ends, err := w.b.TopicEnds(w.ctx, "expiring")
	require.NoError(t, err)
	require.Positive(t, ends[0].Start, "retention has run")
}
