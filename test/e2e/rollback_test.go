//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// awaitPoint waits until each of the topics has a consistent point that is later than after, and no
// other topic lacks one.
func (fix *fixture) awaitPoint(mirror string, after time.Time, topics ...string) {
	fix.t.Helper()
	all, err := messages.CompilePatterns([]string{".*"})
	require.NoError(fix.t, err)
	testkit.Await(fix.t, fmt.Sprintf("a consistent point of %v after %s", topics, after), func() error {
		status, err := fix.adm.Status(fix.ctx, mirror, all)
		if err != nil {
			return err
		}
		missing := slices.Clone(topics)
		if f, lacking := protection.Find(status[0].Findings, protection.KindNoPoint); lacking {
			return errors.New(f.String())
		}
		for _, p := range status[0].Points {
			if p.At.After(after) {
				missing = slices.DeleteFunc(missing, func(topic string) bool {
					return slices.Contains(p.Topics, topic)
				})
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("%v have none; the findings are %v", missing, status[0].Findings)
		}
		return nil
	})
}

// readAll returns the records of a topic on the destination that are now visible with an isolation level.
func (fix *fixture) readAll(topic string, isolation kgo.IsolationLevel) (records []*kgo.Record) {
	fix.t.Helper()
	list := fix.b.Admin.ListEndOffsets
	level := int8(0)
	if isolation == kgo.ReadCommitted() {
		list = fix.b.Admin.ListCommittedOffsets
		level = 1
	}
	testkit.Await(fix.t, "the records of "+topic, func() error {
		records = nil
		detail, topicErr := fix.b.Topic(fix.ctx, topic)
		ends, listErr := list(fix.ctx, topic)
		if err := errors.Join(topicErr, listErr, ends.Error()); err != nil {
			return err
		}
		for partition, end := range ends[topic] {
			for opts := (kgo.ProcessFetchPartitionOpts{
				Partition: partition, IsolationLevel: isolation,
			}); opts.Offset < end.Offset; {
				resp, err := fix.b.fetchIsolated(fix.ctx, detail, partition, detail.Partitions[partition].Leader,
					opts.Offset, level)
				if err != nil {
					return err
				}
				fetched, next := kgo.ProcessFetchPartition(opts, resp, kgo.DefaultDecompressor(), nil)
				if fetched.Err != nil || next <= opts.Offset {
					return errors.Join(fetched.Err,
						fmt.Errorf("partition %d ends at %d of %d", partition, opts.Offset, end.Offset))
				}
				records = append(records, fetched.Records...)
				opts.Offset = next
			}
		}
		return nil
	})
	return records
}

func valuesOf(records []*kgo.Record) (values []string) {
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}

// rollBack mirrors a source and fails over, so that the stop must truncate a log, abort one transaction,
// commit another and append plain records again. It returns the topics. On the source, "shared" ends with:
//
//	lost, kept, COMMIT of lost, plain-1, COMMIT of kept, plain-2
//
// The transaction "lost" also writes to a topic that is paused, so the log is truncated at its marker.
func (fix *fixture) rollBack(mirror, source string) []string {
	const shared, paused, unrelated = "shared", "paused", "unrelated"
	t := fix.t
	topics := []string{shared, paused, unrelated}
	for _, topic := range topics {
		fix.createTopic(topic, 1, 1)
	}
	fix.runMirrorsTool("--create", "--mirror", mirror,
		"--mirror-config", fix.writeMirrorConfig("bootstrap.servers="+source))
	fix.start(mirror, topics...)
	write := func(cl *kgo.Client, value string, topics ...string) (last *kgo.Record) {
		for _, topic := range topics {
			last = &kgo.Record{Topic: topic, Value: []byte(value)}
			require.NoError(t, cl.ProduceSync(fix.ctx, last).FirstErr())
		}
		return last
	}
	begin := func(id, value string, topics ...string) (last *kgo.Record, commit func()) {
		cl := fix.dial(source, kgo.TransactionalID(id))
		require.NoError(t, cl.BeginTransaction())
		return write(cl, value, topics...), func() { require.NoError(t, cl.EndTransaction(fix.ctx, kgo.TryCommit)) }
	}
	_, commit := begin("first", "first", shared, paused)
	commit()
	fix.awaitPoint(mirror, time.Now(), shared, paused)
	fix.runMirrorsTool("--pause", "--mirror", mirror, "--topics", paused)
	fix.awaitState(mirror, "PAUSED", paused)

	_, commitLost := begin("lost", "lost", shared, paused)
	kept, commitKept := begin("kept", "kept", shared)
	commitLost()
	testkit.Eventually(t, func() bool { return fix.endOffset(fix.a, shared, 0) > kept.Offset+1 },
		"the source writes the marker")
	plain := fix.dial(source)
	write(plain, "plain-1", shared)
	commitKept()
	testkit.Await(t, "the second marker", func() error { return fix.a.checkNoOpenTransaction(fix.ctx, shared) })
	write(plain, "plain-2", shared)
	fix.awaitEqual(shared)
	// The paused topic holds back the point of shared. The point of another topic shows that the mirror
	// has read the source's transaction log up to here.
	_, commit = begin("unrelated", "unrelated", unrelated)
	commit()
	fix.awaitPoint(mirror, time.Now(), unrelated)

	res, err := Run(fix.ctx, "kagami", "failover", "--yes", "--mirror", mirror, "-b", fix.bootstrap())
	require.NoError(t, err)
	require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
	write(fix.dial(fix.bootstrap()), "after", shared, paused)
	require.Equal(t, []string{"first", "kept", "plain-1", "plain-2", "after"},
		valuesOf(fix.readAll(shared, kgo.ReadCommitted())))
	require.Equal(t, []string{"first", "after"}, valuesOf(fix.readAll(paused, kgo.ReadCommitted())))
	tail := fix.producedBatches(fix.b, shared, 0, kept.Offset)
	require.True(t, slices.ContainsFunc(tail, func(b producedBatch) bool {
		return b.control && b.pid == tail[0].pid && b.leaderEpoch > tail[0].leaderEpoch
	}), "the stop must have written the COMMIT marker: %+v", tail)
	q, err := fix.adm.ListQuarantine(fix.ctx, shared)
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(q.Entries, func(e client.QuarantineEntry) bool {
		return e.Reason == "rollback"
	}), "%+v", q.Entries)
	return topics
}

