//go:build integration

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/test/testkit"
)

// startByAPI starts mirroring a topic through the client API instead of the command-line tool.
func startByAPI(w *fixture, mirror, topic string) {
	w.t.Helper()
	detail, err := w.a.Topic(w.ctx, topic)
	require.NoError(w.t, err)
	meta := client.TopicMetadata{Partitions: int32(len(detail.Partitions))}
	copy(meta.ID[:], detail.ID[:])
	res, err := w.adm.StartMirrorTopics(w.ctx, mirror, []string{topic},
		client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{topic: meta}})
	require.NoError(w.t, err)
	require.NoError(w.t, res.Err())
}

// The create, start, list, describe, stop and delete commands print the expected output.
func TestCLIMirrorLifecycle(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("cli-orders", 3, 1)
	w.createTopic("cli-payments", 1, 1)
	w.produceToSource("cli-orders", Records{Count: 300})
	w.produceToSource("cli-payments", Records{Count: 50})

	require.Equal(t, "No mirrors found", w.runMirrorsTool("--list"))
	require.Equal(t, "No mirror partitions found", w.runMirrorsTool("--describe"))
	w.createMirror("m")
	require.Equal(t, "Started 2 mirror topic(s) in mirror m: [cli-orders, cli-payments]",
		w.runMirrorsTool("--start", "--mirror", "m", "--topics", "cli-orders,cli-payments"))
	w.awaitState("m", "MIRRORING", "cli-orders", "cli-payments")
	w.awaitEqual("cli-orders", "cli-payments")

	list := strings.Split(w.runMirrorsTool("--list"), "\n")
	require.Len(t, list, 2)
	require.Equal(t, []string{"MIRROR", "TOPICS", "CLUSTER-ID", "BOOTSTRAP-SERVER"}, strings.Fields(list[0]))
	row := strings.Fields(list[1])
	require.Len(t, row, 4)
	meta, err := w.a.Admin.BrokerMetadata(w.ctx)
	require.NoError(t, err)
	require.Equal(t, []string{"m", "2", meta.Cluster, w.source.Bootstrap()}, row)

	require.NoError(t, testkit.Poll(w.ctx, func() error {
		describe := strings.Split(w.runMirrorsTool("--describe", "--mirror", "m"), "\n")
		want := fmt.Sprintf("m cli-payments 0 %d %d 0 MIRRORING", 50, 50)
		if got := strings.Join(strings.Fields(describe[len(describe)-1]), " "); len(describe) != 5 || got != want {
			return fmt.Errorf("describe: %s", strings.Join(describe, "\n"))
		}
		return nil
	}))
	require.Contains(t, w.runMirrorsTool("--describe", "--json"), `"state":"MIRRORING"`)

	require.Equal(t, "Stopped mirroring for 2 topic(s) in mirror m: [cli-orders, cli-payments]",
		w.runMirrorsTool("--stop", "--mirror", "m", "--topics", "cli-.*"))
	w.awaitState("m", "STOPPED", "cli-orders", "cli-payments")
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), "cli-orders", Records{Count: 10}), "writable after the stop")
	require.Equal(t, "Deleted mirror m", w.runMirrorsTool("--delete", "--mirror", "m"))
	require.Equal(t, "No mirrors found", w.runMirrorsTool("--list"))
}

func TestPartitionCountFollowsKafka(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("growing", 2, 1)
	w.produceToSource("growing", Records{Count: 100})
	w.createMirror("m")
	w.start("m", "growing")
	w.awaitEqual("growing")
	res, err := w.a.Admin.CreatePartitions(w.ctx, 3, "growing")
	require.NoError(t, err)
	require.NoError(t, res.Error())
	require.NoError(t, AwaitStates(w.ctx, w.adm, "m", []string{"growing"}, 5, "MIRRORING"))
	w.produceToSource("growing", Records{Count: 500})
	w.awaitEqual("growing")
}

func TestMirrorFollowsKafkaLeaderChanges(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("moving", 2, 2)
	w.createMirror("m")
	w.start("m", "moving")
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{Topics: []string{"moving"}})
	require.NoError(t, err)
	for iteration := range 4 {
		before := load.Acked()
		require.NoError(t, w.source.ElectLeader(w.ctx, "moving", int32(iteration%2), 1+(iteration/2+iteration)%2))
		require.NoError(t, testkit.Poll(w.ctx, func() error {
			if load.Acked() < before+200 {
				return fmt.Errorf("the producer made no progress after election %d", iteration)
			}
			return nil
		}))
	}
	require.NoError(t, load.Stop())
	w.awaitEqual("moving")
	w.awaitState("m", "MIRRORING", "moving")
	// The destination's leader epoch must not be below the source's.
	detail, err := w.b.Topic(w.ctx, "moving")
	require.NoError(t, err)
	for p, e := range map[int32]int32{0: 0, 1: 0} {
		_, e, err = w.source.Leader(w.ctx, "moving", p)
		require.NoError(t, err)
		require.GreaterOrEqual(t, detail.Partitions[p].LeaderEpoch, e)
	}
}

