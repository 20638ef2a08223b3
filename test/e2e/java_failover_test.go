//go:build integration

package e2e

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// javaFailover holds the state of TestJavaClientsFailOver, which kills the source while Java
// clients use it.
type javaFailover struct {
	source *kafka.Cluster
	load   *kafka.Java // JVM with the source's clients: the producers "load" and "idem" and the consumer "reader"
	killed time.Time
	shown  map[string]map[string]client.DescribedPartition // last status before the failover, by node and partition
}

// The source is killed while Java producers and consumers use it. The clients then fail over to
// each of two independent destinations: one that had caught up, and one that was lagging and also
// crashes after the stop.
func TestJavaClientsFailOver(t *testing.T) {
	kafka.RequireJava(t)
	f := &javaFailover{
		source: kafka.Start(t, kafka.Options{}), shown: map[string]map[string]client.DescribedPartition{},
	}
	inStep := newFixtureFor(t, f.source, NodeOptions{})
	behind := newFixtureFor(t, f.source, NodeOptions{})
	inStep.createTopic("orders", 3, 1)
	inStep.createTopic("payments", 1, 1)
	for _, w := range []*fixture{inStep, behind} {
		w.createMirror("m")
		w.start("m", "orders", "payments")
	}
	at := f.source.Bootstrap()
	f.load = inStep.startJavaJobs(
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "load", Bootstrap: at, Topic: "orders", Settings: settings("rate=400"),
		},
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "idem", Bootstrap: at, Topic: "payments", Settings: settings("rate=200"),
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "reader", Bootstrap: at, Topic: "orders",
			Settings: settings("assign=0:0,1:0,2:0"),
		},
	)
	inStep.awaitEvents(f.load, "load", "acked", 800)
	require.NoError(t, behind.node.Process().Signal(syscall.SIGSTOP))
	acked := len(f.load.Events("load", "acked"))
	inStep.awaitEvents(f.load, "load", "acked", acked+400)
	// The consumer has now read records that the suspended node lacks.
	inStep.awaitEvents(f.load, "reader", "record", acked+300)
	f.shown["caught up"] = inStep.describePartitions()
	require.NoError(t, f.source.Kill(1))
	f.killed = time.Now()
	// Kill the source's clients too, instead of waiting for their requests to time out.
	require.NoError(t, f.load.Kill())
	require.NoError(t, behind.node.Process().Signal(syscall.SIGCONT))
	f.shown["behind"] = behind.describePartitions()

	for _, row := range []struct {
		name    string
		w       *fixture
		restart bool
	}{{"caught up", inStep, false}, {"behind", behind, true}} {
		t.Run(row.name, func(t *testing.T) {
			w := *row.w
			w.t = t
			lost := f.switchOver(&w, row.name, row.restart)
			if row.restart {
				require.Positive(t, lost, "this node was behind")
			}
			w.checkReusedProducerID()
			w.checkCrashesWhileProducing()
		})
	}
}

func (fix *fixture) describePartitions() map[string]client.DescribedPartition {
	fix.t.Helper()
	ps, err := Partitions(fix.ctx, fix.adm, "m")
	require.NoError(fix.t, err)
	out := map[string]client.DescribedPartition{}
	for _, p := range ps {
		out[fmt.Sprintf("%s-%d", p.Topic, p.Partition)] = p
	}
	return out
}

