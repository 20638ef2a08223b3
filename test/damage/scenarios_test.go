//go:build !race

package damage

import (
	"context"
	"fmt"
	"slices"

	"kagami/messages/batch"
	"kagami/persistence"
)

// A scenario starts from the log that writer.fill leaves, or from the one that prepare makes of it.
// Every file system operation of run is a crash point, and so is its end.
type scenario struct {
	name         string
	prepare, run func(w *writer)
	everyByte    bool // applies to a kill at the end; see variations
}

var scenarios = []scenario{
	{name: "roll", run: func(w *writer) { w.roll(); w.append(); w.appendToNewSegment(); w.flush() }},
	{name: "compaction", run: (*writer).compact, everyByte: true},
	{
		name:    "second compaction",
		prepare: func(w *writer) { w.compact(); w.append(); w.roll(); w.append() },
		run:     (*writer).compact,
	},
	{name: "truncation", run: func(w *writer) { w.truncate(w.want.bases[2] + 3); w.append(); w.flush() }},
	{name: "truncation of the active segment", run: func(w *writer) { w.truncate(w.want.sealed + 2) }},
	{name: "truncation to a segment boundary", run: func(w *writer) { w.truncate(w.want.bases[3]); w.append() }},
	{name: "restart at a later offset", run: func(w *writer) { w.restartAt(w.want.end() + 5); w.append() }},
	{name: "restart at the same offset", run: func(w *writer) { w.restartAt(0); w.append() }},
	{name: "retention", run: func(w *writer) { w.expire(w.want.bases[2]) }},
	{name: "retention of everything", run: func(w *writer) { w.expire(w.want.end()); w.append() }},
	{name: "deletion of records", run: func(w *writer) { w.raiseStart(2); w.raiseStart(w.want.bases[1] + 2) }},
	{name: "shutdown and start", run: func(w *writer) { w.shutDown(); w.start(); w.append() }, everyByte: true},
	{name: "shutdown after compaction", prepare: (*writer).compact, run: (*writer).shutDown, everyByte: true},
}

// writer changes a log and keeps track of what the log must then contain. After the first error,
// its methods do nothing.
type writer struct {
	ctx     context.Context
	node    *node
	want    contents
	before  contents // what the log contained before the call that failed
	batches int      // number of batches written, including truncated ones
	err     error
	onStep  func() // runs after each successful call, if set
}

// step makes one call, whose effect the function change describes.
func (w *writer) step(change func(c *contents), call func() error) {
	if w.err != nil {
		return
	}
	w.before = w.want
	change(&w.want)
	if w.err = call(); w.err == nil && w.onStep != nil {
		w.onStep()
	}
}

// fill writes four inactive segments, and an active one whose last batch is not flushed.
func (w *writer) fill() {
	for i := range 14 {
		if i > 0 && i%3 == 0 {
			w.roll()
		}
		w.append()
	}
	w.flush()
	w.append()
}

// append writes the next batch of a fixed pattern. It has a new leader epoch every five batches,
// aborted transactions within and across segments, and both repeated and unique keys.
func (w *writer) append() {
	i := w.batches
	base := w.want.end()
	w.batches++
	r := record{offset: base, epoch: int32(i / 5), producer: batch.NoProducer}
	if i%4 == 1 {
		r.producer = int64(i)
	}
	records := []record{r, r}
	records[0].key, records[0].value = fmt.Sprint("key ", i%3), fmt.Sprintf("<value %d a>", i)
	records[1].key, records[1].value = fmt.Sprint("key ", i%5+3), fmt.Sprintf("<value %d b>", i)
	records[1].offset++
	if i%4 == 0 {
		records[0].key = fmt.Sprint("unique key ", i)
	}
	if i%4 == 3 {
		r.producer = int64(i - 2)
		r.abort = true
		records = []record{r}
	}
	w.write(records...)
}

func (w *writer) write(records ...record) {
	w.step(func(c *contents) { c.records = slices.Concat(c.records, records) }, func() error {
		_, err := w.node.log.Append(encode(records), persistence.AppendOptions{})
		return err
	})
}

func encode(records []record) []byte {
	first := records[0]
	props := batch.Plain()
	if first.producer != batch.NoProducer {
		props.ProducerID = first.producer
		props.ProducerEpoch = 0
		props.BaseSequence = 0
		props.Attributes = batch.AttrTransactional
	}
	var list []batch.Record
	for _, r := range records {
		list = append(list, batch.Record{Timestamp: timestampAt(r.offset), Key: []byte(r.key), Value: []byte(r.value)})
	}
	b := batch.Append(nil, props, list...)
	if first.abort {
		b = batch.AbortMarker(first.producer, 0, 1, timestampAt(first.offset))
	}
	batch.SetOffsetAndEpoch(b, first.offset, first.epoch)
	return b
}

func timestampAt(offset int64) int64 { return 1000 + offset }

func (w *writer) roll() { w.step((*contents).roll, w.node.log.Roll) }

// appendToNewSegment writes a batch that does not fit into the active segment.
func (w *writer) appendToNewSegment() {
	w.step((*contents).roll, func() error {
		w.node.log.SetConfig(persistence.Config{SegmentBytes: 130, IndexIntervalBytes: logConfig.IndexIntervalBytes})
		return nil
	})
	w.append()
}

func (w *writer) flush() { w.step((*contents).flush, w.node.log.Flush) }

func (w *writer) shutDown() { w.step((*contents).flush, w.node.manager.Close) }

func (w *writer) start() {
	w.step(func(*contents) {}, func() error {
		w.node = startNode(w.ctx, w.node.disk, false)
		return w.node.err
	})
}

func (w *writer) compact() {
	w.step(func(c *contents) { c.compacted = true }, func() error {
		done, err := w.node.log.Compact(w.ctx, persistence.CompactionPolicy{
			NowMillis: 2000, DeleteRetentionMillis: 1 << 30, Force: true, HighWatermark: w.want.end(),
		})
		if err == nil && (done.Segments < 2 || done.Stats.RecordsKept == done.Stats.Records) {
			return fmt.Errorf("the compaction did too little to be tested: %+v", done)
		}
		return err
	})
}

func (w *writer) truncate(offset int64) {
	w.step(func(c *contents) { c.truncate(offset) }, func() error {
		_, err := w.node.log.Truncate(offset)
		return err
	})
}

func (w *writer) restartAt(offset int64) {
	w.step(func(c *contents) { *c = emptyAt(offset) }, func() error {
		_, err := w.node.log.RestartAt(offset)
		return err
	})
}

// expire applies a retention time that deletes the segments below offset.
func (w *writer) expire(offset int64) {
	w.step(func(c *contents) { c.raiseStart(offset) }, func() error {
		_, err := w.node.log.ApplyRetention(w.ctx, persistence.RetentionPolicy{
			NowMillis: timestampAt(offset), Bytes: -1, HighWatermark: w.want.end(),
		})
		return err
	})
}

func (w *writer) raiseStart(offset int64) {
	w.step(func(c *contents) { c.raiseStart(offset) }, func() error { return w.node.log.RaiseLogStart(offset) })
}
