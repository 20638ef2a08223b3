package partition

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kagami/fsm/cut"
	"kagami/fsm/rewind"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// This file describes the transactions in a node's mirror partitions to the mirror's coordinator, which
// computes the consistent point from them.

const (
	// firstTransactionAge is for how long after a log's first transactional batch a report begins with it.
	firstTransactionAge = 10 * time.Second
	// A response has about reportRunsMax runs at most. Each partition may contribute a share of what is left, and at
	// least reportRunsMin.
	reportShares  = 8
	reportRunsMax = 20_000
	reportRunsMin = 20
	// reportDuration is for how long a response scans logs. It then reports the remaining ones as unchanged.
	reportDuration   = 400 * time.Millisecond
	reportChunkBytes = 1 << 20
)

// transactionWatch tells where a log has transactional batches, so that a log without any is never scanned.
type transactionWatch struct {
	once sync.Once
	from int64 // the log end when the watch began
	had  bool  // the log had transactional producers by then

	began atomic.Bool
	tail  atomic.Pointer[watchedTail]      // nil while a report uses it
	first atomic.Pointer[firstTransaction] // since from
	// The Unix time in milliseconds at which the log last skipped offsets, or may have.
	skippedAt atomic.Int64
	end       atomic.Int64 // no transactional batch since from reaches beyond this offset
}

type firstTransaction struct {
	offset int64
	at     time.Time
}

func (t *transactionWatch) begin(log persistence.Log, now time.Time) {
	t.once.Do(func() {
		t.from = log.End()
		if t.from > 0 {
			t.skippedAt.Store(now.UnixMilli())
		}
		t.had = t.from > 0 && hasTransactionalProducers(log)
		t.began.Store(true)
	})
}

func hasTransactionalProducers(log persistence.Log) bool {
	return slices.ContainsFunc(log.Producers(), func(p persistence.ProducerEntry) bool {
		return p.CoordinatorEpoch >= 0 || p.TxnFirstOffset != messages.NoOffset
	})
}

// mayHaveAny is like any, but is true before the watch has begun.
func (t *transactionWatch) mayHaveAny() bool { return !t.began.Load() || t.any() }

// isPlainFrom reports whether the log is known to have no transactional batch from an offset on.
func (t *transactionWatch) isPlainFrom(offset int64) bool { return offset >= max(t.from, t.end.Load()) }

func (t *transactionWatch) any() bool { return (t.began.Load() && t.had) || t.first.Load() != nil }

// note must be called before the batches are appended to the log.
func (t *transactionWatch) note(log persistence.Log, batches []byte, now time.Time) {
	t.begin(log, now)
	next := log.End()
	for h, _, rest, err := batch.Next(batches); err == nil; h, _, rest, err = batch.Next(rest) {
		if !h.Follows(next) || h.LacksRecords() {
			t.skippedAt.Store(now.UnixMilli())
		}
		next = h.LastOffset() + 1
		if h.IsTransactional() {
			if t.first.Load() == nil {
				t.first.Store(&firstTransaction{h.BaseOffset, now})
			}
			t.end.Store(max(t.end.Load(), h.LastOffset()+1))
		}
		if len(rest) == 0 {
			return
		}
	}
}

// Position is where the next report about a partition begins.
type Position struct {
	messages.TopicPartition
	Offset int64 // messages.NoOffset for a first report
	Epoch  int32 // the leader epoch of the offset before it, which reveals a truncation
	// Point is the partition's part of the stored point, without the group offsets. It is nil if there is none.
	Point *cut.Partition `json:",omitempty"`
	// Lineage is [TransactionsReport].Lineage of the previous report, or nil if there was none.
	Lineage *int64 `json:",omitempty"`
}

// TransactionsRequest asks a node about the partitions of a mirror that it leads.
type TransactionsRequest struct {
	Mirror    string
	Positions []Position
}

