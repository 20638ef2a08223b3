//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// The partitions of the test topic. Each has one log shape.
const (
	shapeCompactedBySource = iota // mirrored with gaps between and inside batches, and an empty batch
	shapeCompactedLocally         // written and compacted after the failover; most segments become empty
	shapeAborted
	shapeFailover // a transaction is open at the failover
	shapeStartInsideBatch
	shapeCount
)

// Every client reads each log shape from Kagami as completely as it does from Kafka.
func TestClientsReadEveryLogShape(t *testing.T) {
	t.Parallel()
	clients := allClients(t)
	w := newFixture(t, NodeOptions{Properties: fastRebalanceProperties(settings("log.cleaner.backoff.ms=200"))})
	const topic = "log-shapes"
	w.createTopic(topic, shapeCount, 1, "cleanup.policy=compact,delete", "retention.ms=-1", "segment.bytes=1048576",
		"min.cleanable.dirty.ratio=0")
	a := newShapeWriter(w, w.source.Bootstrap(), topic)
	b := newShapeWriter(w, w.node.Bootstrap(), topic)

	idle := newShapeWriter(w, w.source.Bootstrap(), topic)
	a.write(shapeCompactedBySource, 0, "first", "k0", "middle", "k1")
	idle.write(shapeCompactedBySource, 0, "k2") // The last batch of an active producer remains as an empty batch.
	a.write(shapeCompactedBySource, 0, "after-empty")
	a.writeUpdates(shapeCompactedBySource)
	txn := newShapeWriter(w, w.source.Bootstrap(), topic, kgo.TransactionalID(topic),
		kgo.TransactionTimeout(testTimeout))
	for i, key := range []string{"aborted-0", "committed", "aborted-1"} {
		require.NoError(t, txn.BeginTransaction())
		txn.write(shapeAborted, 0, key)
		require.NoError(t, txn.EndTransaction(w.ctx, i == 1))
	}
	a.write(shapeStartInsideBatch, 0, "deleted-0", "deleted-1", "kept-0", "kept-1")
	a.write(shapeFailover, 0, "before")
	require.NoError(t, txn.BeginTransaction())
	txn.write(shapeFailover, 0, "aborted-open")

	w.createMirror("m")
	w.start("m", topic)
	awaitEnds := func(what string, same func(a, b Ends) bool) {
		for p := range int32(shapeCount) {
			testkit.Await(t, what, func() error {
				theirs, errA := w.a.TopicEnds(w.ctx, topic)
				ours, errB := w.b.TopicEnds(w.ctx, topic)
				if errA != nil || errB != nil || !same(theirs[p], ours[p]) {
					return fmt.Errorf("Kafka has %v (%w), Kagami %v (%w)", theirs, errA, ours, errB)
				}
				return nil
			})
		}
	}
	awaitEnds("the log ends", func(a, b Ends) bool { return a.End == b.End })
	w.deleteRecords(topic, shapeStartInsideBatch, 2)
	awaitEnds("the log starts", func(a, b Ends) bool { return a.Start == b.Start })
	w.stop("m", topic)
	require.NoError(t, txn.EndTransaction(w.ctx, kgo.TryAbort))

	for _, s := range []shapeWriter{a, b} {
		s.write(shapeCompactedLocally, 0, "first")
		s.writeUpdates(shapeCompactedLocally)
		for p := range int32(shapeCount) {
			s.write(p, 0, "end")
		}
	}
	for _, c := range clients {
		t.Run(sanitizedName(c), func(t *testing.T) {
			t.Parallel()
			theirs := a.consume(t, c)
			ours := b.consume(t, c)
			require.Equal(t, theirs, ours)
			for p, want := range [shapeCount][]string{
				{"first", "middle", "after-empty", "k0", "k1", "k2", "roll", "end"},
				{"first", "k0", "k1", "k2", "roll", "end"},
				{"committed", "end"}, {"before", "end"}, {"kept-0", "kept-1", "end"},
			} {
				if c.name == "segmentio/kafka-go" { // Its Reader does not filter aborted records.
					ours[p] = slices.DeleteFunc(ours[p], func(v string) bool { return strings.HasPrefix(v, "aborted") })
				}
				require.Equal(t, want, ours[p], "partition %d", p)
			}
		})
	}
}

// shapeWriter produces records whose value equals their key.
type shapeWriter struct {
	*kgo.Client
	w                *fixture
	bootstrap, topic string
}

func newShapeWriter(w *fixture, bootstrap, topic string, opts ...kgo.Opt) shapeWriter {
	cl := testkit.Client(w.t, bootstrap, append(opts, kgo.ManualFlushing(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	return shapeWriter{cl, w, bootstrap, topic}
}

// write produces one batch. Each record has a header of paddingBytes.
func (s shapeWriter) write(partition int32, paddingBytes int, keys ...string) {
	done := kgo.AbortingFirstErrPromise(s.Client)
	for _, key := range keys {
		s.Produce(s.w.ctx, &kgo.Record{
			Topic: s.topic, Partition: partition, Key: []byte(key), Value: []byte(key),
			Headers: []kgo.RecordHeader{{Key: "padding", Value: make([]byte, paddingBytes)}},
		}, done.Promise())
	}
	require.NoError(s.w.t, s.Flush(s.w.ctx))
	require.NoError(s.w.t, done.Err())
}

// writeUpdates fills several segments with updates of three keys, and waits until the cleaner has
// removed all but the last update of each.
func (s shapeWriter) writeUpdates(partition int32) {
	for range 4 {
		s.write(partition, 250_000, "k0", "k1", "k2")
	}
	s.write(partition, 500_000, "roll")
	testkit.Await(s.w.t, "compaction", func() error {
		res, err := kafka.Kcat(s.w.ctx, nil, "-C", "-b", s.bootstrap, "-t", s.topic, "-p", fmt.Sprint(partition),
			"-o", "beginning", "-e", "-q", "-X", "fetch.wait.max.ms=10")
		if err == nil && strings.Count(res.Stdout, "k") != 3 {
			return fmt.Errorf("the partition has %v", res.Lines())
		}
		return err
	})
}

// consume returns the values that a read_committed group member reads from each partition.
func (s shapeWriter) consume(t *testing.T, c matrixClient) (values [shapeCount][]string) {
	t.Helper()
	name := s.topic + "-" + sanitizedName(c)
	m := c.members(t, "bootstrap="+s.bootstrap, "name="+name, "group="+name, "topic="+s.topic, "protocol=classic",
		"isolation="+committed)
	require.NoError(t, m.join("a"))
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	require.NoError(t, testkit.Poll(ctx, func() error {
		records, _, err := m.recordsAfter(0)
		values = [shapeCount][]string{}
		for _, r := range records {
			if !strings.HasPrefix(r.value, "%00") { // segmentio/kafka-go also returns control records.
				values[r.partition] = append(values[r.partition], r.value)
			}
		}
		if slices.ContainsFunc(values[:], func(v []string) bool { return !slices.Contains(v, "end") }) {
			return errors.Join(err, fmt.Errorf("read only %v from %s", values, s.bootstrap))
		}
		return err
	}))
	require.NoError(t, m.close())
	return values
}
