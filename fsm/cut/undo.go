package cut

import (
	"cmp"
	"slices"
	"time"

	"kagami/messages/batch"
)

// UndoSpanMax is how far apart the commits that a point undoes may lie. Beyond that, a rollback would cost more
// than it is worth, and the topics have no point.
const UndoSpanMax = time.Minute

// Undo describes the committed transactions that a rollback makes unreadable.
type Undo struct {
	// Records counts their data records, including those that stay in the log and only lose their marker.
	Records int64 `json:",omitempty"`
	// FirstCommit and LastCommit are the lowest and the highest timestamp of their markers.
	FirstCommit int64 `json:",omitempty"`
	LastCommit  int64 `json:",omitempty"`
}

// Plus returns the sum of both.
func (u Undo) Plus(other Undo) Undo {
	if u.Records == 0 || other.Records == 0 {
		return cmp.Or(u, other)
	}
	return Undo{u.Records + other.Records, min(u.FirstCommit, other.FirstCommit), max(u.LastCommit, other.LastCommit)}
}

func (u Undo) isExcessive() bool { return u.LastCommit-u.FirstCommit > UndoSpanMax.Milliseconds() }

// Tail follows the end of a log, and computes what a rollback would undo in that log. It reads only batch headers and
// markers.
type Tail struct {
	from, next int64
	open       map[int64]int64 // the records of each producer's open transaction
	commits    []tailCommit
}

type tailCommit struct{ producer, marker, time, records int64 }

// NewTail returns a tail that serves the points whose stable offset is at least from.
func NewTail(from int64) *Tail { return &Tail{from: from, next: from, open: map[int64]int64{}} }

// Next returns the offset of the next batch to add.
func (t *Tail) Next() int64 { return t.next }

// Serves reports whether the tail has seen, or will see, everything that a rollback to p can undo.
func (t *Tail) Serves(p Partition) bool { return t.from <= p.Stable && p.Stable <= t.next }

// Skip passes over batches that are not transactional, up to an offset.
func (t *Tail) Skip(to int64) { t.next = max(t.next, to) }

// Add adds the next batch. raw is needed only for a control batch.
func (t *Tail) Add(h batch.Header, raw []byte) {
	t.Skip(h.LastOffset() + 1)
	if !h.IsTransactional() {
		return
	}
	if !h.IsControl() {
		t.open[h.ProducerID] += int64(h.Records)
		return
	}
	control, err := batch.ParseControl(raw)
	if records := t.open[h.ProducerID]; err == nil && control.Type == batch.ControlCommit && records > 0 {
		t.commits = append(t.commits, tailCommit{h.ProducerID, h.BaseOffset, h.MaxTimestamp, records})
	}
	delete(t.open, h.ProducerID)
}

// Undo returns what a rollback to p undoes among the batches added so far. Afterwards, the tail no longer serves points
// that are earlier than p.
func (t *Tail) Undo(p Partition) (u Undo) {
	t.commits = slices.DeleteFunc(t.commits, func(c tailCommit) bool { return c.marker < p.End })
	t.from = max(t.from, p.Stable)
	recommitted := map[int64]bool{}
	for _, producer := range p.Commit {
		recommitted[producer] = true
	}
	for _, c := range t.commits {
		if !recommitted[c.producer] {
			u = u.Plus(Undo{c.records, c.time, c.time})
		}
		delete(recommitted, c.producer)
	}
	return u
}
