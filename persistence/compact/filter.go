package compact

import (
	"fmt"
	"math"

	"kagami/messages"
	"kagami/messages/batch"
)

// BatchBytesMax limits the decompressed size of a batch.
const BatchBytesMax = 256 << 20

// Options configures a [Pass].
type Options struct {
	Rule      Rule
	NowMillis int64
	// DelayMillis is how long before NowMillis a delete horizon must have passed.
	DelayMillis int64
	// DeleteRetentionMillis is delete.retention.ms: how long a tombstone or marker is retained
	// after the pass that first finds it removable.
	DeleteRetentionMillis int64
	// KeepDeletesFrom, if set, is the offset from which they are retained beyond that.
	KeepDeletesFrom *int64
	// Producers are the active producers. The last batch of each is retained, even if it becomes
	// empty, to preserve its sequence number.
	Producers map[int64]Active
	// MapBytes limits the memory of the map from each key to its latest offset.
	MapBytes int
}

// Pass is one run of the cleaner. The caller passes the dirty batches to Collect, calls
// StartFiltering, and then passes all batches from the log start to Filter, each time in offset
// order. A Pass is not safe for concurrent use.
type Pass struct {
	o    Options
	keys *Map
	// txns tracks transactions while the batches are read in order. StartFiltering replaces it,
	// because filtering reads the batches again.
	txns *transactions

	kept []Aborted
	// parents has the group keys of the records retained so far. A group key lets one later record
	// supersede several records with different keys (see Rule.Identity).
	parents map[string]struct{}
	nextDue int64
	purged  int64
	stats   Stats
	records []batch.Record // the records to keep from the current batch; reused between batches
}

// Stats counts the input and output of [Pass.Filter].
type Stats struct {
	Records, RecordsKept int64
	Bytes, BytesKept     int64
}

// Plus returns the sum of s and o.
func (s Stats) Plus(o Stats) Stats {
	return Stats{
		Records: s.Records + o.Records, RecordsKept: s.RecordsKept + o.RecordsKept,
		Bytes: s.Bytes + o.Bytes, BytesKept: s.BytesKept + o.BytesKept,
	}
}

// NewPass returns a pass that is ready for Collect.
func NewPass(o Options) *Pass {
	return &Pass{
		o:       o,
		keys:    NewMap(o.MapBytes),
		txns:    newTransactions(func(Aborted) {}),
		parents: map[string]struct{}{},
		purged:  messages.NoOffset,
	}
}

// AddAbortedTxns registers the aborted transactions that overlap the segment that the caller reads
// next. base is the base offset of that segment.
func (p *Pass) AddAbortedTxns(base int64, list []Aborted) {
	p.txns.forgetBelow(base)
	p.txns.add(list)
}

// Collect adds the batch's records at or above firstDirtyOffset to the offset map. It returns
// false if the map is full, in which case the pass cleans only up to [Pass.End].
func (p *Pass) Collect(h batch.Header, b []byte, firstDirtyOffset int64) (bool, error) {
	if h.IsControl() {
		p.txns.onControl(h, b)
	} else if !p.txns.onData(h) {
		for r, err := range batch.DecompressRecords(b, BatchBytesMax) {
			if err != nil {
				return false, fmt.Errorf("batch at offset %d: %w", h.BaseOffset, err)
			}
			if r.Offset < firstDirtyOffset {
				continue
			}
			isTooRecent := p.o.Rule.Lasting != nil && p.o.Rule.Lasting(r) && p.tooRecentToRemove(r)
			if id, _ := p.o.Rule.Identity(r); id != nil && !isTooRecent && !p.keys.Put(id, r.Offset) {
				return false, nil
			}
			p.keys.newest = r.Offset
		}
	}
	p.keys.newest = h.LastOffset()
	return true, nil
}

// End returns the offset after the last collected record, or NoOffset if none was collected.
func (p *Pass) End() int64 {
	if p.keys.newest == messages.NoOffset {
		return messages.NoOffset
	}
	return p.keys.newest + 1
}

// StartFiltering must be called after the last Collect and before the first Filter.
func (p *Pass) StartFiltering() {
	p.txns = newTransactions(func(a Aborted) { p.kept = append(p.kept, a) })
}

// TakeAborted returns the transaction index entries to keep for the batches filtered since the
// previous call.
func (p *Pass) TakeAborted() []Aborted {
	out := p.kept
	p.kept = nil
	return out
}

// Stats returns how many records and bytes Filter has read and kept so far.
func (p *Pass) Stats() Stats { return p.stats }

// PurgedTo returns the offset after the last tombstone or marker that the pass removed, or NoOffset
// if it removed none.
func (p *Pass) PurgedTo() int64 { return p.purged }

