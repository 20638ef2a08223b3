package partition

// This file has what the leaders report for restore points and for the plan of a rewind.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/actors"
	"kagami/fsm/rewind"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

const (
	// countDuration is how long one request continues to count.
	countDuration = time.Second
	// writtenWithin is how recently a batch must have arrived for the source's producers to count as running.
	writtenWithin = 10 * time.Second
)

// Reported has one value for each partition that a node has described, by topic and partition.
type Reported[T any] map[string]map[int32]T

// report describes the partitions of a mirror that this node leads, unless describe returns false.
func report[T any](m *Manager, mirror string, describe func(*Handle) (T, bool)) Reported[T] {
	out := Reported[T]{}
	m.Range(func(h *Handle) bool {
		if _, leads := actors.Leading(h.replica); h.Mirror != mirror || !leads {
			return true
		}
		if value, ok := describe(h); ok {
			if out[h.TopicPartition.Topic] == nil {
				out[h.TopicPartition.Topic] = map[int32]T{}
			}
			out[h.TopicPartition.Topic][h.TopicPartition.Partition] = value
		}
		return true
	})
	return out
}

// Logs describes the logs of a mirror. It omits those whose state has not been loaded.
func (m *Manager) Logs(mirror string) Reported[rewind.Log] {
	return report(m, mirror, func(h *Handle) (l rewind.Log, _ bool) {
		// The window and the open transactions come before the log end, which therefore covers them.
		progress := h.lag.Snapshot().Progress
		l = rewind.Log{Stable: h.replica.State().End, Starting: !h.IsAligned(), Transactional: h.transactions.any()}
		if progress.CompleteAt != 0 && progress.CopyStartedAt == 0 {
			l.CompleteAt = progress.CoveredAt
		}
		if h.transactions.mayHaveAny() && l.Stable > 0 {
			for _, txn := range h.replica.Log().OpenTransactions() {
				l.Stable = min(l.Stable, txn.FirstOffset)
				l.Transactional = true
			}
		}
		state := h.replica.State()
		l.Start = state.LogStart
		l.DueStart = dueStart(h.replica, h.lag, state)
		l.End = state.End
		l.Lineage = state.Lineage
		l.Cuts = h.cuts()
		return l, h.Status().State != messages.StateUnknown
	})
}

func (h *Handle) cuts() (cuts []rewind.Cut) {
	for _, c := range h.replica.Cuts() {
		cuts = append(cuts, rewind.Cut(c))
	}
	return cuts
}

// RemainsRequest asks about the early removals in some topics of a mirror.
type RemainsRequest struct {
	Mirror string
	Topics map[string]int64 // with the Unix time in milliseconds from which additions to the quarantine count
}

// Remains describes the early removals that this node has seen as the leader.
func (m *Manager) Remains(q RemainsRequest) Reported[rewind.Remains] {
	return report(m, q.Mirror, func(h *Handle) (r rewind.Remains, _ bool) {
		since, wanted := q.Topics[h.TopicPartition.Topic]
		if !wanted {
			return r, false
		}
		state := h.replica.State()
		from := max(dueStart(h.replica, h.lag, state), h.lag.GapEnd())
		to := max(state.End, h.lag.Snapshot().Progress.SourceOffset)
		r.Left = countOffsets(h.replica, from, to)

		offsets, expireAt := h.replica.QuarantinedRemovals(time.UnixMilli(since))
		if offsets > 0 {
			r.Quarantined = offsets
			r.ExpireAt = expireAt.UnixMilli()
		}
		h.rewinds.mu.Lock()
		defer h.rewinds.mu.Unlock()
		r.Early = slices.Clone(h.rewinds.early)
		return r, true
	})
}

// CountRequest asks what a rewind would do to some topics of a mirror.
type CountRequest struct {
	Mirror string
	Topics map[string][]messages.RestorePartition // without those that the source has created since
	Keep   []string                               // sorted
}

// watchedTally caches a count, which continues as the log grows.
type watchedTally struct {
	*rewind.Tally
	lineage int64
}

func (t *watchedTally) isFor(p messages.RestorePartition) bool {
	return t.Point.Until == p.Until && t.Point.End == p.End && slices.Equal(t.Point.Commit, p.Commit)
}