// TransactionsReport describes one partition.
type TransactionsReport struct {
	messages.TopicPartition
	cut.Report
	Epoch int32 // for the next Position
	// Lineage is the log's [persistence.ReplicaState].Lineage, for the next Position.
	Lineage *int64 `json:",omitempty"`
	Copy    cut.Copy
	// Shortened means that the report ends before the log.
	Shortened bool `json:",omitempty"`
	// Whole means that the log has no transactional batch before those in this report.
	Whole bool `json:",omitempty"`
}

// ReportTransactions describes the requested partitions, and all others that have had transactions. It omits
// those that this node does not lead or cannot read.
func (m *Manager) ReportTransactions(q TransactionsRequest) (reports []TransactionsReport) {
	positions := make(map[messages.TopicPartition]Position, len(q.Positions))
	for _, p := range q.Positions {
		positions[p.TopicPartition] = p
	}
	runsLeft := reportRunsMax
	now := m.config.Clock.Now()
	isFull := func(s *cut.Scanner) bool {
		return s.Runs() >= max(reportRunsMin, runsLeft/reportShares) || m.config.Clock.Now().Sub(now) >= reportDuration
	}

	m.Range(func(h *Handle) bool {
		p, requested := positions[h.TopicPartition]
		isPlain := !requested && !h.transactions.mayHaveAny() // the usual case, and the cheapest to test
		if isPlain || h.Mirror != q.Mirror || !holdsCopy(h.Status()) {
			return true
		}
		h.transactions.begin(h.replica.Log(), now)
		if !requested && !h.transactions.any() {
			return true
		}
		r := TransactionsReport{}
		err := errDiscontinuous
		if requested && p.Offset != messages.NoOffset {
			r, err = h.reportFrom(p, isFull)
		}
		if errors.Is(err, errDiscontinuous) {
			r, err = h.firstReport(now, !requested || p.Offset == messages.NoOffset, isFull)
		}
		if err == nil {
			r.TopicPartition = h.TopicPartition
			r.Epoch = h.replica.Log().EpochForOffset(r.End - 1)
			r.Copy = h.describeCopy(p.Point, func() bool { return m.config.Clock.Now().Sub(now) >= reportDuration })
			log := rewind.Log{Lineage: h.replica.State().Lineage, Cuts: h.cuts()}
			r.Lineage = &log.Lineage
			if p.Point != nil && p.Point.End > 0 && p.Lineage != nil {
				r.Copy.Truncated = !log.Keeps(*p.Lineage, p.Point.End)
			}
			reports = append(reports, r)
			runsLeft -= len(r.Runs)
		}
		return true
	})
	return reports
}

// watchedTail caches a scan of the log's end. A truncation or a leader change raises the replica's generation, which
// invalidates the scan.
type watchedTail struct {
	*cut.Tail
	generation int64
}

// describeCopy measures what a rollback to the point, if any, would undo. If it runs out of time, the next call
// continues.
func (h *Handle) describeCopy(point *cut.Partition, isLate func() bool) cut.Copy {
	state := h.replica.State()
	tail := h.transactions.tail.Swap(nil)
	c := cut.Copy{Start: dueStart(h.replica, h.lag, state), End: state.End}
	if point == nil {
		return c
	}
	if c.Start > point.End { // a rollback keeps what the window has kept from before a gap
		c.Start = max(state.LogStart, point.Start)
	}

	if c.Start > point.End {
		if entry, _ := h.replica.Quarantined(0, isLogBeforeGap(point.End)); entry.ID != "" {
			c.Start = entry.StartOffset
		}
	}
	if tail == nil || tail.generation != state.Generation || !tail.Serves(*point) {
		tail = &watchedTail{cut.NewTail(point.Stable), state.Generation}
	}
	defer h.transactions.tail.Store(tail)

	add := func(h batch.Header, control []byte) error {
		tail.Add(h, control)
		return nil
	}
	tail.Skip(state.LogStart)
	for tail.Next() < state.End && !h.transactions.isPlainFrom(tail.Next()) {
		at := tail.Next()
		next, err := visitHeaders(h.replica.Log(), at, state.End, reportChunkBytes, add)
		if err != nil || next <= at {
			return c
		}
		if isLate() && next < state.End {
			return c
		}
		tail.Skip(next)
	}

	tail.Skip(state.End)
	c.Undo = new(tail.Undo(*point))
	return c
}

