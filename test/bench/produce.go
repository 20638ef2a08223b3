//go:build bench

package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// ProduceResult is the result of producing small records with acks=all.
type ProduceResult struct {
	P50, P99  time.Duration // latency with one record in flight
	PerSecond float64       // records per second with batching
	CPU       time.Duration // CPU time of the nodes during the throughput phase
	Records   int           // records written during the throughput phase
}

const (
	smallRecordBytes   = 100
	latencyRecords     = 1000
	throughputDuration = 4 * time.Second
)

// ProduceSmall measures produce latency and then throughput on an existing topic. cpu must return
// the servers' cumulative CPU time.
func ProduceSmall(ctx context.Context, bootstrap, topic string, cpu func() time.Duration) (p ProduceResult, err error) {
	if p.P50, p.P99, err = produceLatency(ctx, bootstrap, topic); err != nil {
		return p, err
	}
	cl, err := smallProducer(bootstrap, topic, kgo.ProducerLinger(time.Millisecond), kgo.MaxBufferedRecords(50_000))
	if err != nil {
		return p, err
	}
	defer cl.Close()
	var stored atomic.Int64
	var failed atomic.Pointer[error]
	value := make([]byte, smallRecordBytes)
	before := cpu()
	start := time.Now()
	for time.Since(start) < throughputDuration {
		cl.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) {
			if err != nil {
				failed.CompareAndSwap(nil, &err)
				return
			}
			stored.Add(1)
		})
	}
	if err := cl.Flush(ctx); err != nil {
		return p, fmt.Errorf("flush: %w", err)
	}
	p.PerSecond = float64(stored.Load()) / time.Since(start).Seconds()
	p.CPU, p.Records = cpu()-before, int(stored.Load())
	if err := failed.Load(); err != nil {
		return p, fmt.Errorf("produce: %w", *err)
	}
	return p, nil
}

func smallProducer(bootstrap, topic string, opts ...kgo.Opt) (*kgo.Client, error) {
	cl, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.DefaultProduceTopic(topic),
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.UnknownTopicRetries(20),
	}, opts...)...)
	if err != nil {
		return nil, fmt.Errorf("create producer: %w", err)
	}
	return cl, nil
}

// produceLatency measures the latency of producing one record at a time.
func produceLatency(ctx context.Context, bootstrap, topic string) (p50, p99 time.Duration, err error) {
	cl, err := smallProducer(bootstrap, topic, kgo.ProducerLinger(0))
	if err != nil {
		return 0, 0, err
	}
	defer cl.Close()
	value := make([]byte, smallRecordBytes)
	took := make([]time.Duration, 0, latencyRecords)
	for i := range latencyRecords + 100 {
		start := time.Now()
		if err := cl.ProduceSync(ctx, &kgo.Record{Value: value}).FirstErr(); err != nil {
			return 0, 0, fmt.Errorf("produce: %w", err)
		}
		if i >= 100 { // Skip the first records, whose latency includes connecting and obtaining a producer id.
			took = append(took, time.Since(start))
		}
	}
	if len(took) == 0 {
		return 0, 0, errors.New("no record was written")
	}
	slices.Sort(took)
	return took[len(took)/2], took[len(took)*99/100], nil
}

const recordBytes = 1024

// ProduceBulk writes the given number of bytes as random 1 KiB records with acks=all, spread evenly
// over the partitions. The values are slices of one buffer, so that the producer leaves most of the
// CPU to the servers. The producer's linger and buffer size match the Java producer's defaults.
func ProduceBulk(ctx context.Context, bootstrap, topic string, bytes int64, opts ...kgo.Opt) error {
	opts = append(opts, kgo.ProducerLinger(5*time.Millisecond), kgo.MaxBufferedRecords(32<<20/recordBytes),
		kgo.MetadataMinAge(50*time.Millisecond))
	cl, err := smallProducer(bootstrap, topic, opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	// values is the number of distinct record values. It is prime, so that no value repeats within
	// a batch.
	const values = 4099
	random := make([]byte, values*recordBytes)
	rand.Read(random)
	written := kgo.AbortingFirstErrPromise(cl)
	for i := range bytes / recordBytes {
		cl.Produce(ctx, &kgo.Record{Value: random[i%values*recordBytes:][:recordBytes]}, written.Promise())
	}
	return written.Err()
}