// NextDue returns the earliest Unix time in milliseconds at which a record that was kept only
// because it is younger than Rule.SupersededMillis becomes removable. It returns 0 if there is no
// such record.
func (p *Pass) NextDue() int64 { return p.nextDue }

// Filter returns b unchanged, a rewritten batch, or nil if the batch is dropped. If lastInPass is
// true, at least the batch header is retained, so that the cleaned range keeps its end offset.
func (p *Pass) Filter(h batch.Header, b []byte, lastInPass bool) ([]byte, error) {
	p.stats.Bytes += int64(len(b))
	p.stats.Records += int64(h.Records)
	out, err := p.filter(h, b, lastInPass)
	if err != nil {
		return nil, fmt.Errorf("batch at offset %d: %w", h.BaseOffset, err)
	}
	p.stats.BytesKept += int64(len(out))
	return out, nil
}

func (p *Pass) filter(h batch.Header, b []byte, lastInPass bool) ([]byte, error) {
	horizon, hasHorizon := h.DeleteHorizon()
	keepsDeletes := p.o.KeepDeletesFrom != nil && h.LastOffset() >= *p.o.KeepDeletesFrom
	horizonPassed := hasHorizon && p.o.NowMillis-p.o.DelayMillis >= horizon && !keepsDeletes
	txnIsEmpty := false
	discard := false
	if h.IsControl() {
		txnIsEmpty = p.txns.onControl(h, b)
		if discard = txnIsEmpty && (horizonPassed || h.Records == 0); discard && h.Records > 0 {
			p.recordPurge(h.LastOffset())
		}
	} else {
		discard = p.txns.onData(h)
	}
	retain := lastInPass
	if a, ok := p.o.Producers[h.ProducerID]; ok && h.ProducerID >= 0 {
		retain = retain || a.isLastBatch(h)
	}
	setHorizon := txnIsEmpty && h.IsControl() && h.Records > 0
	p.records = p.records[:0]
	if !discard {
		for r, err := range batch.DecompressRecords(b, BatchBytesMax) {
			if err != nil {
				return nil, err
			}
			if !h.IsControl() && !p.retainsRecord(r, horizonPassed) {
				continue
			}
			isTombstone := !h.IsControl() && r.Value == nil
			setHorizon = setHorizon || (isTombstone && r.Offset <= p.keys.newest)
			p.records = append(p.records, r)
		}
	}
	p.stats.RecordsKept += int64(len(p.records))
	switch setHorizon = setHorizon && !hasHorizon; {
	case len(p.records) == 0 && !retain:
		return nil, nil
	case len(p.records) == 0 && h.Records == 0:
		return b, nil
	case len(p.records) == 0:
		return batch.Emptied(h), nil
	case len(p.records) == int(h.Records) && !setHorizon:
		return b, nil
	case setHorizon:
		horizon = p.o.NowMillis + min(p.o.DeleteRetentionMillis, math.MaxInt64-p.o.NowMillis)
	}
	return batch.Rebuild(h, p.records, horizon)
}

func (p *Pass) recordPurge(offset int64) { p.purged = max(p.purged, offset+1) }

// retainsRecord reports whether compaction keeps r. horizonPassed is true if the delete horizon of the
// batch that contains r has passed.
func (p *Pass) retainsRecord(r batch.Record, horizonPassed bool) bool {
	if r.Offset > p.keys.newest {
		return true
	}
	id, parent := p.o.Rule.Identity(r)
	if id == nil {
		return p.o.Rule.KeepUnidentified
	}
	at, ok := p.keys.Latest(id)
	superseded := ok && r.Offset < at
	if parent != nil && !superseded {
		at, ok = p.keys.Latest(parent)
		superseded = ok && r.Offset < at
	}
	keep := true
	switch _, needed := p.parents[string(id)]; {
	case superseded, p.o.Rule.Expiring != nil && p.o.Rule.Expiring(r):
		keep = p.tooRecentToRemove(r)
	case r.Value == nil && horizonPassed && !needed:
		if keep = p.tooRecentToRemove(r); !keep {
			p.recordPurge(r.Offset)
		}
	}
	if keep && parent != nil {
		p.parents[string(parent)] = struct{}{}
	}
	return keep
}

// tooRecentToRemove reports whether an otherwise removable record is younger than
// Rule.SupersededMillis. If so, it lowers nextDue to the time at which the record reaches that
// age.
func (p *Pass) tooRecentToRemove(r batch.Record) bool {
	if p.o.Rule.Transient != nil && p.o.Rule.Transient(r) {
		return false
	}
	age := p.o.Rule.SupersededMillis
	if age <= 0 {
		return age < 0
	}
	due := r.Timestamp + age
	if p.o.NowMillis >= due {
		return false
	}
	if p.nextDue == 0 || due < p.nextDue {
		p.nextDue = due
	}
	return true
}
