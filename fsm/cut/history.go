package cut

import (
	"math"

	"kagami/messages/batch"
	"kagami/messages/txns"
)

// Trace is what one partition holds of the transactions of one producer ID and epoch. The epoch is that of their data,
// because a marker has the next one with transaction version 2.
type Trace struct {
	Runs int `json:",omitempty"` // how many transactions have data here
	// FromStart means that these transactions include the epoch's first batch, so there are no earlier ones.
	FromStart bool `json:",omitempty"`
	// Committed, EndedAt and Bumped describe the last transaction. EndedAt is the timestamp of the source's marker, and
	// 0 if the stop has written the marker. Bumped means that the marker has a higher epoch than the data.
	Committed bool  `json:",omitempty"`
	EndedAt   int64 `json:",omitempty"`
	Bumped    bool  `json:",omitempty"`
}

// abortedAt returns when the last transaction was aborted. If the abort bumped the epoch or was written by the stop,
// the epoch can have no later transaction, so the result is later than any commit.
func (t Trace) abortedAt() int64 {
	if t.Bumped || t.EndedAt == 0 {
		return math.MaxInt64
	}
	return t.EndedAt
}

// Entry is a transactional batch, reduced to what a [History] needs.
type Entry struct {
	producer          txns.Producer
	sequence          int32
	marker, committed bool
	time              int64
}

// EntryOf returns false unless the batch is transactional data or a marker. raw is needed only for a control batch.
func EntryOf(h batch.Header, raw []byte) (Entry, bool) {
	e := Entry{producer: txns.Producer{ID: h.ProducerID, Epoch: h.ProducerEpoch}, sequence: h.BaseSequence}
	if !h.IsTransactional() || !h.IsControl() {
		return e, h.IsTransactional()
	}
	// A marker that compaction has emptied still ends its transaction, and does not count as a commit.
	control, err := batch.ParseControl(raw)
	e.marker = true
	e.committed = err == nil && control.Type == batch.ControlCommit
	e.time = max(1, h.MaxTimestamp)
	return e, true
}

// History collects the traces in a stopped partition, from the end of the copy backwards. The zero value is empty.
type History struct {
	traces map[txns.Producer]Trace
	// next holds, by producer ID, the earliest marker so far. It ends the transaction of the data that is prepended
	// next.
	next map[int64]*ending
}

type ending struct {
	Entry
	counted bool // the transaction that this marker ends has been counted as a run of epoch
	epoch   int16
}

// AddStopMarker adds a marker that the stop has written. It has the epoch of its data, so the trace is known at once.
func (h *History) AddStopMarker(e Entry) {
	e.time = 0
	h.Prepend(e)
	h.Prepend(Entry{producer: e.producer, sequence: -1})
}

// Prepend adds the entry that precedes all that have been added.
func (h *History) Prepend(e Entry) {
	if h.traces == nil {
		h.traces = map[txns.Producer]Trace{}
		h.next = map[int64]*ending{}
	}
	if e.marker {
		h.next[e.producer.ID] = &ending{Entry: e}
		return
	}
	end := h.next[e.producer.ID]
	if end == nil { // the transaction is open
		end = &ending{}
		h.next[e.producer.ID] = end
	}
	t := h.traces[e.producer]
	if t.Runs == 0 {
		t.Committed = end.committed
		t.EndedAt = end.time
		t.Bumped = end.producer.Epoch > e.producer.Epoch
	}
	if !end.counted || end.epoch != e.producer.Epoch {
		t.Runs++
	}
	end.counted = true
	end.epoch = e.producer.Epoch
	t.FromStart = e.sequence == 0
	h.traces[e.producer] = t
}

// Of returns the trace of a producer ID and epoch. It has no runs if the history has none.
func (h *History) Of(p txns.Producer) Trace { return h.traces[p] }

// Size returns the number of traces and producers.
func (h *History) Size() int { return len(h.traces) + len(h.next) }
