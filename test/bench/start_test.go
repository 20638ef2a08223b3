//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/testkit"
)

// TestStartTime measures how long one node takes to serve all its partitions, which have one record
// each: when they are created, after a clean shutdown, and after a kill.
//
//	KAGAMI_BENCH_START_PARTITIONS  number of partitions, in topics of 1000 (10000)
//	KAGAMI_BENCH_START_RUNS        starts of each kind (3)
func TestStartTime(t *testing.T) {
	const perTopic = 1000
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Minute)
	defer cancel()
	partitions := e2e.EnvInt(t, "KAGAMI_BENCH_START_PARTITIONS", 10000)
	node := e2e.StartNode(t,
		e2e.NodeOptions{Properties: map[string]string{"kagami.max.partitions": fmt.Sprint(partitions + perTopic)}})
	var topics []string
	report := func(what string, start time.Time) {
		awaitOneRecordEach(ctx, t, node, topics)
		cpu, err := node.Process().CPU()
		require.NoError(t, err)
		memory, err := node.Process().Memory()
		require.NoError(t, err)
		fmt.Printf("| %d | %s | %s | %s | %d |\n",
			len(topics)*perTopic, what, formatSeconds(time.Since(start)), formatSeconds(cpu), memory>>20)
	}
	fmt.Print("\n| partitions | start | all served | CPU | RSS MiB |\n| --- | --- | --- | --- | --- |\n")
	start := time.Now()
	for len(topics)*perTopic < partitions {
		topics = append(topics, fmt.Sprint("start-", len(topics)))
		createWithOneRecordEach(ctx, t, node, topics[len(topics)-1], perTopic)
	}
	report("creation", start)
	for _, stop := range []struct {
		name string
		call func() error
	}{
		{"after a shutdown", func() error { return node.Process().Stop(10 * time.Minute) }},
		{"after a kill", node.Kill9},
	} {
		for range e2e.EnvInt(t, "KAGAMI_BENCH_START_RUNS", 3) {
			start = time.Now()
			require.NoError(t, stop.call())
			fmt.Printf("| %d | stop | %s | | |\n", len(topics)*perTopic, formatSeconds(time.Since(start)))
			start = time.Now()
			require.NoError(t, node.Start(ctx))
			report(stop.name, start)
		}
	}
}

func createWithOneRecordEach(ctx context.Context, t *testing.T, node *e2e.Node, topic string, partitions int32) {
	t.Helper()
	cl, err := testkit.NewClient(node.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer cl.Close()
	testkit.CreateTopic(t, cl, topic, partitions, 1)
	records := make([]*kgo.Record, partitions)
	for p := range records {
		records[p] = &kgo.Record{Topic: topic, Partition: int32(p), Value: []byte("x")}
	}
	require.NoError(t, cl.ProduceSync(ctx, records...).FirstErr())
}

func awaitOneRecordEach(ctx context.Context, t *testing.T, node *e2e.Node, topics []string) {
	t.Helper()
	cl, err := testkit.NewClient(node.Bootstrap())
	require.NoError(t, err)
	defer cl.Close()
	for _, topic := range topics {
		require.NoError(t, testkit.Poll(ctx, func() error {
			ends, err := kadm.NewClient(cl).ListEndOffsets(ctx, topic)
			ends.Each(func(o kadm.ListedOffset) {
				if err == nil && o.Offset != 1 {
					err = errors.Join(fmt.Errorf("%s-%d ends at %d", topic, o.Partition, o.Offset), o.Err)
				}
			})
			return err
		}))
	}
}