// Count counts what a rewind would remove. If it runs out of time, the next call continues.
func (m *Manager) Count(q CountRequest) Reported[rewind.Count] {
	began := m.config.Clock.Now()
	return report(m, q.Mirror, func(h *Handle) (c rewind.Count, _ bool) {
		partitions, wanted := q.Topics[h.TopicPartition.Topic]
		if !wanted {
			return c, false
		}
		p := messages.RestoreTopic{Partitions: partitions}.Partition(h.TopicPartition.Partition)
		_, kept := slices.BinarySearch(q.Keep, h.TopicPartition.Topic)
		c.HasGap = h.lag.GapEnd() > p.Start
		c.Written = began.Sub(time.UnixMilli(h.rewinds.appendedAt.Load())) < writtenWithin
		if c.Written {
			c.Producers = latestProducers(h.replica.Log())
		}
		if kept && !h.transactions.mayHaveAny() {
			return c, true
		}
		tally, err := h.rewinds.count(h.replica, p, func() bool {
			return m.config.Clock.Now().Sub(began) >= countDuration
		})
		c.Records = tally.Records
		c.Writers = tally.Writers
		c.Uncounted = tally.Uncounted
		var copyErr error
		c.CopyBytes, copyErr = bytesCopiedBy(h.replica, p.Stable, p.Until)
		if kept {
			c.CopyBytes = 0
		}
		if err = cmp.Or(checkReachable(h.replica, p), err, copyErr); err != nil {
			c.Problem = err.Error()
		}
		return c, true
	})
}

// latestProducers returns the IDs of the producers whose last batches are about as new as the newest.
func latestProducers(log persistence.Log) (ids []int64) {
	producers := log.Producers()
	newest := int64(0)
	for _, p := range producers {
		newest = max(newest, p.LastTimestamp)
	}
	for _, p := range producers {
		if p.ProducerID >= 0 && newest-p.LastTimestamp < writtenWithin.Milliseconds() {
			ids = append(ids, p.ProducerID)
		}
	}
	return ids
}

// count continues the tally of a log up to the end of its mirrored batches, or until isLate.
func (w *rewindWatch) count(r Replica, p messages.RestorePartition, isLate func() bool) (c rewind.Count, err error) {
	state := r.State()
	t := w.tally.Swap(nil)
	if t == nil || t.lineage != state.Lineage || !t.isFor(p) {
		t = &watchedTally{rewind.NewTally(p), state.Lineage}
	}
	defer w.tally.Store(t)

	t.Next = max(t.Next, state.LogStart)
	for t.Next < state.End && !isLate() {
		var next int64
		at := t.Next
		next, err = visitHeaders(r.Log(), at, state.End, reportChunkBytes, func(h batch.Header, control []byte) error {
			t.Add(h, control)
			return nil
		})
		if err != nil {
			return rewind.Count{Records: t.Records}, fmt.Errorf("cannot be read at offset %d: %w", t.Next, err)
		}
		t.Next = max(t.Next, next)
		if next <= at {
			t.Next = state.End
		}
	}
	return rewind.Count{Records: t.Records, Writers: t.Writers(), Uncounted: max(0, state.End-t.Next)}, nil
}

// checkReachable returns why a log cannot return to a restore point, as a clause without a subject.
func checkReachable(r Replica, p messages.RestorePartition) error {
	switch state := r.State(); {
	case p.Start == p.Until && p.Until <= state.LogStart: // it was empty
		return nil
	case r.Log().Damaged():
		return errors.New("has a damaged log")
	case state.LogStart > p.Start:
		return fmt.Errorf("no longer has the offsets %d to %d", p.Start, state.LogStart-1)
	case state.End < p.End:
		return fmt.Errorf("lacks the offsets %d to %d", state.End, p.End-1)
	case p.End > state.LogStart && p.End < state.End && r.TruncationNeedsRecopy(p.End):
		return errors.New("has been compacted beyond the point")
	}
	return nil
}

// bytesCopiedBy returns at most how much the quarantine copies for a truncation to offset: the transactions that begin
// at stable or later, and the rest of the segment. It links the other segments.
func bytesCopiedBy(r Replica, stable, offset int64) (copied int64, _ error) {
	state := r.State()
	if offset <= state.LogStart || (offset >= state.End && stable >= state.End) {
		return 0, nil
	}
	err := r.Log().WithExtents(max(stable, state.LogStart), state.End, func(extents []persistence.Extent) error {
		for _, e := range extents {
			if e.From <= offset {
				copied += e.Size
			}
		}
		return nil
	})
	return copied, err
}

// Rewound reports, for the partitions of a mirror's stop with the given time, whether their logs have reached the
// restore point.
func (m *Manager) Rewound(mirror string, stoppedAt int64) Reported[bool] {
	image := m.image.Load()
	return report(m, mirror, func(h *Handle) (bool, bool) {
		t := image.Topic(h.TopicPartition.Topic)
		if t == nil || t.Stop.At != stoppedAt {
			return false, false
		}
		return h.Status().State == messages.StateStopped || h.rewinds.reached.Load() == stoppedAt, true
	})
}
