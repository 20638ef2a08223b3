//go:build integration

package e2e

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// After a failover, the first write of each new producer must be stored at its acknowledged offset
// instead of being treated as a duplicate of a mirrored batch. The same must be true after a crash.
func TestNewProducersWriteAfterFailover(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	const topic = "first-writes"
	w.createTopic(topic, 1, 1)
	for range 6 { // Each call uses a new producer id.
		w.produceToSource(topic, Records{Count: 2})
	}
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	w.stop("m", topic)
	write := func(i int) {
		t.Helper()
		cl, err := newProducer(w.node.Bootstrap())
		require.NoError(t, err)
		defer cl.Close()
		value := fmt.Sprintf("fresh %d", i)
		end := w.endOffset(w.b, topic, 0)
		rec, err := cl.ProduceSync(w.ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).First()
		require.NoError(t, err)
		require.Equal(t, end, rec.Offset, "acknowledged at the log end")
		got := w.readValues(w.node.Bootstrap(), topic, 0, Ends{Start: rec.Offset, End: rec.Offset + 1})
		require.Equal(t, []offsetValue{{rec.Offset, value}}, got)
	}
	require.Equal(t, int64(13), w.endOffset(w.b, topic, 0), "twelve records and the reset")
	for i := range 8 {
		write(i)
	}
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))
	for i := range 4 {
		write(100 + i)
	}
	res, err := w.node.JavaTool(w.ctx, kafka.VerifiableProducer, "--topic", topic, "--max-messages", "20")
	require.NoError(t, err)
	require.Equal(t, 20, strings.Count(res.Stdout, `"name":"producer_send_success"`), "%s", res.Stdout)
	require.NoError(t, w.node.Stop())
	w.dumpBatches(partitionFiles(t, w.node.DataDir(), topic+"-0", ".log"))
	w.checkIndexesAndSnapshots(topic + "-0")
}

// A stop aborts the source's open transactions, which would otherwise block read_committed
// consumers forever.
func TestStopAbortsOpenKafkaTransaction(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "kcat")
	w := newFixture(t, NodeOptions{})
	const topic = "open-txn"
	w.createTopic(topic, 1, 1)
	end, err := ProduceTransactions(w.ctx, w.source.Bootstrap(), topic, 3, true)
	require.NoError(t, err)
	t.Cleanup(end)
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	before := w.endOffset(w.b, topic, 0)
	committedBefore := w.readWithKcat(w.node.Bootstrap(), topic, committed)
	require.Error(t, w.b.checkNoOpenTransaction(w.ctx, topic), "one transaction is open")
	w.stop("m", topic)
	require.Equal(t, before+2, w.endOffset(w.b, topic, 0), "one ABORT marker, one reset")
	require.NoError(t, w.b.checkNoOpenTransaction(w.ctx, topic))
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 1}))
	require.Len(t, w.readWithKcat(w.node.Bootstrap(), topic, committed), len(committedBefore)+1)
	w.readWithConsoleConsumer(w.node.Bootstrap(), topic, 0, committed, len(committedBefore)+1)
}

// A failover, a write after it and a shutdown must all finish without waiting for the socket
// timeout of an unresponsive source.
func TestStopDoesNotWaitForSuspendedKafka(t *testing.T) {
	t.Parallel()
	const within = 40 * time.Second
	source := kafka.Start(t, kafka.Options{})
	w := newFixtureFor(t, source, NodeOptions{Properties: map[string]string{"replica.socket.timeout.ms": "60000"}})
	w.createTopic("suspended", 2, 1)
	w.produceToSource("suspended", Records{Count: 50})
	w.createMirror("m")
	w.start("m", "suspended")
	w.awaitEqual("suspended")
	require.NoError(t, source.Process(1).Signal(syscall.SIGSTOP))
	for range 2 {
		ctx, cancel := context.WithTimeout(w.ctx, within)
		sub := *w
		sub.ctx = ctx
		sub.runMirrorsTool("--stop", "--mirror", "m", "--topics", "suspended")
		sub.awaitState("m", "STOPPED", "suspended")
		require.NoError(t, Produce(ctx, w.node.Bootstrap(), "suspended", Records{Count: 5}))
		cancel()
	}
	begun := time.Now()
	require.NoError(t, w.node.Stop())
	require.Less(t, time.Since(begun), within)
}

