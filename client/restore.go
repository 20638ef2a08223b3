package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// restoreChunkBytes is how many bytes of records RestoreQuarantine produces at a time. It
	// keeps batches below Kafka's default message size limit. A larger record is sent alone.
	restoreChunkBytes = 512 << 10
	// recordOverheadBytes is an upper bound for the framing of a record or a header.
	recordOverheadBytes   = 32
	restoreRecordBytesMax = 96 << 20
	restoreChunkTimeout   = 2 * time.Minute
)

// RestoreQuarantine produces the committed records of entries from ListQuarantine into an
// existing topic. Records keep their key, value, headers, timestamp and order. They go to
// their original partition number, modulo the topic's partition count. A record that several entries have is
// produced once.
//
// It returns the number of acknowledged records, even if it fails. The quarantine entries are not
// deleted, so a second call produces the records again.
func (c *Client) RestoreQuarantine(
	ctx context.Context, topic string, entries ...QuarantineEntry,
) (restored int64, _ error) {
	meta, err := kadm.NewClient(c.kgo).Metadata(ctx, topic)
	if err == nil {
		err = meta.Topics[topic].Err
	}
	if err != nil {
		return 0, fmt.Errorf("look up target topic %s, which must exist: %w", topic, err)
	}
	partitions := int32(max(1, len(meta.Topics[topic].Partitions)))
	producer, err := kgo.NewClient(append(slices.Clone(c.kgo.Opts()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(restoreRecordBytesMax))...)
	if err != nil {
		return 0, fmt.Errorf("create producer: %w", err)
	}
	defer producer.Close()
	var chunk []*kgo.Record
	chunkBytes := 0
	flush := func() error {
		n, err := produceChunk(ctx, producer, chunk)
		restored = restored + n
		chunk = nil
		chunkBytes = 0
		if err != nil {
			return fmt.Errorf("produce to %s, which must be writable and accept the records' size and timestamps: %w",
				topic, err)
		}
		return nil
	}
	err = c.ExportDistinct(ctx, entries, ReadCommitted, func(_ QuarantineEntry, r *kgo.Record) (err error) {
		size := recordOverheadBytes + len(r.Key) + len(r.Value)
		for _, h := range r.Headers {
			size += recordOverheadBytes + len(h.Key) + len(h.Value)
		}
		if chunkBytes+size > restoreChunkBytes {
			err = flush()
		}
		r.Topic = topic
		r.Partition = r.Partition % partitions
		chunk = append(chunk, r)
		chunkBytes = chunkBytes + size
		return err
	})
	if err != nil {
		return restored, err
	}
	err = flush()
	return restored, err
}

func produceChunk(ctx context.Context, producer *kgo.Client, records []*kgo.Record) (acknowledged int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, restoreChunkTimeout)
	defer cancel()
	// An idempotent producer does not cancel records that are in flight, so close the producer
	// when ctx ends.
	defer context.AfterFunc(ctx, producer.Close)()
	results := producer.ProduceSync(ctx, records...)
	for _, r := range results {
		if r.Err == nil {
			acknowledged++
		}
	}
	return acknowledged, results.FirstErr()
}
