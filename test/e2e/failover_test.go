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
)

// TestC01FirstWritesAfterStop: every write of a fresh producer after the stop must
// be stored where it was acknowledged, also after kill -9. (A producer that has an
// id of the mirrored log: TestK10U7JavaFailover.)
func TestC01FirstWritesAfterStop(t *testing.T) {
	t.Parallel()
	w := newWorld(t, NodeOptions{})
	const topic = "c01"
	w.topic(topic, 1, 1)
	for range 6 { // six producer ids on A
		w.load(topic, Records{Count: 2})
	}
	w.create("m")
	w.start("m", topic)
	w.equal(topic)
	w.stop("m", topic)
	write := func(i int) {
		t.Helper()
		cl, err := producer(w.node.Bootstrap())
		require.NoError(t, err)
		defer cl.Close()
		value := fmt.Sprintf("fresh %d", i)
		end := w.end(w.b, topic, 0)
		rec, err := cl.ProduceSync(w.ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).First()
		require.NoError(t, err)
		require.Equal(t, end, rec.Offset, "acknowledged at the log end")
		got := w.values(w.node.Bootstrap(), topic, 0, Ends{Start: rec.Offset, End: rec.Offset + 1})
		require.Equal(t, []placed{{rec.Offset, value}}, got)
	}
	require.Equal(t, int64(13), w.end(w.b, topic, 0), "twelve records and the reset")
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
	w.dumpSideFiles(topic + "-0")
}

// TestU6OpenTransactionAtStop: the stop aborts what A left open, so that readers
// of committed records aren't held up for ever.
func TestU6OpenTransactionAtStop(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "kcat")
	w := newWorld(t, NodeOptions{})
	const topic = "u6"
	w.topic(topic, 1, 1)
	end, err := Transactions(w.ctx, w.source.Bootstrap(), topic, 3, true)
	require.NoError(t, err)
	t.Cleanup(end)
	w.create("m")
	w.start("m", topic)
	w.equal(topic)
	before := w.end(w.b, topic, 0)
	committedBefore := w.kcat(w.node.Bootstrap(), topic, committed)
	require.Error(t, w.b.lsoAtEnd(w.ctx, topic), "one transaction is open")
	w.stop("m", topic)
	require.Equal(t, before+2, w.end(w.b, topic, 0), "one ABORT marker, one reset")
	require.NoError(t, w.b.lsoAtEnd(w.ctx, topic))
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 1}))
	require.Len(t, w.kcat(w.node.Bootstrap(), topic, committed), len(committedBefore)+1)
	w.console(w.node.Bootstrap(), topic, 0, committed, len(committedBefore)+1)
}

// TestC06StopNeedsNoSource: with a source that accepts packets and never answers,
// stop, a second stop, a produce and the shutdown take seconds.
func TestC06StopNeedsNoSource(t *testing.T) {
	t.Parallel()
	const within = 40 * time.Second
	source := kafka.Start(t, kafka.Options{})
	w := newWorldOf(t, source, NodeOptions{Properties: map[string]string{"replica.socket.timeout.ms": "60000"}})
	w.topic("c06", 2, 1)
	w.load("c06", Records{Count: 50})
	w.create("m")
	w.start("m", "c06")
	w.equal("c06")
	require.NoError(t, source.Process(1).Signal(syscall.SIGSTOP))
	for range 2 {
		ctx, cancel := context.WithTimeout(w.ctx, within)
		sub := *w
		sub.ctx = ctx
		sub.run("--stop", "--mirror", "m", "--topics", "c06")
		sub.await("m", "STOPPED", "c06")
		require.NoError(t, Produce(ctx, w.node.Bootstrap(), "c06", Records{Count: 5}))
		cancel()
	}
	begun := time.Now()
	require.NoError(t, w.node.Stop())
	require.Less(t, time.Since(begun), within)
}

// TestD41SourceOutage: the source is away for a while; partitions stay MIRRORING
// and catch up by themselves.
func TestD41SourceOutage(t *testing.T) {
	t.Parallel()
	source := kafka.Start(t, kafka.Options{})
	w := newWorldOf(t, source, NodeOptions{})
	w.topic("d41", 2, 1)
	w.load("d41", Records{Count: 50})
	w.create("m")
	w.start("m", "d41")
	w.equal("d41")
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
	w.load("d41", Records{Count: 50, From: 50})
	w.await("m", "MIRRORING", "d41")
	w.equal("d41")
}

// TestU1U2Failback: two Kagami nodes; after the failover each has records that the
// other lacks, and the old source copies only the difference.
func TestU1U2Failback(t *testing.T) {
	t.Parallel()
	kafka.Require(t) // the judge's readers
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
	const topic = "u1"
	_, err := sides["A"].Admin.CreateTopic(ctx, 1, 1, nil, topic)
	require.NoError(t, err)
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
			w := &world{t: t}
			run(to, "--create", "--mirror", "m", "--mirror-config", w.mirrorFile("bootstrap.servers="+nodes[from].Bootstrap()))
		}
		run(to, "--start", "--mirror", "m", "--topics", topic)
		await(to, "MIRRORING")
		require.NoError(t, AwaitCut(ctx, sides[from], sides[to], topic))
	}
	mirror("A", "B", true)
	run("B", "--stop", "--mirror", "m", "--topics", topic)
	await("B", "STOPPED")
	require.NoError(t, Produce(ctx, nodes["B"].Bootstrap(), topic, Records{Count: 1, From: 100}))
	require.NoError(t, Produce(ctx, nodes["A"].Bootstrap(), topic, Records{Count: 2, From: 200}))

	mirror("B", "A", true) // U1: 6 records, the reset, 1 record; the two of A are gone
	ends, err := sides["A"].TopicEnds(ctx, topic)
	require.NoError(t, err)
	require.Equal(t, Ends{0, 8}, ends[0])

	run("A", "--stop", "--mirror", "m", "--topics", topic) // U2: and back again
	await("A", "STOPPED")
	require.NoError(t, Produce(ctx, nodes["A"].Bootstrap(), topic, Records{Count: 1, From: 300}))
	mirror("A", "B", false)
}