// During a short source outage, partitions stay MIRRORING and then catch up automatically.
func TestMirroringSurvivesKafkaCrash(t *testing.T) {
	t.Parallel()
	source := kafka.Start(t, kafka.Options{})
	w := newFixtureFor(t, source, NodeOptions{})
	w.createTopic("outage", 2, 1)
	w.produceToSource("outage", Records{Count: 50})
	w.createMirror("m")
	w.start("m", "outage")
	w.awaitEqual("outage")
	require.NoError(t, source.Kill(1))
	for range 20 {
		w.runFor(100 * time.Millisecond)
		ps, err := Partitions(w.ctx, w.adm, "m")
		require.NoError(t, err)
		for _, p := range ps {
			require.Equal(t, "MIRRORING", p.State, p.ErrorText)
		}
	}
	require.NoError(t, source.Restart(w.ctx, 1))
	w.produceToSource("outage", Records{Count: 50, From: 50})
	w.awaitState("m", "MIRRORING", "outage")
	w.awaitEqual("outage")
}

// After a failover, each cluster has records that the other lacks. The failback truncates the old
// source and copies only the difference.
func TestFailbackTruncatesOldSourceAndCopiesDifference(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	nodes := map[string]*Node{"A": StartNode(t, NodeOptions{}), "B": StartNode(t, NodeOptions{})}
	sides := map[string]*Side{}
	for name, n := range nodes {
		s, err := NewSide(name, n.Bootstrap())
		require.NoError(t, err)
		defer s.Close()
		sides[name] = s
	}
	const topic = "failback"
	testkit.CreateTopic(t, sides["A"].cl, topic, 1, 1)
	require.NoError(t, Produce(ctx, nodes["A"].Bootstrap(), topic, Records{Count: 6}))
	run := func(at string, args ...string) {
		t.Helper()
		res, err := nodes[at].Mirrors(ctx, args...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	}
	await := func(at, state string) {
		t.Helper()
		adm, err := nodes[at].Admin()
		require.NoError(t, err)
		defer adm.Close()
		require.NoError(t, AwaitStates(ctx, adm, "m", []string{topic}, 1, state))
	}
	mirror := func(from, to string, create bool) {
		t.Helper()
		if create {
			w := &fixture{t: t}
			run(to, "--create", "--mirror", "m",
				"--mirror-config", w.writeMirrorConfig("bootstrap.servers="+nodes[from].Bootstrap()))
		}
		run(to, "--start", "--mirror", "m", "--topics", topic)
		await(to, "MIRRORING")
		require.NoError(t, AwaitConverged(ctx, sides[from], sides[to], topic))
	}
	mirror("A", "B", true)
	run("B", "--stop", "--mirror", "m", "--topics", topic)
	await("B", "STOPPED")
	require.NoError(t, Produce(ctx, nodes["B"].Bootstrap(), topic, Records{Count: 1, From: 100}))
	require.NoError(t, Produce(ctx, nodes["A"].Bootstrap(), topic, Records{Count: 2, From: 200}))

	// A keeps the six shared records, truncates its two unmirrored ones, and copies B's MIRROR_PID_RESET and new
	// record.
	mirror("B", "A", true)
	ends, err := sides["A"].TopicEnds(ctx, topic)
	require.NoError(t, err)
	require.Equal(t, Ends{0, 8}, ends[0])

	// Stop mirroring on A, so that A is writable again and B can go back to mirroring A.
	run("A", "--stop", "--mirror", "m", "--topics", topic)
	await("A", "STOPPED")
	require.NoError(t, Produce(ctx, nodes["A"].Bootstrap(), topic, Records{Count: 1, From: 300}))
	mirror("A", "B", false)
}
