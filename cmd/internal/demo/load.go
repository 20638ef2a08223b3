package demo

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
)

// loadGenerator produces records at a steady rate.
type loadGenerator struct {
	client  *kgo.Client
	acked   atomic.Int64
	failed  atomic.Int64
	lastErr atomic.Pointer[error]
	stop    context.CancelFunc
	done    sync.WaitGroup
}

const (
	recordBytes   = 1024
	burstInterval = 20 * time.Millisecond
)

func startLoad(ctx context.Context, bootstrap string, topics []string, perSecond int) (*loadGenerator, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
		kgo.RecordDeliveryTimeout(30*time.Second),
		kgo.RequestRetries(2), kgo.ProducerBatchMaxBytes(1<<20), kgo.DefaultProduceTopic(topics[0]))
	if err != nil {
		return nil, fmt.Errorf("connect a producer to %s: %w", bootstrap, err)
	}
	loopCtx, cancel := context.WithCancel(ctx)
	l := &loadGenerator{client: cl, stop: cancel}
	l.done.Go(func() { l.run(ctx, loopCtx, topics, perSecond) })
	return l, nil
}

// run produces records until loopCtx is canceled. The records are sent with ctx, so those in
// flight at that point are still delivered.
func (l *loadGenerator) run(ctx, loopCtx context.Context, topics []string, perSecond int) {
	tick := time.NewTicker(burstInterval)
	defer tick.Stop()
	burst := max(1, perSecond*int(burstInterval)/int(time.Second))
	n := uint64(0)
	for {
		select {
		case <-loopCtx.Done():
			return
		case <-tick.C:
		}
		for range burst {
			n++
			value := make([]byte, recordBytes)
			for i := 0; i+8 <= len(value); i += 8 {
				binary.BigEndian.PutUint64(value[i:], n*uint64(i+1)*0x9e3779b97f4a7c15)
			}
			l.client.TryProduce(ctx, &kgo.Record{
				Topic: topics[n%uint64(len(topics))], Key: binary.BigEndian.AppendUint64(nil, n%1000), Value: value,
			}, func(_ *kgo.Record, err error) {
				if err != nil {
					l.failed.Add(1)
					l.lastErr.Store(&err)
					return
				}
				l.acked.Add(1)
			})
		}
	}
}

// finish stops the load. If flush is set, it waits for the records in flight.
func (l *loadGenerator) finish(ctx context.Context, flush bool) error {
	defer l.client.Close()
	l.stop()
	l.done.Wait()
	if flush {
		return l.client.Flush(ctx)
	}
	return nil
}

// clusterClient holds the admin clients of one cluster.
type clusterClient struct {
	mirrors *client.Client
	admin   *kadm.Client
}

func connect(bootstrap string) (*clusterClient, error) {
	c, err := client.New(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.RequestRetries(5),
		kgo.RetryTimeout(10*time.Second))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", bootstrap, err)
	}
	return &clusterClient{mirrors: c, admin: kadm.NewClient(c.Kgo())}, nil
}

func (c *clusterClient) close() { c.mirrors.Close() }

// sumEndOffsets returns the sum of the end offsets of all partitions of the topics.
func (c *clusterClient) sumEndOffsets(ctx context.Context, topics []string) (int64, error) {
	ends, err := c.admin.ListEndOffsets(ctx, topics...)
	if err = cmp.Or(err, ends.Error()); err != nil {
		return 0, err
	}
	var sum int64
	ends.Each(func(o kadm.ListedOffset) { sum += o.Offset })
	return sum, nil
}

// countRecords is like sumEndOffsets, but leaves out the offset jumps.
func (c *clusterClient) countRecords(ctx context.Context, topics []string) (int64, error) {
	ends, err := c.admin.ListEndOffsets(ctx, topics...)
	if err = cmp.Or(err, ends.Error()); err != nil {
		return 0, err
	}
	logs := map[messages.TopicPartition]client.OffsetRange{}
	ends.Each(func(o kadm.ListedOffset) {
		logs[messages.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = client.OffsetRange{To: o.Offset}
	})
	var sum int64
	for tp, found := range client.FindJumps(ctx, c.mirrors.Kgo(), logs) {
		if found.Err != nil && !errors.Is(found.Err, client.ErrSearchLimit) { // a busy machine must not fail the demo
			return 0, fmt.Errorf("read %s: %w", tp, found.Err)
		}
		sum += found.Distance(0, logs[tp].To)
	}
	return sum, nil
}