func TestPatternDiscoversNewKafkaTopic(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createMirror("m")
	require.Equal(t, "No matching topics found yet. Patterns saved to mirror m for auto-discovery.",
		w.runMirrorsTool("--start", "--mirror", "m", "--topics", "discovered-.*", "--exclude", "discovered-internal"))
	w.createTopic("discovered-internal", 1, 1)
	w.createTopic("discovered-orders", 2, 1, "retention.ms=3600000000")
	w.produceToSource("discovered-orders", Records{Count: 100})
	require.NoError(t, AwaitStates(w.ctx, w.adm, "m", []string{"discovered-orders"}, 2, "MIRRORING"))
	w.awaitEqual("discovered-orders")
	_, err := w.b.Topic(w.ctx, "discovered-internal")
	require.Error(t, err, "excluded")
}

func TestCopySurvivesKafkaTopicDeletion(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("deleted", 2, 1)
	w.createTopic("deleted-stays", 1, 1)
	w.produceToSource("deleted", Records{Count: 100})
	w.createMirror("m")
	w.start("m", "deleted", "deleted-stays")
	w.awaitEqual("deleted")
	before, err := w.b.TopicEnds(w.ctx, "deleted")
	require.NoError(t, err)
	detail, err := w.b.Topic(w.ctx, "deleted")
	require.NoError(t, err)

	_, err = w.a.Admin.DeleteTopic(w.ctx, "deleted")
	require.NoError(t, err)
	w.awaitState("m", "FAILED", "deleted")
	w.stop("m", "deleted")
	w.produceToSource("deleted-stays", Records{Count: 20})
	w.awaitEqual("deleted-stays")
	after, err := w.b.TopicEnds(w.ctx, "deleted")
	require.NoError(t, err)
	for p, e := range before {
		require.Equal(t, e.Start, after[p].Start)
		require.Greater(t, after[p].End, e.End, "the reset record follows the data")
		_, err := w.b.Batches(w.ctx, detail, p, e.Start, e.End)
		require.NoError(t, err)
	}
}

func TestKafkaRetentionOvertakesPausedMirror(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("overtaken", 1, 1)
	w.produceToSource("overtaken", Records{Count: 50})
	w.createMirror("m")
	w.start("m", "overtaken")
	w.awaitEqual("overtaken")
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", "overtaken")
	w.awaitState("m", "PAUSED", "overtaken")
	w.produceToSource("overtaken", Records{Count: 100})
	w.deleteRecords("overtaken", 0, 100)
	require.Equal(t, int64(50), w.endOffset(w.b, "overtaken", 0), "paused")
	w.runMirrorsTool("--resume", "--mirror", "m", "--topics", "overtaken")
	w.awaitState("m", "MIRRORING", "overtaken")
	w.awaitEqual("overtaken")
	ends, err := w.b.TopicEnds(w.ctx, "overtaken")
	require.NoError(t, err)
	require.Equal(t, Ends{Start: 100, End: 150}, ends[0])
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		ps, err := Partitions(w.ctx, w.adm, "m")
		if err == nil && (len(ps) != 1 || ps[0].GapAt.IsZero()) {
			err = fmt.Errorf("no gap shown: %+v", ps)
		}
		return err
	}))
}

func TestCLIAltersRunningMirror(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("altered", 2, 1)
	w.produceToSource("altered", Records{Count: 50})
	file := w.writeMirrorConfig("bootstrap.servers=" + w.source.Addr(1))
	w.runMirrorsTool("--create", "--mirror", "m", "--mirror-config", file)
	w.start("m", "altered")
	w.awaitEqual("altered")
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{Topics: []string{"altered"}})
	require.NoError(t, err)
	res, err := w.node.Tool(w.ctx, "kafka-configs", "--entity-type", "cluster-mirrors", "--entity-name", "m",
		"--alter", "--add-config", "bootstrap.servers="+w.source.Addr(2))
	require.NoError(t, err)
	require.Zero(t, res.Code, res.Stderr)
	require.Equal(t, "Completed updating config for mirror m.", strings.TrimSpace(res.Stdout))
	at := load.Acked()
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		if load.Acked() < at+500 {
			return fmt.Errorf("%d records written", load.Acked())
		}
		return nil
	}))
	require.NoError(t, load.Stop())
	w.awaitState("m", "MIRRORING", "altered")
	w.awaitEqual("altered")
	res, err = w.node.Tool(w.ctx, "kafka-configs", "--entity-type", "cluster-mirrors",
		"--entity-name", "m", "--describe")
	require.NoError(t, err)
	require.Contains(t, res.Stdout, "bootstrap.servers="+w.source.Addr(2))
}