// switchOver moves clients to the destination. It starts a Java producer, whose writes are rejected
// at first, and a consumer that resumes at its position on the source. It then stops the mirror,
// and with restart also crashes the node. It returns the number of records that the source
// acknowledged but that were not mirrored.
func (f *javaFailover) switchOver(w *fixture, name string, restart bool) int {
	w.t.Helper()
	var assign []string
	// The consumer resumes at offset 0 in partitions from which it has not read anything.
	next := map[int64]string{0: "0:0", 1: "1:0", 2: "2:0"}
	for _, e := range f.load.Events("reader", "record") {
		next[e.Int(1)] = fmt.Sprintf("%d:%d:%d", e.Int(1), e.Int(2)+1, e.Int(3))
	}
	for _, p := range slices.Sorted(maps.Keys(next)) {
		assign = append(assign, next[p])
	}
	at := w.node.Bootstrap()
	const writes = 600
	begun := time.Now()
	j := w.startJavaJobs(
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "orders-b", Bootstrap: at, Topic: "orders",
			Settings: settings("await=true", fmt.Sprintf("count=%d", writes), "rate=1000"),
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "reader-b", Bootstrap: at, Topic: "orders",
			Settings: settings("assign=" + strings.Join(assign, ",")), Client: settings("auto.offset.reset=earliest"),
		},
	)
	refused := w.awaitEvents(j, "orders-b", "refused", 1)
	require.Contains(w.t, strings.Join(refused[0].Fields, " "), "READ_ONLY_TOPIC: ")
	stop := time.Now()
	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", "orders,payments")
	w.awaitState("m", "STOPPED", "orders", "payments")
	stopped := time.Now()
	acked := w.awaitEvents(j, "orders-b", "acked", 1)
	if restart {
		require.NoError(w.t, w.node.Kill9())
		require.NoError(w.t, w.node.Start(w.ctx))
	}
	written := w.awaitProducer(j, "orders-b")
	require.Len(w.t, written, writes)
	records := f.awaitNewRecordsConsumed(w, j, writes)
	lost := f.countLostRecords(w, name)
	w.t.Logf("%s: stop called %v after the source died (including %v of client startup), STOPPED %v later; first "+
		"accepted produce %v after the stop was called; the consumer read its first record of B %v after the kill, "+
		"%v after the stop; lost %d of %d records acknowledged by A",
		name, stop.Sub(f.killed).Round(time.Millisecond), refused[0].At.Sub(begun).Round(time.Millisecond),
		stopped.Sub(stop).Round(time.Millisecond),
		acked[0].At.Sub(stop).Round(time.Millisecond), records[0].At.Sub(f.killed).Round(time.Millisecond),
		records[0].At.Sub(stop).Round(time.Millisecond),
		lost, len(f.load.Events("load", "acked"))+len(f.load.Events("idem", "acked")))
	// The consumer may log one truncation and one offset reset for each of the three partitions.
	w.checkConsumerStable(j, "reader-b", 3, 6)
	if restart {
		require.NotEmpty(w.t, j.ClientLog("reader-b", "Truncation detected"),
			"the consumer was ahead of the destination")
	}
	return lost
}

// awaitNewRecordsConsumed waits until the consumer has read every record produced after the
// failover, once and in order.
func (f *javaFailover) awaitNewRecordsConsumed(w *fixture, j *kafka.Java, count int) []kafka.JavaEvent {
	w.t.Helper()
	mine := func() []kafka.JavaEvent {
		return slices.DeleteFunc(j.Events("reader-b", "record"), func(e kafka.JavaEvent) bool {
			return !strings.HasPrefix(e.Fields[0], "orders-b-")
		})
	}
	testkit.Await(w.t, "the new records", func() error {
		if broken := j.Events("reader-b", "error"); len(broken) > 0 {
			w.t.Fatalf("the consumer failed: %v", broken[0].Fields)
		}
		if n := len(mine()); n < count {
			return fmt.Errorf("the consumer has read %d of %d records: %v",
				n, count, j.ClientLog("reader-b", offsetResetLog))
		}
		return nil
	})
	seen := map[string]bool{}
	next := map[int64]int64{}
	for _, e := range mine() {
		require.False(w.t, seen[e.Fields[0]], "read twice: %s", e.Fields[0])
		seen[e.Fields[0]] = true
		require.GreaterOrEqual(w.t, e.Int(2), next[e.Int(1)])
		next[e.Int(1)] = e.Int(2) + 1
	}
	return j.Events("reader-b", "record")
}

