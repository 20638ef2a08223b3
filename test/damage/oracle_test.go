//go:build !race

package damage

import (
	"errors"
	"fmt"
	"slices"

	"kagami/messages/batch"
	"kagami/persistence"
)

// record is a data record or an ABORT marker. No two records have the same value.
type record struct {
	offset     int64
	epoch      int32
	producer   int64 // batch.NoProducer outside a transaction; each producer has one transaction
	abort      bool
	key, value string
}

// contents describes what was written to a log, and how much of it is durable. It follows from the
// contract of persistence.Log alone. Copies share their slices, so nothing changes them in place.
type contents struct {
	first        int64    // offset of records[0]
	records      []record // one for each offset, including those below start
	bases        []int64  // offsets at which segments were started
	start        int64
	durableStart int64 // the log start offset that survives a power loss
	flushed      int64 // the log end at the last flush
	sealed       int64 // the base offset of the segment that was active at the last flush
	compacted    bool
}

func emptyAt(offset int64) contents {
	return contents{
		first: offset, bases: []int64{offset}, start: offset, durableStart: offset, flushed: offset, sealed: offset,
	}
}

func (c *contents) end() int64 { return c.first + int64(len(c.records)) }

func (c *contents) roll() { c.bases = append(slices.Clip(c.bases), c.end()) }

func (c *contents) flush() {
	c.flushed = c.end()
	c.sealed = c.bases[len(c.bases)-1]
	c.durableStart = c.start
}

func (c *contents) truncate(offset int64) {
	c.records = c.records[:offset-c.first]
	c.bases = slices.DeleteFunc(slices.Clone(c.bases), func(base int64) bool { return base > offset })
	c.flushed = min(c.flushed, offset)
	c.sealed = min(c.sealed, c.bases[len(c.bases)-1])
}

func (c *contents) raiseStart(offset int64) {
	if slices.ContainsFunc(c.bases, func(base int64) bool { return base > c.start && base <= offset }) {
		c.durableStart = offset
	}
	c.start = offset
}

// isAborted reports whether r belongs to a transaction that was aborted below end.
func (c *contents) isAborted(r record, end int64) bool {
	return slices.ContainsFunc(c.between(r.offset+1, end), func(m record) bool {
		return m.abort && m.producer == r.producer
	})
}

// isNeeded reports whether a log that ends at end must contain r. Compaction may remove a record that
// is aborted, or whose key has a later value outside a transaction.
func (c *contents) isNeeded(r record, end int64) bool {
	return !c.compacted || r.abort ||
		(!c.isAborted(r, end) && !slices.ContainsFunc(c.between(r.offset+1, end), func(later record) bool {
			return later.key == r.key && later.producer == batch.NoProducer
		}))
}

func (c *contents) between(from, to int64) []record {
	n := int64(len(c.records))
	to = min(max(to-c.first, 0), n)
	return c.records[min(max(from-c.first, 0), to):to]
}

// expectation is one acceptable state of a log.
type expectation struct {
	contents
	startMin, endMin int64
}

// exactly expects a log that has lost nothing.
func exactly(c contents) expectation { return expectation{c, c.start, c.end()} }

// checker compares an open log with an expectation. A query may fail with ErrCorrupt, but must not
// give a wrong result.
type checker struct {
	expectation
	log      persistence.Log
	end      int64
	failures int // number of queries that returned ErrCorrupt
}

// check returns the number of queries that reported damage, or an error for the first wrong result.
// With incomplete, the log may start and end too early, because it is going to be copied from a peer.
func (e expectation) check(log persistence.Log, incomplete bool) (failures int, err error) {
	start := log.LogStart()
	end := log.End()
	switch {
	case start > e.start:
		return 0, fmt.Errorf("lost records: the log starts at %d instead of %d", start, e.start)
	case end > e.end():
		return 0, fmt.Errorf("resurrected records: the log ends at %d instead of %d", end, e.end())
	case incomplete:
	case start < e.startMin:
		return 0, fmt.Errorf("resurrected records: the log starts at %d instead of %d", start, e.startMin)
	case end < e.endMin:
		return 0, fmt.Errorf("lost records: the log ends at %d, before %d", end, e.endMin)
	}
	c := checker{expectation: e, log: log, end: end}
	if incomplete {
		c.end = e.end() // compaction may have removed records in favor of those that are not copied yet
	}
	for offset := start; offset < end; offset++ {
		for _, query := range []func(int64) error{c.checkRead, c.checkTimestamp} {
			if err := query(offset); errors.Is(err, persistence.ErrCorrupt) {
				c.failures++
			} else if err != nil {
				return 0, err
			}
		}
	}
	return c.failures, c.checkOpenTransactions()
}