// holdsCopy reports whether everything in the partition's log has come from the source.
func holdsCopy(s Status) bool {
	state := s.State
	if state == messages.StateFailed || state == messages.StateStopping {
		return s.Previous != messages.StateLogTruncation
	}
	return state != messages.StateUnknown && state != messages.StateLogTruncation && state != messages.StateStopped
}

var (
	errDiscontinuous = errors.New("records have been removed since the previous report")
	errFull          = errors.New("the report is full")
)

func (h *Handle) reportFrom(p Position, isFull func(*cut.Scanner) bool) (TransactionsReport, error) {
	log := h.replica.Log()
	state := h.replica.State()
	switch {
	case p.Offset < max(state.LogStart, h.lag.GapEnd()), p.Offset > state.End,
		p.Offset > state.LogStart && p.Epoch != messages.NoEpoch && p.Epoch != log.EpochForOffset(p.Offset-1):
		return TransactionsReport{}, errDiscontinuous
	case h.transactions.isPlainFrom(p.Offset):
		return TransactionsReport{Report: cut.Report{End: state.End}}, nil
	}

	scanner := cut.NewScanner(p.Offset)
	for at := p.Offset; at < state.End && !isFull(scanner); {
		next, err := visitHeaders(log, at, state.End, reportChunkBytes, func(h batch.Header, control []byte) error {
			if isFull(scanner) {
				return errFull
			}
			return scanner.Add(h, control, nil)
		})
		if errors.Is(err, errFull) {
			break
		}
		isUnreadable := errors.Is(err, persistence.ErrOffsetOutOfRange) || errors.Is(err, batch.ErrCorrupt)
		endsEarly := err == nil && next <= at
		if isUnreadable || endsEarly {
			err = errDiscontinuous
		}
		at = next
		if err != nil {
			return TransactionsReport{}, err
		}
	}

	report, complete := scanner.Report()
	if !complete {
		return TransactionsReport{}, errDiscontinuous
	}
	return TransactionsReport{Report: report, Shortened: report.End < state.End}, nil
}

// firstReport begins at the log's first transactional batch if that is recent and whole is set, and otherwise
// at the log end.
func (h *Handle) firstReport(now time.Time, whole bool, isFull func(*cut.Scanner) bool) (TransactionsReport, error) {
	log := h.replica.Log()
	t := &h.transactions
	// The skipped batches may have been transactional.
	whole = whole && now.Sub(time.UnixMilli(t.skippedAt.Load())) > firstTransactionAge
	first := t.first.Load()
	isRecent := first != nil && now.Sub(first.at) < firstTransactionAge
	if whole && !t.had && isRecent {
		from := Position{Offset: min(first.offset, h.replica.State().End), Epoch: messages.NoEpoch}
		if r, err := h.reportFrom(from, isFull); err == nil {
			r.Joined = true
			r.Whole = true
			return r, nil
		}
	}

	end := h.replica.State().End
	open := log.OpenTransactions()
	if log.End() != end || len(open) > reportRunsMax {
		return TransactionsReport{}, errDiscontinuous // an append has intervened, so the next request tries again
	}

	r := TransactionsReport{Report: cut.Report{Joined: true, End: end}, Whole: whole && !t.any()}
	for _, txn := range open {
		r.Runs = append(r.Runs, cut.Run{
			Producer: txn.ProducerID,
			First:    txn.FirstOffset,
			End:      end,
			Marker:   messages.NoOffset,
		})
	}
	return r, nil
}