// To a failback, a rollback looks like lag: the old source truncates what was rolled back, without --force.
func TestFailbackAfterRollback(t *testing.T) {
	t.Parallel()
	old := &fixture{t: t, node: StartNode(t, NodeOptions{})}
	w := &fixture{t: t, node: StartNode(t, NodeOptions{})}
	old.connect(testTimeout)
	w.connect(testTimeout)
	old.a, w.a = w.b, old.b
	topics := w.rollBack("m", old.bootstrap())

	old.runMirrorsTool("--create", "--mirror", "m",
		"--mirror-config", old.writeMirrorConfig("bootstrap.servers="+w.bootstrap()))
	old.start("m", topics...)
	require.NoError(t, AwaitConverged(w.ctx, w.b, old.b, topics...))
	require.Equal(t, w.snapshotLogs(w.b, topics...), old.snapshotLogs(old.b, topics...))
}

// The COMMIT marker that a stop has written keeps its producer ID in a return, so it ends the
// transaction whose records Kafka already has.
func TestReturnAfterRollback(t *testing.T) {
	t.Parallel()
	w := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: settings(patientController)}), NodeOptions{})
	topics := w.rollBack("m", w.source.Bootstrap())
	logs := w.snapshotLogs(w.b, topics...)
	w.startReturn("m", acceptAnyRisk)
	w.finishReturn("m")
	for _, topic := range topics {
		testkit.Await(t, "all transactions to end", func() error { return w.a.checkNoOpenTransaction(w.ctx, topic) })
	}
	w.requireReturned(logs)
}
