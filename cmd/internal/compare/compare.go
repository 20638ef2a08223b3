package compare

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	"kagami/fsm/logstart"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/batch"
)

// Options configures [Run].
type Options struct {
	// Deep compares every byte of each batch. Otherwise only headers, including the CRC, are
	// compared.
	Deep bool
	// Compacted reports whether a topic is compacted on either cluster. It may be nil.
	Compacted func(topic string) bool
	// Progress, if not nil, receives the number of partitions left before each one is compared.
	Progress func(left int64)
	// Patience is how long Run waits for copies that have not reached the source's end offsets and have
	// stopped growing.
	Patience time.Duration
}

// catchUpPoll is the pause between two checks of the copies that are behind.
const catchUpPoll = 100 * time.Millisecond

// Row is the result for one partition. Partition is -1 for a difference in the topic itself.
type Row struct {
	Topic       string `json:"topic"`
	Partition   int32  `json:"partition"`
	SourceStart int64  `json:"sourceStart"`
	SourceEnd   int64  `json:"sourceEnd"`
	DestStart   int64  `json:"destinationStart"`
	DestEnd     int64  `json:"destinationEnd"`
	Batches     int64  `json:"compared"` // number of equal batches, or of equal records in a compacted topic
	// Of Batches: "batches" or "records"; empty if the topics could not be compared.
	Unit       string `json:"unit"`
	Compacted  int64  `json:"compacted"`  // records that compaction has removed on only one side
	Difference string `json:"difference"` // describes the first difference; empty if there is none
}

// Equal reports whether the destination has all of the source's records for this partition,
// unchanged, and no others. For a topic that is being copied, it may lack the records that were written
// after the comparison began.
func (r Row) Equal() bool { return r.Difference == "" }

// Topic is a topic to compare and its partition count on the destination.
type Topic struct {
	Name       string
	Partitions int32
	SourceID   *messages.TopicID // see messages.IsSameTopic
	Copying    bool              // the topic is being mirrored, so the copy may trail a source that is in use
	// StartOffsets has the offsets below which the copy is not expected to have the source's records.
	StartOffsets messages.StartOffsets
	// Retention is the source's. The copy may lack the oldest records if they have expired.
	Retention logstart.Retention
}

// Run compares the topics and returns one row per partition, in order. An error means that the
// comparison could not be finished. The rows produced until then are returned with it.
func Run(ctx context.Context, source, dest *Side, topics []Topic, opts Options) ([]Row, error) {
	names := make([]string, len(topics))
	var left int64
	for i, t := range topics {
		names[i] = t.Name
		left = left + int64(t.Partitions)
	}
	for _, s := range []*Side{source, dest} {
		if err := s.loadMetadata(ctx, names); err != nil {
			return nil, err
		}
	}
	targets, err := awaitCatchUp(ctx, source, dest, topics, opts.Patience)
	if err != nil {
		return nil, err
	}
	var rows []Row
	for _, t := range topics {
		src, ok := source.topics[t.Name]
		if !ok {
			rows = append(rows, Row{Topic: t.Name, Partition: -1, Difference: "topic does not exist on the source"})
			continue
		}
		dst, ok := dest.topics[t.Name]
		if !ok {
			rows = append(rows, Row{
				Topic:      t.Name,
				Partition:  -1,
				Difference: "topic does not exist on the destination",
			})
			continue
		}
		if !messages.IsSameTopic(src.id, dst.id, t.SourceID) {
			rows = append(rows, Row{
				Topic:      t.Name,
				Partition:  -1,
				Difference: fmt.Sprintf("topic id is %s on the source, %s on the destination", src.id, dst.id),
			})
		}
		if len(src.leaders) != len(dst.leaders) {
			rows = append(rows, Row{Topic: t.Name, Partition: -1,
				Difference: fmt.Sprintf("%s on the source, %d on the destination",
					plural.Count(len(src.leaders), "partition"), len(dst.leaders))})
		}
		for p := range int32(min(len(src.leaders), len(dst.leaders))) {
			if opts.Progress != nil {
				opts.Progress(left)
				left--
			}
			row, err := comparePartition(ctx, source, dest, t, p, opts)
			// Under load, the source moves on while the copy is read.
			target, copying := targets[messages.TopicPartition{Topic: t.Name, Partition: p}]
			trailing := copying && target <= row.DestEnd && row.DestEnd < row.SourceEnd
			endsDiffer := row.SourceEnd != row.DestEnd && !trailing
			if err == nil && row.Equal() && endsDiffer {
				row.Difference = fmt.Sprintf("log end offset is %d on the source, %d on the destination",
					row.SourceEnd, row.DestEnd)
			}
			if err == nil || !row.Equal() { // a partition that could not be read must not be called equal
				rows = append(rows, row)
			}
			if err != nil {
				return rows, err
			}
		}
	}
	return rows, nil
}