// countLostRecords counts the records that the source acknowledged but the destination lacks. The
// lost records must be at the end of each log. Their number must not exceed the reported lag plus
// the records written after the last fetch.
func (f *javaFailover) countLostRecords(w *fixture, name string) int {
	w.t.Helper()
	total := 0
	for topic, job := range map[string]string{"orders": "load", "payments": "idem"} {
		acked := map[int32]map[int64]string{}
		for _, e := range f.load.Events(job, "acked") {
			p := int32(e.Int(1))
			if acked[p] == nil {
				acked[p] = map[int64]string{}
			}
			acked[p][e.Int(2)] = e.Fields[0]
		}
		for p, values := range acked {
			end := w.pidResetOffset(topic, p)
			held := w.readValues(w.node.Bootstrap(), topic, p, Ends{End: end})
			lost := 0
			for offset, value := range values {
				if offset >= end {
					lost++
					continue
				}
				require.Equal(w.t, offsetValue{offset, value}, held[offset], "%s-%d", topic, p)
			}
			shown := f.shown[name][fmt.Sprintf("%s-%d", topic, p)]
			unheard := max(0, slices.Max(slices.Collect(maps.Keys(values)))+1-shown.SourceOffset)
			require.LessOrEqual(w.t, int64(lost), shown.Lag+unheard, "%s-%d: shown before the kill: %+v",
				topic, p, shown)
			total += lost
		}
	}
	return total
}

// checkReusedProducerID produces sequence 0 with a producer id that also occurs in the mirrored
// log. The record must be stored instead of being treated as a duplicate. The test sets the
// producer id by hand, because the destination allocates ids from a different range than the
// source.
func (fix *fixture) checkReusedProducerID() {
	fix.t.Helper()
	mirrored := fix.producedBatches(fix.b, "payments", 0, 0)
	pid := mirrored[0].pid
	require.GreaterOrEqual(fix.t, pid, int64(0))
	end := fix.endOffset(fix.b, "payments", 0)
	at := fix.node.Bootstrap()
	j := fix.startJavaJobs(
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "first", Bootstrap: at, Topic: "payments",
			Settings: settings("count=1", "prefix=b", fmt.Sprintf("pid=%d", pid)),
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "reader", Bootstrap: at, Topic: "payments",
			Settings: settings("count=1", fmt.Sprintf("assign=0:%d", end)),
		},
	)
	acked := fix.awaitProducer(j, "first")
	require.Equal(fix.t, end, acked[0].Int(2), "acknowledged at the log end")
	require.Equal(fix.t, end+1, fix.endOffset(fix.b, "payments", 0))
	stored := fix.producedBatches(fix.b, "payments", 0, end)
	require.Len(fix.t, stored, 1)
	require.Equal(fix.t, producedBatch{base: end, pid: pid, records: 1, leaderEpoch: stored[0].leaderEpoch}, stored[0],
		"want the source's producer id with sequence 0")
	require.Greater(fix.t, stored[0].leaderEpoch, mirrored[0].leaderEpoch)
	require.Equal(fix.t, []offsetValue{{end, "b-0"}}, fix.awaitConsumed(j, "reader", end))
}

// checkCrashesWhileProducing crashes the node three times under an idempotent producer. Every record
// must be stored once and in order.
func (fix *fixture) checkCrashesWhileProducing() {
	fix.t.Helper()
	const count = 6000
	at := fix.node.Bootstrap()
	from := fix.endOffset(fix.b, "payments", 0)
	j := fix.startJavaJobs(
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "again", Bootstrap: at, Topic: "payments",
			Settings: settings("from=1", fmt.Sprintf("count=%d", count), "prefix=b", "rate=2000"),
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "reader", Bootstrap: at, Topic: "payments",
			Settings: settings(fmt.Sprintf("assign=0:%d", from)), Client: settings("auto.offset.reset=none"),
		},
	)
	for _, killAfter := range []int{500, 2000, 3500} {
		fix.awaitEvents(j, "again", "acked", killAfter)
		require.NoError(fix.t, fix.node.Kill9())
		require.NoError(fix.t, fix.node.Start(fix.ctx))
	}
	var want []offsetValue
	for i := range count {
		want = append(want, offsetValue{from + int64(i), fmt.Sprintf("b-%d", i+1)})
	}
	acked := fix.awaitProducer(j, "again")
	require.Len(fix.t, acked, count)
	for _, e := range acked {
		i := e.Int(2) - from
		require.True(fix.t, i >= 0 && i < count && want[i].value == e.Fields[0], "acknowledged %s at %d",
			e.Fields[0], e.Int(2))
	}
	fix.requireRecords("the stored log", want,
		fix.readValues(at, "payments", 0, Ends{Start: from, End: fix.endOffset(fix.b, "payments", 0)}))
	fix.requireRecords("Java's consumer", want, fix.awaitConsumed(j, "reader", from+count-1))
	fix.checkConsumerStable(j, "reader", 1, 0)
}
