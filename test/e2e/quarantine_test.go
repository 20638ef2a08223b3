//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// runQuarantineTool runs `kagami quarantine`, which manages the records that mirroring has removed,
// and requires the given exit code.
func (fix *fixture) runQuarantineTool(bootstrap string, code int, args ...string) kafka.Result {
	fix.t.Helper()
	res, err := Run(fix.ctx, "kagami", append([]string{"quarantine", "--bootstrap-server", bootstrap}, args...)...)
	require.NoError(fix.t, err)
	require.Equal(fix.t, code, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	return res
}

// awaitLogStart waits until the destination's log start offset of partition 0 is at least offset.
func (fix *fixture) awaitLogStart(topic string, offset int64) {
	fix.t.Helper()
	require.NoError(fix.t, testkit.Poll(fix.ctx, func() error {
		ends, err := fix.b.TopicEnds(fix.ctx, topic)
		if err == nil && ends[0].Start < offset {
			err = fmt.Errorf("%s starts at %d", topic, ends[0].Start)
		}
		return err
	}))
}

// committedContent reads at least count records with read_committed isolation. It returns only
// their keys, values, headers and timestamps.
func (fix *fixture) committedContent(bootstrap, topic string, count int) (out []kgo.Record) {
	fix.t.Helper()
	cl := testkit.Client(fix.t, bootstrap, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer cl.Close()
	for len(out) < count {
		fetches := cl.PollFetches(fix.ctx)
		require.NoError(fix.t, fetches.Err())
		for _, r := range fetches.Records() {
			out = append(out, kgo.Record{Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
		}
	}
	return out
}

func TestMistakenRetentionOnTheSourceIsRestorable(t *testing.T) {
	t.Parallel()
	const topic, committed = "quarantine-mistake", 3000 + 26
	w := newFixture(t, NodeOptions{})
	b := w.node.Bootstrap()
	w.createTopic(topic, 1, 1, "retention.ms=-1")
	w.produceToSource(topic, Records{
		Count: 3000, Size: 1500, Random: true, Headers: 2, NullKeys: true, NullValues: true,
	})
	_, err := ProduceTransactions(w.ctx, w.source.Bootstrap(), topic, 3, false)
	require.NoError(t, err)
	want := w.committedContent(w.source.Bootstrap(), topic, committed)
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)

	_, err = w.a.Admin.AlterTopicConfigs(w.ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: new("1")}}, topic)
	require.NoError(t, err)
	w.awaitLogStart(topic, w.endOffset(w.b, topic, 0))
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))

	require.Contains(t, w.runQuarantineTool(b, 0, "list").Stdout, "source-deleted")
	require.Equal(t, committed+10,
		strings.Count(w.runQuarantineTool(b, 0, "export", "--topic", topic, "--uncommitted").Stdout, "\n"))
	require.Contains(t, w.runQuarantineTool(b, 1, "restore", "--topic", topic, "--to-topic", topic).Stderr,
		"must be writable")
	require.Contains(t, w.runQuarantineTool(b, 1, "restore", "--topic", topic, "--to-topic", "restored").Stderr,
		"must exist")
	testkit.CreateTopic(t, w.b.cl, "restored", 1, 1, "retention.ms=-1")
	require.Equal(t, "Restored 3026 records to topic restored\n",
		w.runQuarantineTool(b, 0, "restore", "--topic", topic, "--to-topic", "restored").Stdout)
	require.Equal(t, want, w.committedContent(b, "restored", committed))
	w.runQuarantineTool(b, 0, "drop", "--yes", "--topic", topic)
	require.Equal(t, "[]\n", w.runQuarantineTool(b, 0, "list", "--json").Stdout)
}

func TestOrdinaryRetentionOnTheSourceIsNotQuarantined(t *testing.T) {
	const byTime, bySize = "quarantine-by-time", "quarantine-by-size"
	w := newFixture(t, NodeOptions{})
	w.createTopic(byTime, 1, 1, "retention.ms=4000", "message.timestamp.type=LogAppendTime")
	w.createTopic(bySize, 1, 1, "retention.ms=-1", "retention.bytes=2000000", "segment.bytes=1048576")
	w.createMirror("m")
	w.start("m", byTime, bySize)
	w.produceToSource(byTime, Records{Count: 100})
	for range 3 { // Produce in steps, so that the source deletes no records before they are mirrored.
		w.produceToSource(bySize, Records{Count: 1500, Size: 1000, Random: true})
		require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, bySize))
	}
	w.awaitLogStart(byTime, 100)
	w.awaitLogStart(bySize, 1)
	require.Equal(t, "[]\n", w.runQuarantineTool(w.node.Bootstrap(), 0, "list", "--json").Stdout)
}

func TestQuarantinedRecordsSurviveNodeLoss(t *testing.T) {
	t.Parallel()
	const topic = "quarantine-deleted"
	w := newClusterFixture(t, ClusterOptions{})
	w.createTopic(topic, 1, 1, "retention.ms=-1")
	w.produceToSource(topic, Records{Count: 100})
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	w.deleteRecords(topic, 0, 57) // Offset 57 is inside a batch.
	var entry client.QuarantineEntry
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		q, err := w.adm.ListQuarantine(w.ctx, topic)
		require.NoError(t, err)
		if len(q.Entries) != 1 || len(q.Entries[0].Nodes) != 3 {
			return fmt.Errorf("quarantine is %+v", q)
		}
		entry = q.Entries[0]
		return nil
	}))
	lost := int(entry.Nodes[0])
	require.NoError(t, w.nodes.Node(lost).Kill9())
	var next int64
	require.NoError(t, w.adm.ExportQuarantine(w.ctx, entry, client.ReadCommitted, func(r *kgo.Record) error {
		require.Equal(t, next, r.Offset)
		next++
		return nil
	}))
	require.EqualValues(t, 57, next)

	b := w.nodes.BootstrapOf(w.nodes.Others(lost)...)
	require.Contains(t, w.runQuarantineTool(b, 1, "drop", "--yes", "--id", entry.ID).Stderr, "keep their copies")
	var left []client.QuarantineEntry
	require.NoError(t, json.Unmarshal([]byte(w.runQuarantineTool(b, 0, "list", "--json").Stdout), &left))
	require.Empty(t, left)
}