// awaitCatchUp reads the source's end offsets of the topics that are being copied, and returns them once
// the destination has reached them, or has made no progress for the duration of patience.
func awaitCatchUp(
	ctx context.Context, source, dest *Side, topics []Topic, patience time.Duration,
) (map[messages.TopicPartition]int64, error) {
	// behind has the destination's end offsets.
	targets, behind := map[messages.TopicPartition]int64{}, map[messages.TopicPartition]int64{}
	for _, t := range topics {
		for p := int32(0); t.Copying &&
			int(p) < min(len(source.topics[t.Name].leaders), len(dest.topics[t.Name].leaders)); p++ {
			b, err := source.listOffsets(ctx, t.Name, p)
			if err != nil {
				return nil, err
			}
			tp := messages.TopicPartition{Topic: t.Name, Partition: p}
			targets[tp] = b.end
			behind[tp] = messages.NoOffset
		}
	}
	for progressed := time.Now(); ; {
		for tp, before := range behind {
			b, err := dest.listOffsets(ctx, tp.Topic, tp.Partition)
			if err != nil {
				return nil, err
			}
			behind[tp] = b.end
			if b.end > before {
				progressed = time.Now()
			}
			if b.end >= targets[tp] {
				delete(behind, tp)
			}
		}
		if len(behind) == 0 || time.Since(progressed) >= patience {
			return targets, nil
		}
		select {
		case <-time.After(catchUpPoll):
		case <-ctx.Done():
			return nil, fmt.Errorf("wait until the copy has caught up: %w", context.Cause(ctx))
		}
	}
}

// comparePartition compares the offsets that both clusters have, and the log start offsets.
func comparePartition(ctx context.Context, source, dest *Side, t Topic, p int32, opts Options) (Row, error) {
	topic := t.Name
	row := Row{Topic: topic, Partition: p, Unit: "batches"}
	// Read the destination's offsets before the source's. In the opposite order, both clusters
	// could delete old records between the two reads, and those records would appear to be missing
	// only on the destination.
	db, err := dest.listOffsets(ctx, topic, p)
	if err != nil {
		return row, err
	}
	sb, err := source.listOffsets(ctx, topic, p)
	if err != nil {
		return row, err
	}
	row.SourceStart = sb.start
	row.SourceEnd = sb.end
	row.DestStart = db.start
	row.DestEnd = db.end
	from := max(sb.start, db.start)
	to := min(sb.end, db.end)
	below := &reader{
		side:      source,
		topic:     topic,
		partition: p,
		offset:    max(sb.start, t.StartOffsets.At(p)),
		end:       min(db.start, sb.end),
	}
	first, _, found, err := below.next(ctx)
	for err == nil && found && !t.Retention.Keeps(first, time.Now()) {
		first, _, found, err = below.next(ctx)
	}
	if err != nil {
		return row, err
	}
	var older string // it must not hide a difference in the shared range
	if found && first.BaseOffset < below.end {
		older = fmt.Sprintf("offsets %d to %d are on the source only", max(first.BaseOffset, sb.start), below.end-1)
	}
	a := &reader{side: source, topic: topic, partition: p, offset: from, end: to}
	b := &reader{side: dest, topic: topic, partition: p, offset: from, end: to}
	if opts.Compacted != nil && opts.Compacted(topic) {
		row.Unit = "records"
		err = compareRecords(ctx, a, b, &row)
	} else {
		err = compareBatches(ctx, a, b, &row, opts.Deep)
	}
	if !t.Retention.IsFilledBy(max(a.bytes, b.bytes)) {
		row.Difference = cmp.Or(row.Difference, older)
	}
	return row, err
}

func compareBatches(ctx context.Context, a, b *reader, row *Row, deep bool) error {
	for {
		ha, rawA, okA, err := a.next(ctx)
		if err != nil {
			return err
		}
		hb, rawB, okB, err := b.next(ctx)
		if err != nil {
			return err
		}
		switch {
		case !okA && !okB:
			return nil
		case okA != okB:
			row.Difference = fmt.Sprintf("batch at offset %d is on one side only", max(ha.BaseOffset, hb.BaseOffset))
			return nil
		case ha != hb:
			row.Difference = describeHeaders(ha, hb)
			return nil
		case deep && !bytes.Equal(rawA, rawB):
			row.Difference = fmt.Sprintf("batch at offset %d: bytes differ, first at byte %d",
				ha.BaseOffset, firstDiff(rawA, rawB))
			return nil
		}
		row.Batches++
	}
}

// describeHeaders says how the headers of a source's and a destination's batch differ.
func describeHeaders(source, dest batch.Header) string {
	describe := func(h batch.Header) string {
		content := plural.Count(h.Records, "record")
		if h.IsControl() {
			content = "a marker"
		}
		return fmt.Sprintf("%s at offsets %d-%d (leader epoch %d, CRC %08x)",
			content, h.BaseOffset, h.LastOffset(), h.LeaderEpoch, h.CRC)
	}
	return "batch headers differ: the source has " + describe(source) + ", and the destination has " + describe(dest)
}

func firstDiff(a, b []byte) int {
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return i
		}
	}
	return min(len(a), len(b))
}
