package persistence

import (
	"context"
	"errors"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

// NewModelLog returns the reference model that tests compare the real log with. The model is
// a list of batches without files, indexes or recovery. It is not safe for concurrent use.
func NewModelLog(cfg Config) Log { return &modelLog{cfg: cfg.withDefaults(), segBases: []int64{0}} }

type modelBatch struct {
	h    batch.Header
	body []byte
}

type modelLog struct {
	Log        // nil, so that a method that is not modelled panics
	cfg        Config
	start, end int64
	// batches includes those below the log start offset, because they are needed to rebuild the
	// producer state.
	batches  []modelBatch
	segBases []int64 // base offsets of the segments that the real log would have
	epochs   epochCache
	prod     producerState
	aborted  []AbortedTxn
}

func (l *modelLog) Append(b []byte, opts AppendOptions) (AppendInfo, error) {
	hs, info, err := parseBatches(nil, b, l.end, opts)
	if err != nil {
		return AppendInfo{}, err
	}
	if len(hs) == 0 {
		return AppendInfo{
			FirstOffset: l.end, LastOffset: l.end - 1, End: l.end, MaxTimestamp: noTimestamp, MaxEpoch: -1,
		}, nil
	}
	pos := 0
	for i, h := range hs {
		l.roll(h, len(b), i == 0)
		l.applyBatch(modelBatch{h, append([]byte(nil), b[pos:pos+h.Size()]...)})
		pos += h.Size()
	}
	return info, nil
}

func (l *modelLog) applyBatch(b modelBatch) {
	l.batches = append(l.batches, b)
	l.epochs.assign(b.h.LeaderEpoch, b.h.BaseOffset)
	l.aborted = append(l.aborted, l.prod.apply(b.h, b.body)...)
	l.end = b.h.LastOffset() + 1
}

// roll starts a new segment where the real log would, by size and time.
func (l *modelLog) roll(h batch.Header, total int, first bool) {
	segs := l.summaries()
	s := segs[len(segs)-1]
	if s.size == 0 {
		return
	}
	full := s.size+int64(h.Size()) > int64(l.cfg.SegmentBytes)
	full = full || (first && total <= l.cfg.SegmentBytes && s.size+int64(total) > int64(l.cfg.SegmentBytes))
	firstTS := l.batches[slices.IndexFunc(l.batches, func(b modelBatch) bool {
		return b.h.BaseOffset >= s.base
	})].h.MaxTimestamp
	if full || (firstTS >= 0 && h.MaxTimestamp-firstTS > l.cfg.SegmentMillis) {
		l.segBases = append(l.segBases, l.end)
	}
}

// summaries describes the segments that the real log would have.
func (l *modelLog) summaries() []segmentRecord {
	out := make([]segmentRecord, len(l.segBases))
	for i, base := range l.segBases {
		out[i] = segmentRecord{base: base, next: l.end, maxTS: noTimestamp}
		if i > 0 {
			out[i-1].next = base
		}
	}
	i := 0
	for _, b := range l.batches {
		if b.h.BaseOffset < out[0].base {
			continue // the batch's segment was deleted
		}
		for i+1 < len(out) && b.h.BaseOffset >= out[i+1].base {
			i++
		}
		out[i].size += int64(b.h.Size())
		out[i].maxTS = max(out[i].maxTS, b.h.MaxTimestamp)
	}
	return out
}

func (l *modelLog) Read(offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, error) {
	if offset < l.start || offset > l.end {
		return Chunk{}, ErrOffsetOutOfRange
	}
	c := Chunk{FirstOffset: offset, NextOffset: offset}
	for _, b := range l.batches {
		if b.h.LastOffset() < offset {
			continue
		}
		if b.h.LastOffset() >= upTo || (c.Len+b.h.Size() > maxBytes && (c.Len > 0 || !minOne)) {
			break
		}
		if c.Len == 0 {
			c.FirstOffset = b.h.BaseOffset
		}
		c.Bytes = append(c.Bytes, b.body...)
		c.Len += b.h.Size()
		c.NextOffset = b.h.LastOffset() + 1
	}
	return c, nil
}

func (l *modelLog) Truncate(offset int64) (Truncation, error) {
	switch {
	case offset >= l.end:
		return Truncation{From: l.end, To: l.end}, nil
	case offset < l.start:
		return l.restart(offset)
	}
	return l.truncate(offset), nil
}

func (l *modelLog) truncate(offset int64) Truncation {
	result := Truncation{To: l.end}
	old := l.batches
	epochs := l.epochs
	l.batches = nil
	l.end = l.segBases[0]
	l.prod = producerState{}
	l.aborted = nil
	for _, b := range old {
		if b.h.LastOffset() >= offset {
			result.Records += int64(b.h.Records)
			result.Bytes += int64(b.h.Size())
			continue
		}
		l.applyBatch(b)
	}
	l.end = max(l.end, l.start)
	l.epochs = epochs
	l.epochs.truncateEnd(l.end)
	for n := len(l.segBases); n > 1 && l.segBases[n-1] > l.end; n-- {
		l.segBases = l.segBases[:n-1]
	}
	result.From = l.end
	return result
}

func (l *modelLog) RestartAt(offset int64) (Truncation, error) {
	return l.restart(offset)
}

func (l *modelLog) restart(offset int64) (Truncation, error) {
	if offset < 0 {
		return Truncation{}, ErrOffsetOutOfRange
	}
	result := Truncation{From: offset, To: l.end}
	for _, b := range l.batches {
		if b.h.LastOffset() >= l.start {
			result.Records += int64(b.h.Records)
			result.Bytes += int64(b.h.Size())
		}
	}
	l.batches = nil
	l.prod = producerState{}
	l.aborted = nil
	l.epochs = epochCache{}
	l.segBases = []int64{offset}
	l.start = offset
	l.end = offset
	return result, nil
}

func (l *modelLog) Roll() error {
	if segs := l.summaries(); segs[len(segs)-1].size > 0 {
		l.segBases = append(l.segBases, l.end)
	}
	return nil
}

func (l *modelLog) RaiseLogStart(offset int64) error {
	if offset > l.end {
		return ErrOffsetOutOfRange
	}
	l.advanceLogStart(offset)
	return nil
}

func (l *modelLog) advanceLogStart(offset int64) int {
	if offset <= l.start {
		return 0
	}
	l.start = offset
	l.epochs.truncateStart(offset)
	n := 0
	for n < len(l.segBases)-1 && l.segBases[n+1] <= offset {
		n++
	}
	l.segBases = l.segBases[n:]
	return n
}

func (l *modelLog) ApplyRetention(_ context.Context, p RetentionPolicy) (int, error) {
	l.prod.expire(p.NowMillis - l.cfg.ProducerExpiryMs)
	segs := l.summaries()
	start := logStartAfterRetention(segs, l.start, l.end, p)
	if start > segs[len(segs)-1].base && start == l.end {
		l.segBases = append(l.segBases, l.end)
	}
	return l.advanceLogStart(start), nil
}

func (l *modelLog) Flush() error { return nil }

func (l *modelLog) LogStart() int64      { return l.start }
func (l *modelLog) End() int64           { return l.end }
func (l *modelLog) LatestEpoch() int32   { return l.epochs.latest() }
func (l *modelLog) Epochs() []EpochEntry { return l.epochs.clone() }
func (l *modelLog) Producers() []ProducerEntry {
	return l.prod.list()
}

func (l *modelLog) OpenTransactions() []OpenTransaction {
	return l.prod.openTransactions()
}

func (l *modelLog) OpenTransactionsAt(int64) ([]OpenTransaction, error) {
	return nil, errors.ErrUnsupported
}

func (l *modelLog) EpochEndOffset(epoch int32) (int32, int64, bool) {
	return l.epochs.endOffset(epoch, l.end)
}

func (l *modelLog) EpochForOffset(offset int64) int32 {
	return l.epochs.forOffset(offset)
}

func (l *modelLog) FirstUnstable() (int64, bool) {
	return l.prod.firstUnstable(l.start)
}

func (l *modelLog) AbortedTxns(from, to int64) ([]AbortedTxn, error) {
	var out []AbortedTxn
	for _, t := range l.aborted {
		if t.LastOffset >= max(from, l.start) && t.FirstOffset < to {
			out = append(out, t)
		}
	}
	return sortAborted(out), nil
}

func (l *modelLog) OffsetForTimestamp(ts int64) (TimestampOffset, bool, error) {
	return l.firstRecord(func(r batch.Record) bool { return r.Timestamp >= ts })
}

func (l *modelLog) MaxTimestamp() (TimestampOffset, bool, error) {
	best := messages.NoOffset
	_, _, err := l.firstRecord(func(r batch.Record) bool {
		best = max(best, r.Timestamp)
		return false
	})
	if err != nil {
		return TimestampOffset{}, false, err
	}
	return l.firstRecord(func(r batch.Record) bool { return r.Timestamp >= best })
}

func (l *modelLog) firstRecord(want func(batch.Record) bool) (TimestampOffset, bool, error) {
	for _, b := range l.batches {
		if b.h.LastOffset() < l.start {
			continue
		}
		for r, err := range batch.DecompressRecords(b.body, recordBytesMax) {
			if err != nil {
				r = batch.Record{Offset: max(b.h.BaseOffset, l.start), Timestamp: b.h.MaxTimestamp}
			}
			if r.Offset >= l.start && want(r) {
				return TimestampOffset{Timestamp: r.Timestamp, Offset: r.Offset, Epoch: b.h.LeaderEpoch}, true, nil
			}
			if err != nil {
				break
			}
		}
	}
	return TimestampOffset{}, false, nil
}
