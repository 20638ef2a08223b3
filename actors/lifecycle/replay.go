package lifecycle

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// replayReadBytes is the size of one read during a replay. It equals the default of Kafka's
// offsets.load.buffer.size.
const replayReadBytes = 5 << 20

// ReplayRecords calls apply for every data record below endOffset, in order. A record for which
// apply fails is logged and skipped, whereas a damaged batch fails the replay.
func (e Env) ReplayRecords(ctx context.Context, endOffset int64, apply func(batch.Record) error) error {
	return e.ReplayBatches(ctx, endOffset, func(h batch.Header, raw []byte) error {
		if h.IsControl() {
			return nil
		}
		return e.ApplyRecords(raw, apply)
	})
}

// ApplyRecords calls apply for every record of one batch. A record for which apply fails is logged
// and skipped.
func (e Env) ApplyRecords(raw []byte, apply func(batch.Record) error) error {
	for rec, err := range batch.Records(raw) {
		if err != nil {
			return err
		}
		if err := apply(rec); err != nil {
			e.Log.Error("skipping an invalid record in the coordinator log",
				zap.Int64(messages.FieldOffset, rec.Offset), zap.Error(err))
		}
	}
	return nil
}

// ReplayBatches calls apply for every batch below endOffset, including control batches, in order.
func (e Env) ReplayBatches(ctx context.Context, endOffset int64, apply func(h batch.Header, raw []byte) error) error {
	log := e.Replica.Log()
	for offset := log.LogStart(); offset < endOffset; {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		chunk, err := log.Read(offset, replayReadBytes, endOffset, true)
		if err != nil {
			return fmt.Errorf("read at offset %d: %w", offset, err)
		}
		rest, err := chunk.ReadAll()
		for err == nil && len(rest) > 0 {
			var h batch.Header
			var raw []byte
			if h, raw, rest, err = batch.Next(rest); err == nil {
				err = apply(h, raw)
			}
		}
		next := chunk.NextOffset
		chunk.Release()
		if err != nil {
			return fmt.Errorf("replay at offset %d: %w", offset, err)
		}
		if next <= offset {
			break // compaction has removed all remaining records below endOffset
		}
		offset = next
	}
	return nil
}
