package compare

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"hash/maphash"
	"slices"

	"kagami/messages/batch"
)

// decompressedMax limits the decompressed size of one batch, in bytes.
const decompressedMax = 1 << 30

// compareRecords compares a partition of a compacted topic record by record. Offsets that both
// clusters still have must contain equal records, and a read_committed consumer must end up with
// the same value for every key.
func compareRecords(ctx context.Context, a, b *reader, row *Row) error {
	keys := maphash.MakeSeed()
	left := newRecordIterator(a, keys)
	right := newRecordIterator(b, keys)
	advanceBoth := func() error {
		if err := left.advance(ctx); err != nil {
			return err
		}
		return right.advance(ctx)
	}
	var oneSided int64
	err := advanceBoth()
	for err == nil && (left.ok || right.ok) {
		switch {
		case left.ok && (!right.ok || left.rec.Offset < right.rec.Offset):
			oneSided++
			err = left.advance(ctx)
		case right.ok && (!left.ok || right.rec.Offset < left.rec.Offset):
			oneSided++
			err = right.advance(ctx)
		default:
			if d := recordDiff(left, right); d != "" {
				row.Difference = fmt.Sprintf("record at offset %d differs: %s", left.rec.Offset, d)
				return nil
			}
			row.Batches++
			err = advanceBoth()
		}
	}
	if err != nil {
		return err
	}
	if row.SourceEnd == row.DestEnd { // Compare each key's final value only if both logs end at the same offset.
		row.Difference = cmp.Or(left.view.describeMissingFrom(right.view, a.side.Name),
			right.view.describeMissingFrom(left.view, b.side.Name))
	}
	if row.Equal() {
		row.Compacted = oneSided
	}
	return nil
}

// recordIterator iterates over the records in a reader's batches.
type recordIterator struct {
	r *reader
	// startOffset is the first offset to return. The first batch may begin below it, and those
	// earlier records are skipped.
	startOffset int64
	view        *committedView
	queue       []batch.Record
	head        batch.Header
	rec         batch.Record
	ok          bool
}

func newRecordIterator(r *reader, seed maphash.Seed) *recordIterator {
	return &recordIterator{r: r, startOffset: r.offset, view: newCommittedView(seed)}
}

func (i *recordIterator) advance(ctx context.Context) error {
	for len(i.queue) == 0 {
		h, raw, ok, err := i.r.next(ctx)
		if err != nil || !ok {
			i.ok = false
			return err
		}
		i.head = h
		i.queue = i.queue[:0]
		for rec, err := range batch.DecompressRecords(raw, decompressedMax) {
			if err != nil {
				return fmt.Errorf("%s-%d on the %s: %w", i.r.topic, i.r.partition, i.r.side.Name, err)
			}
			if rec.Offset >= i.startOffset {
				i.queue = append(i.queue, rec)
			}
		}
	}
	i.rec = i.queue[0]
	i.queue = i.queue[1:]
	i.ok = true
	i.view.applyRecord(i.head, i.rec)
	return nil
}

func recordDiff(a, b *recordIterator) string {
	x := a.rec
	y := b.rec
	switch {
	case !sameBytes(x.Key, y.Key):
		return "key"
	case !sameBytes(x.Value, y.Value):
		return "value"
	case x.Timestamp != y.Timestamp:
		return fmt.Sprintf("timestamp %d on the source, %d on the destination", x.Timestamp, y.Timestamp)
	case a.head.LeaderEpoch != b.head.LeaderEpoch:
		return fmt.Sprintf("leader epoch %d on the source, %d on the destination",
			a.head.LeaderEpoch, b.head.LeaderEpoch)
	case !slices.EqualFunc(x.Headers, y.Headers, sameHeader):
		return "headers"
	}
	return ""
}

func sameHeader(a, b batch.RecordHeader) bool { return a.Key == b.Key && sameBytes(a.Value, b.Value) }

// sameBytes is like bytes.Equal, but distinguishes null from empty.
func sameBytes(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }
