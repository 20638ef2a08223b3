package fetch_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// discardSink drops all batches and tracks only the log end offset.
type discardSink struct {
	end  atomic.Int64
	goal int64
	done chan struct{}
}

func (d *discardSink) State() fetch.LocalState {
	e := d.end.Load()
	return fetch.LocalState{End: e, HighWatermark: e, LeaderEpoch: 100, LatestEpoch: 0}
}

func (d *discardSink) EpochEndOffset(int32) (int32, int64, bool) { return -1, -1, false }

func (d *discardSink) EpochForOffset(int64) int32 { return 0 }

func (d *discardSink) ReadBatches(int64, int) ([]byte, error) { return nil, nil }

func (d *discardSink) AppendMirror(_ context.Context, at int64, b []byte) (fetch.Appended, error) {
	for len(b) > 0 {
		h, err := batch.ParseHeader(b)
		if err != nil {
			return fetch.Appended{}, err
		}
		at = h.LastOffset() + 1
		b = b[h.Size():]
	}
	d.end.Store(at)
	if at >= d.goal {
		close(d.done)
	}
	return fetch.Appended{End: at}, nil
}

func (d *discardSink) Truncate(context.Context, int64, messages.Removal) (fetch.Truncation, error) {
	return fetch.Truncation{}, nil
}

func (d *discardSink) RestartAt(context.Context, int64, messages.Removal) (fetch.Truncation, error) {
	return fetch.Truncation{}, nil
}
func (d *discardSink) ExpiredBelow(sourceStart, _ int64) int64 { return sourceStart }

func (d *discardSink) RaiseLogStart(context.Context, int64, messages.Removal) error { return nil }

// benchSource starts a stub broker with 32 MiB spread over parts partitions. It also returns each
// partition's end offset and the total size in bytes.
func benchSource(b *testing.B, parts, batchBytes int) (*stub.Cluster, int64, int64) {
	b.Helper()
	const total = 32 << 20
	one := stub.Build(stub.Spec{Records: recordOfSize(batchBytes - 80)})
	n := total / parts / len(one)
	c := startStubWithTopic(b, parts, func(_ *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			for i := range n {
				bytes := append([]byte{}, one...)
				batch.SetOffsetAndEpoch(bytes, int64(i), 0)
				p.Put(bytes)
			}
		}
	})
	return c, int64(n), int64(n * len(one) * parts)
}

var benchShapes = []struct{ partitions, batch int }{{1, 16 << 10}, {1, 1 << 20}, {100, 16 << 10}}

// BenchmarkWorker mirrors 32 MiB into a sink that discards it. BenchmarkBareFetch only fetches the
// same data, so the difference is the overhead of the worker.
func BenchmarkWorker(b *testing.B) {
	for _, shape := range benchShapes {
		b.Run(fmt.Sprintf("partitions=%d/batch=%dKiB", shape.partitions, shape.batch>>10), func(b *testing.B) {
			c, goal, total := benchSource(b, shape.partitions, shape.batch)
			b.SetBytes(total)
			b.ReportAllocs()
			for b.Loop() {
				w, err := fetch.NewWorker(b.Context(), fetch.WorkerConfig{
					Source: plainConfig(b, c.Address()), Mirror: "m", Address: c.Address(), Backoff: time.Second,
					Clock: clock.Wall{}, Log: zap.NewNop(),
				})
				require.NoError(b, err)
				sinks := make([]*discardSink, shape.partitions)
				for i := range sinks {
					sinks[i] = &discardSink{goal: goal, done: make(chan struct{})}
					require.NoError(b, w.Add(b.Context(), fetch.Assignment{
						TopicPartition: tp("t", int32(i)), TopicID: topicID, Sink: sinks[i],
					}))
				}
				for _, s := range sinks {
					<-s.done
				}
				require.NoError(b, w.Close())
			}
		})
	}
}

func BenchmarkBareFetch(b *testing.B) {
	for _, shape := range benchShapes {
		b.Run(fmt.Sprintf("partitions=%d/batch=%dKiB", shape.partitions, shape.batch>>10), func(b *testing.B) {
			c, goal, total := benchSource(b, shape.partitions, shape.batch)
			b.SetBytes(total)
			b.ReportAllocs()
			for b.Loop() {
				cl := testkit.Client(b, c.Address())
				bareFetch(b, cl, shape.partitions, goal)
				cl.Close()
			}
		})
	}
}

func bareFetch(b *testing.B, cl *kgo.Client, partitions int, goal int64) {
	b.Helper()
	next := make([]int64, partitions)
	for left := partitions; left > 0; {
		req := kmsg.NewPtrFetchRequest()
		req.MaxWaitMillis = 500
		req.MinBytes = 1
		req.MaxBytes = 10 << 20
		req.SessionEpoch = -1
		t := kmsg.NewFetchRequestTopic()
		t.Topic = "t"
		t.TopicID = topicID
		for i, o := range next {
			if o < goal {
				p := kmsg.NewFetchRequestTopicPartition()
				p.Partition = int32(i)
				p.FetchOffset = o
				p.PartitionMaxBytes = 1 << 20
				t.Partitions = append(t.Partitions, p)
			}
		}
		req.Topics = append(req.Topics, t)
		kresp, err := cl.SeedBrokers()[0].Request(b.Context(), req)
		require.NoError(b, err)
		for _, p := range kresp.(*kmsg.FetchResponse).Topics[0].Partitions {
			for data := p.RecordBatches; len(data) > 0; {
				h, err := batch.ParseHeader(data)
				require.NoError(b, err)
				next[p.Partition] = h.LastOffset() + 1
				data = data[h.Size():]
			}
			if len(p.RecordBatches) > 0 && next[p.Partition] >= goal {
				left--
			}
		}
	}
}
