//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// productDefaults returns properties that restore Kagami's default intervals, which the test
// harness otherwise shortens on every node.
func productDefaults() map[string]string {
	out := map[string]string{}
	for _, key := range []string{
		config.MirrorRefreshInterval, config.MirrorFetchBackoff, config.MirrorFailedRetryInitial,
	} {
		out[key] = config.BrokerValues(nil, nil).String(key)
	}
	return out
}

// destinationRecordCount returns the sum of a topic's log end offsets on the destination.
func (fix *fixture) destinationRecordCount(ctx context.Context, topic string) (n int64, err error) {
	ends, err := fix.b.TopicEnds(ctx, topic)
	for _, e := range ends {
		n += e.End
	}
	return n, err
}

// failOverAndWrite stops mirroring a topic and writes one record to each of its partitions.
func (fix *fixture) failOverAndWrite(mirror, topic string, partitions int32) {
	fix.t.Helper()
	fix.stop(mirror, topic)
	cl, err := newProducer(fix.nodes.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(fix.t, err)
	defer cl.Close()
	testkit.AwaitWithin(fix.t, testTimeout, "a write to every partition", func() error {
		records := make([]*kgo.Record, partitions)
		for p := range partitions {
			records[p] = &kgo.Record{Topic: topic, Partition: p, Value: []byte("after the failover")}
		}
		return cl.ProduceSync(fix.ctx, records...).FirstErr()
	})
}

// TestClusterCopiesOneGiB mirrors a 1 GiB backlog into three nodes with default settings. It fails
// over once in the middle of the copy, and once more after copying the topic again in full.
func TestClusterCopiesOneGiB(t *testing.T) {
	const topic, partitions, records = "backlog", 16, 1 << 20
	kafka.Require(t)
	w := newClusterFixtureFor(t, kafka.Start(t, kafka.Options{}),
		StartCluster(t, ClusterOptions{Properties: productDefaults()}))
	w.createTopic(topic, partitions, 1)
	w.produceToSource(topic, Records{Count: records, Size: 1 << 10, Random: true, PerFlush: 8000})
	w.createMirror("m")
	awaitRecords := func(least int64) (n int64) {
		testkit.AwaitWithin(t, testTimeout, "the copied records", func() (err error) {
			if n, err = w.destinationRecordCount(w.ctx, topic); err == nil && n < least {
				err = fmt.Errorf("%d of %d records are copied", n, least)
			}
			return err
		})
		return n
	}

	w.start("m", topic)
	awaitRecords(records / 10)
	w.failOverAndWrite("m", topic, partitions)
	t.Logf("stopped at %d of %d records", awaitRecords(0), records)
	_, err := w.b.Admin.DeleteTopic(w.ctx, topic)
	require.NoError(t, err)
	testkit.AwaitWithin(t, testTimeout, "the deletion of the logs", func() error {
		for _, id := range w.nodes.IDs() {
			if _, err := os.Stat(filepath.Join(w.nodes.Node(id).DataDir(), topic+"-0")); err == nil {
				return fmt.Errorf("node %d still has the topic", id)
			}
		}
		return nil
	})

	w.start("m", topic)
	awaitRecords(records)
	t.Log("copied")
	res, err := Run(w.ctx, "kagami", "verify", "--deep", "--bootstrap-server", w.nodes.Bootstrap(), "--mirror", "m")
	require.NoError(t, err)
	require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
	w.failOverAndWrite("m", topic, partitions)
	awaitRecords(records + 2*partitions) // Each partition gains MIRROR_PID_RESET and one new record.
	w.awaitReplicas(3, topic)
	for _, id := range w.nodes.IDs() {
		peak, err := w.nodes.Node(id).Process().MemoryPeak()
		if err != nil || os.Getenv("KAGAMI_E2E_RACE") != "" {
			break // Memory cannot be measured without /proc, and the race detector inflates it.
		}
		t.Logf("node %d: peak resident memory %d MiB", id, peak>>20)
		require.Less(t, peak, int64(2<<30))
	}
}

// A batch at the cluster's size limit is replicated, even to a node that was down when it arrived.
// A larger batch fails only its own partition, with an error that names the cause.
func TestClusterReplicatesBatchesUpToSizeLimit(t *testing.T) {
	const fits, exceeds, limit = "batch-fits", "batch-exceeds", 20 << 20
	w := newClusterFixture(t, ClusterOptions{})
	write := func(bootstrap, topic string, size int) error {
		return Produce(w.ctx, bootstrap, topic, Records{Count: 1, Size: size, Random: true},
			kgo.ProducerBatchMaxBytes(2*limit))
	}
	for _, topic := range []string{fits, exceeds} {
		w.createTopic(topic, 1, 1, fmt.Sprint("max.message.bytes=", 2*limit))
	}
	w.createMirror("m")
	w.start("m", fits, exceeds)
	require.NoError(t, write(w.source.Bootstrap(), exceeds, limit+1<<20))
	testkit.AwaitWithin(t, testTimeout, "the failure of the large batch", func() error {
		ps, err := w.partitionsOf(w.ctx, "m")
		for _, p := range ps {
			if p.Topic == exceeds && p.State == "FAILED" && strings.Contains(p.ErrorText, "too large") {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("not FAILED: %+v", ps))
	})
	w.failOverAndWrite("m", exceeds, 1)
	require.ErrorIs(t, write(w.nodes.Bootstrap(), exceeds, limit+1<<20), kerr.MessageTooLarge)

	require.NoError(t, w.nodes.Node(3).Stop())
	require.NoError(t, write(w.source.Bootstrap(), fits, limit))
	w.viaNodes([]int{1, 2}, func(w *fixture) { w.awaitEqual(fits) })
	require.NoError(t, w.nodes.Start(w.ctx, 3))
	w.awaitReplicas(3, fits)
}

func TestMirrorsMorePartitionsThanOpenFileLimit(t *testing.T) {
	const topic, partitions, records = "wide", 1200, 20_000
	limited := LimitedServer(t, "-n 1024")
	source := StartNode(t, NodeOptions{Program: limited})
	a, err := source.Side()
	require.NoError(t, err)
	defer a.Close()
	testkit.CreateTopic(t, a.cl, topic, partitions, 1)
	require.NoError(t, Produce(t.Context(), source.Bootstrap(), topic, Records{Count: records, PerFlush: records}))
	require.NoError(t, source.Restart(t.Context()))

	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint("nodes=", nodes), func(t *testing.T) {
			w := newClusterFixtureFor(t, nil, StartCluster(t, ClusterOptions{
				Nodes: nodes, Alone: nodes == 1, Program: limited,
				Properties: map[string]string{"default.replication.factor": fmt.Sprint(nodes)},
			}))
			if nodes == 1 {
				require.NoError(t, w.nodes.Start(w.ctx, 1))
			}
			w.runMirrorsTool("--create", "--mirror", "m",
				"--mirror-config", w.writeMirrorConfig("bootstrap.servers="+source.Bootstrap()))
			w.start("m", topic)
			testkit.AwaitWithin(t, testTimeout, "equal end offsets", func() error {
				return AwaitEnds(w.ctx, a, w.b, topic)
			})
			w.failOverAndWrite("m", topic, partitions)
			logs := []string{source.Process().Log()}
			for _, id := range w.nodes.IDs() {
				logs = append(logs, w.nodes.Node(id).Process().Log())
			}
			require.Zero(t, strings.Count(strings.Join(logs, ""), "too many open files"))
		})
	}
}