func (c *checker) checkRead(offset int64) error {
	got, next, err := readRecords(c.log, offset)
	if err != nil {
		return err
	}
	for _, r := range got {
		if written := c.between(r.offset, r.offset+1); len(written) == 0 || written[0] != r {
			return fmt.Errorf("wrong record: a read at %d returned %+v instead of %+v", offset, r, written)
		}
	}
	for _, r := range c.between(offset, next) {
		if !slices.Contains(got, r) && c.isNeeded(r, c.end) {
			return fmt.Errorf("skipped records: a read of offsets %d to %d lacks %d", offset, next-1, r.offset)
		}
	}
	at := slices.IndexFunc(got, func(r record) bool { return r.offset == offset })
	if at < 0 {
		return nil
	}
	r := got[at]
	if epoch := c.log.EpochForOffset(offset); epoch != r.epoch {
		return fmt.Errorf("wrong epoch: %d instead of %d at offset %d", epoch, r.epoch, offset)
	}
	txns, err := c.log.AbortedTxns(offset, offset+1)
	listed := slices.ContainsFunc(txns, func(t persistence.AbortedTxn) bool {
		return t.ProducerID == r.producer && t.FirstOffset <= offset
	})
	if err == nil && !r.abort && listed != c.isAborted(r, c.log.End()) {
		return fmt.Errorf("wrong aborted transactions: %+v at offset %d", txns, offset)
	}
	return err
}

// readRecords returns the records of one read, and the offset at which a consumer would continue.
func readRecords(log persistence.Log, offset int64) (records []record, next int64, err error) {
	chunk, err := log.Read(offset, 250, log.End(), true)
	if err != nil || chunk.Len == 0 {
		return nil, log.End(), err
	}
	defer chunk.Release()
	for rest := chunk.Bytes; len(rest) > 0; {
		h, b, tail, err := batch.Next(rest)
		if err != nil || batch.CheckCRC(b) != nil {
			return nil, 0, fmt.Errorf("wrong record: a read at %d returned an invalid batch", offset)
		}
		for r := range batch.Records(b) {
			got := record{offset: r.Offset, epoch: h.LeaderEpoch, producer: h.ProducerID, abort: h.IsControl()}
			if !got.abort {
				got.key = string(r.Key)
				got.value = string(r.Value)
			}
			records = append(records, got)
		}
		rest = tail
	}
	return records, chunk.NextOffset, nil
}

func (c *checker) checkTimestamp(offset int64) error {
	found, ok, err := c.log.OffsetForTimestamp(timestampAt(offset))
	if err != nil {
		return err
	}
	if !ok {
		found.Offset, found.Timestamp = c.log.End(), timestampAt(c.log.End())
	}
	if found.Offset < offset || found.Timestamp != timestampAt(found.Offset) ||
		slices.ContainsFunc(c.between(offset, found.Offset), func(r record) bool { return c.isNeeded(r, c.end) }) {
		return fmt.Errorf("wrong timestamp lookup: %+v for offset %d", found, offset)
	}
	return nil
}

// checkOpenTransactions leaves out transactions below the log start, which only a producer snapshot
// records.
func (c *checker) checkOpenTransactions() error {
	var want, got []int64
	for _, r := range c.between(c.log.LogStart(), c.end) {
		if r.producer != batch.NoProducer && !r.abort && !c.isAborted(r, c.end) && !slices.Contains(want, r.producer) {
			want = append(want, r.producer)
		}
	}
	for _, t := range c.log.OpenTransactions() {
		if t.FirstOffset >= c.log.LogStart() {
			got = append(got, t.ProducerID)
		}
	}
	if c.log.End() == c.end && !slices.Equal(want, got) {
		return fmt.Errorf("wrong open transactions: producers %v instead of %v", got, want)
	}
	return nil
}
