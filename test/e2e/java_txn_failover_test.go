//go:build integration

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// A Java transaction is open on the source when the topic fails over. The transaction blocks
// read_committed consumers on the destination until the failover aborts it. Those consumers never
// see aborted records, even after a crash. Kafka's tools can then write, read and dump the topic.
func TestFailoverAbortsOpenJavaTransaction(t *testing.T) {
	t.Parallel()
	kafka.RequireJava(t)
	w := newFixture(t, NodeOptions{})
	const topic = "java-txn"
	w.createTopic(topic, 1, 1)
	w.createMirror("m")
	w.start("m", topic)
	at := w.node.Bootstrap()
	reader := func(name, protocol, isolation string) kafka.JavaJob {
		return kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: name, Bootstrap: at, Topic: topic,
			Client: settings("isolation.level="+isolation, "auto.offset.reset=none", "group.protocol="+protocol),
		}
	}
	source := w.startJavaJobs(kafka.JavaJob{
		Kind: kafka.JavaTransact, Name: "tx", Bootstrap: w.source.Bootstrap(), Topic: topic,
		Settings: settings("steps=commit:5,abort:5,open:5"),
		Client:   settings("transactional.id="+topic, "transaction.timeout.ms=600000"),
	})
	readers := w.startJavaJobs(reader("classic", "classic", committed), reader("async", "consumer", committed),
		reader("all", "classic", uncommitted))
	stable := []string{"classic", "async"} // the read_committed consumers
	w.awaitEvents(source, "tx", "open", 1)
	w.awaitEqual(topic)
	const mirrored = 17 // three transactions of five records, and two markers
	require.Equal(t, int64(mirrored), w.endOffset(w.b, topic, 0))
	var want []offsetValue
	for i := range 5 {
		want = append(want, offsetValue{int64(i), fmt.Sprintf("commit-0-%d", i)})
	}
	w.awaitConsumed(readers, "all", mirrored-1)
	for _, name := range stable {
		w.requireRecords(name, want, w.awaitConsumed(readers, name, 4))
		// A read_committed consumer stops at offset 12, where the open transaction starts.
		w.awaitPosition(readers, name, 12)
		w.requireRecords(name, want, w.awaitConsumed(readers, name, 4))
	}

	w.stop("m", topic)
	require.Equal(t, int64(mirrored+2), w.endOffset(w.b, topic, 0), "one ABORT marker, one reset")
	require.NoError(t, w.b.checkNoOpenTransaction(w.ctx, topic))
	stopBatches := w.producedBatches(w.b, topic, 0, mirrored)
	open := w.producedBatches(w.b, topic, 0, 12)[0]
	require.Equal(t, []bool{true, true}, []bool{stopBatches[0].control, stopBatches[0].transactional})
	require.Equal(t, []int64{open.pid, int64(open.pidEpoch)},
		[]int64{stopBatches[0].pid, int64(stopBatches[0].pidEpoch)}, "the marker must belong to the open transaction")
	require.Greater(t, stopBatches[0].leaderEpoch, open.leaderEpoch)
	for _, name := range stable {
		w.awaitPosition(readers, name, mirrored+2)
	}
	own := func(job string, count int, more ...kafka.JavaJob) *kafka.Java {
		t.Helper()
		j := w.startJavaJobs(append(more, kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: job, Bootstrap: at, Topic: topic,
			Settings: settings(fmt.Sprintf("count=%d", count)),
		})...)
		for _, e := range w.awaitProducer(j, job) {
			want = append(want, offsetValue{e.Int(2), e.Fields[0]})
		}
		for _, name := range stable {
			w.requireRecords(name, want, w.awaitConsumed(readers, name, want[len(want)-1].offset))
		}
		return j
	}
	own("after", 20)
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))
	fresh := own("restarted", 20, reader("fresh", "classic", committed))
	w.requireRecords("a consumer that starts now", want, w.awaitConsumed(fresh, "fresh", want[len(want)-1].offset))
	for _, name := range append(stable, "all") {
		w.checkConsumerStable(readers, name, 1, 0)
	}
	w.checkToolsOnStoppedTopic(topic, len(want))
}

// awaitPosition waits until a consumer job's position equals offset.
func (fix *fixture) awaitPosition(j *kafka.Java, job string, offset int64) {
	fix.t.Helper()
	require.NoError(fix.t, testkit.Poll(fix.ctx, func() error {
		events := j.Events(job, "position")
		if len(events) == 0 || events[len(events)-1].Int(1) != offset {
			return fmt.Errorf("job %s is not at offset %d: %v", job, offset, events)
		}
		return nil
	}))
}

// checkToolsOnStoppedTopic writes, reads and dumps a failed-over topic with Kafka's tools. The
// topic must contain count committed records and the failover's control records. The node is shut
// down afterwards.
func (fix *fixture) checkToolsOnStoppedTopic(topic string, count int) {
	fix.t.Helper()
	at := fix.node.Bootstrap()
	_, err := kafka.ToolInput(fix.ctx, strings.NewReader("key-a:console-1\nkey-b:console-2\n"), kafka.ConsoleProducer,
		"--bootstrap-server", at, "--topic", topic, "--reader-property", "parse.key=true",
		"--reader-property", "key.separator=:")
	require.NoError(fix.t, err)
	res, err := fix.node.JavaTool(fix.ctx, kafka.VerifiableProducer, "--topic", topic,
		"--max-messages", "500", "--acks", "-1")
	require.NoError(fix.t, err)
	require.Equal(fix.t, 500, strings.Count(res.Stdout, `"name":"producer_send_success"`), "%.2000s", res.Stdout)
	lines := fix.readWithConsoleConsumer(at, topic, 0, committed, count+2+500)
	for _, line := range lines {
		require.NotContains(fix.t, line, "abort-")
		require.NotContains(fix.t, line, "open-")
	}
	require.Contains(fix.t, lines[count], "console-1")

	require.NoError(fix.t, fix.node.Stop())
	files := partitionFiles(fix.t, fix.node.DataDir(), topic+"-0", ".log")
	dump := fix.dumpBatches(files)
	markers := slices.DeleteFunc(slices.Clone(dump), func(line string) bool {
		return !strings.Contains(line, "endTxnMarker:") && !strings.Contains(line, "controlType:")
	})
	fix.t.Logf("control records as kafka-dump-log shows them: %s", strings.Join(markers, " ; "))
	require.Len(fix.t, markers, 4, "COMMIT, ABORT, the ABORT of the stop, the reset")
	require.Contains(fix.t, markers[0], "endTxnMarker: COMMIT")
	require.Contains(fix.t, markers[1], "endTxnMarker: ABORT")
	require.Contains(fix.t, markers[2], "offset: 17 ")
	require.Contains(fix.t, markers[2], "endTxnMarker: ABORT")
	require.Contains(fix.t, markers[3], "offset: 18 ")
	fix.checkIndexesAndSnapshots(topic + "-0")
}
