//go:build integration

package e2e

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// shareStartOffsets returns a share group's start offsets by partition.
func shareStartOffsets(ctx context.Context, side *Side, group string) (map[string]int64, error) {
	described, err := side.Admin.DescribeShareGroupOffsets(ctx, group)
	if err != nil {
		return nil, err
	}
	out := map[string]int64{}
	for _, g := range described {
		if g.Err != nil {
			return nil, g.Err
		}
		for _, partitions := range g.Offsets {
			for _, o := range partitions {
				if o.Err == nil && o.StartOffset >= 0 {
					out[fmt.Sprintf("%s-%d", o.Topic, o.Partition)] = o.StartOffset
				}
			}
		}
	}
	return out, nil
}

// setShareOffsets sets a share group's start offsets. It retries while the coordinator loads.
func (fix *fixture) setShareOffsets(side *Side, group, topic string, starts ...int64) {
	fix.t.Helper()
	var offsets kadm.Offsets
	for p, o := range starts {
		offsets.AddOffset(topic, int32(p), o, -1)
	}
	testkit.Await(fix.t, "the share offset commit", func() error {
		res, err := side.Admin.AlterShareGroupOffsets(fix.ctx, group, offsets)
		if err == nil {
			err = res.Error()
		}
		return err
	})
}

func (fix *fixture) awaitShareOffsets(group string, want map[string]int64) {
	fix.t.Helper()
	testkit.Await(fix.t, "the share offsets", func() error {
		got, err := shareStartOffsets(fix.ctx, fix.b, group)
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("share group %s begins at %v, want %v", group, got, want)
		}
		return err
	})
}

// Share group start offsets are synced from Apache Kafka and survive a crash. Kafka's tools can
// read them from the node and from its files.
func TestShareGroupOffsetsFollowKafka(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{Properties: fastRebalanceProperties(map[string]string{
		"mirror.metadata.refresh.interval.ms": "1000", "share.coordinator.state.topic.num.partitions": "3",
	})})
	w.createTopic("queue", 2, 1)
	w.produceToSource("queue", Records{Count: 100})
	w.createMirror("m", "mirror.groups.include=queue-.*")
	w.start("m", "queue")
	w.awaitEqual("queue")
	end := w.endOffset(w.a, "queue", 1)
	w.setShareOffsets(w.a, "queue-shares", "queue", 7, 0)
	w.setShareOffsets(w.a, "other", "queue", 1, 1)
	w.awaitShareOffsets("queue-shares", map[string]int64{"queue-0": 7, "queue-1": 0})
	w.setShareOffsets(w.a, "queue-shares", "queue", 3, end)
	want := map[string]int64{"queue-0": 3, "queue-1": end}
	w.awaitShareOffsets("queue-shares", want)

	shares := func(args ...string) string {
		res, err := w.node.JavaTool(w.ctx, kafka.ShareGroups, args...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		return res.Stdout
	}
	require.Equal(t, "queue-shares", strings.TrimSpace(shares("--list")))
	require.Contains(t, shares("--describe", "--group", "queue-shares", "--state"), "Empty")
	offsets := strings.Fields(shares("--describe", "--group", "queue-shares", "--offsets"))
	require.Contains(t, strings.Join(offsets, " "), "queue-shares queue 0 3")
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))
	w.awaitShareOffsets("queue-shares", want)

	w.stop("m", "queue")
	w.setShareOffsets(w.b, "queue-shares", "queue", 20, 21)
	want = map[string]int64{"queue-0": 20, "queue-1": 21}
	w.awaitShareOffsets("queue-shares", want)
	var files []string
	for p := range 3 {
		files = append(files,
			partitionFiles(t, w.node.DataDir(), fmt.Sprintf("%s-%d", messages.ShareGroupStateTopic, p), ".log")...)
	}
	res, err := JavaTool(w.ctx, kafka.DumpLog, "--share-group-state-decoder", "--files", strings.Join(files, ","))
	require.NoError(t, err)
	require.Contains(t, res.Stdout, `"groupId":"queue-shares"`)
	require.Contains(t, res.Stdout, `"startOffset":21`)
	require.NotContains(t, strings.ToLower(res.Stdout+res.Stderr), "could not be decoded")
	shard := messages.CoordinatorShard("queue-shares", 5)
	files = partitionFiles(t, w.node.DataDir(), fmt.Sprintf("%s-%d", messages.ConsumerOffsetsTopic, shard), ".log")
	res, err = JavaTool(w.ctx, kafka.DumpLog, "--offsets-decoder", "--files", strings.Join(files, ","))
	require.NoError(t, err)
	require.Contains(t, res.Stdout, "initializedTopics")
	require.NotContains(t, strings.ToLower(res.Stdout+res.Stderr), "could not be decoded")

	shares("--delete", "--group", "queue-shares")
	require.Empty(t, strings.TrimSpace(shares("--list")))
}
