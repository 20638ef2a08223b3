package rewind

import (
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

// writersMax limits the producers that a [Tally] remembers.
const writersMax = 10_000

// Tally counts the committed records that a rewind makes unreadable. It reads only batch headers and markers, from the
// point's stable offset on.
type Tally struct {
	Point messages.RestorePartition
	// Next is the offset of the next batch to add.
	Next    int64
	Records int64

	open        map[int64]int64 // the records of each producer's open transaction
	recommitted map[int64]bool
	writers     map[int64]bool
}

// NewTally returns a tally without batches.
func NewTally(p messages.RestorePartition) *Tally {
	t := &Tally{
		Point:       p,
		Next:        p.Stable,
		open:        map[int64]int64{},
		recommitted: map[int64]bool{},
		writers:     map[int64]bool{},
	}
	for _, producer := range p.Commit {
		t.recommitted[producer] = true
	}
	return t
}

// Add adds the next batch. raw is needed only for a control batch.
func (t *Tally) Add(h batch.Header, raw []byte) {
	t.Next = h.LastOffset() + 1
	switch {
	case h.IsControl():
		t.addMarker(h, raw)
	case h.IsTransactional():
		t.open[h.ProducerID] += int64(h.Records)
	case h.BaseOffset >= t.Point.Until:
		t.Records += int64(h.Records)
	}
}

func (t *Tally) addMarker(h batch.Header, raw []byte) {
	control, err := batch.ParseControl(raw)
	if err == nil && control.Type == batch.ControlMirrorPIDReset {
		clear(t.open)
	}
	records := t.open[h.ProducerID]
	delete(t.open, h.ProducerID)
	if h.BaseOffset < t.Point.End || records == 0 {
		return
	}
	if err == nil && control.Type == batch.ControlCommit && !t.recommitted[h.ProducerID] {
		t.Records += records
		if len(t.writers) < writersMax {
			t.writers[h.ProducerID] = true
		}
	}
	delete(t.recommitted, h.ProducerID)
}

// Writers returns the producers that have committed a transaction since the point.
func (t *Tally) Writers() []int64 { return slices.Sorted(maps.Keys(t.writers)) }
