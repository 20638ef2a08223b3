package partition

// The rewind window keeps records that the source has deleted. A log then has two starts: its own, and the due start
// that it would have without the window. Fetching, a target and an ordinary failover go by the latter. See
// docs/design/rewind.md.

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fsm/rewind"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// releasesAtOnce limits the logs whose start is being raised.
const releasesAtOnce = 16

// rewindWatch is what the leader of a partition remembers for the history and for a rewind.
type rewindWatch struct {
	appendedAt atomic.Int64 // when a mirrored batch last arrived, in Unix milliseconds
	// The source's log start, if the log has just restarted at the batch that contains that.
	firstStart atomic.Int64
	reached    atomic.Int64                 // the time of the stop whose restore point the log has reached
	tally      atomic.Pointer[watchedTally] // nil while a count uses it

	mu    sync.Mutex
	early []rewind.Early // oldest first
}

// dueStart returns the log start that a partition would have without the window. lag may be nil.
func dueStart(r Replica, lag *fetch.Lag, state persistence.ReplicaState) int64 {
	if lag == nil || state.Mode == messages.ModeWritable {
		return state.LogStart
	}
	return max(state.LogStart, min(max(lag.DueStart(), r.Expired()), state.End))
}

// TargetStart returns the offset from which a target gets a log that this node leads. It gets neither what only the
// window keeps, nor the markers of a gap.
func (m *Manager) TargetStart(tp messages.TopicPartition, state persistence.ReplicaState) int64 {
	h := m.Get(tp)
	t := m.image.Load().Topic(tp.Topic)
	if h == nil || t == nil {
		return state.LogStart
	}
	hasOwnWrites := t.Returning != "" || (!t.IsMirrored() && t.Move.IsZero())
	if hasOwnWrites {
		return state.LogStart
	}
	return max(dueStart(h.replica, h.lag, state), min(h.lag.GapEnd(), state.End))
}

// followLogStart raises the due start to an offset, and the log start as far as the window allows.
func (w worker) followLogStart(ctx context.Context, offset int64, why messages.Removal) error {
	early := w.findEarly(offset, why.SourceEnd)
	held := w.replica.WindowFrom()
	if held < offset && offset > w.lag.DueStart() {
		w.lag.SetDueStart(w.manager.config.Clock.Now(), offset)
	}
	err := w.replica.FollowLogStart(ctx, min(offset, held), why)
	early.Offsets -= max(0, offset-dueStart(w.replica, w.lag, w.replica.State())) // a later call counts the rest
	w.noteEarly(early)
	return err
}

// ReleaseWindow removes the records that the source has deleted and the window no longer needs, from the mirror's logs
// that this node leads.
func (m *Manager) ReleaseWindow(ctx context.Context, mirror string) {
	var due []*Handle
	until := func(h *Handle) int64 {
		if state := h.replica.State(); state.Mode == messages.ModeMirroring {
			return dueStart(h.replica, h.lag, state)
		}
		return 0
	}
	m.Range(func(h *Handle) bool {
		if h.Mirror != mirror {
			return true
		}
		start := h.replica.State().LogStart
		hasUnneededRecords := until(h) > start && h.replica.WindowFrom() > start
		if hasUnneededRecords && h.Status().Hold == "" {
			due = append(due, h)
		}
		return true
	})

	parallel.For(len(due), releasesAtOnce, func(i int) {
		h := due[i]
		why := messages.Removal{Reason: messages.RemovalSourceDeleted}
		err := h.replica.FollowLogStart(ctx, min(until(h), h.replica.WindowFrom()), why)
		if err != nil && ctx.Err() == nil {
			m.config.Log.Debug("cannot remove the records that have left the rewind window; retrying",
				zap.Stringer("partition", h.TopicPartition), zap.Error(err))
		}
	})
}

// leaveWindow raises the log start during a stop. Records that stay instead do not justify delaying a failover.
func (w worker) leaveWindow(ctx context.Context, offset int64) {
	if offset <= w.replica.State().LogStart {
		return
	}
	err := w.withDiskSlot(ctx, func() error {
		return w.replica.FollowLogStart(ctx, offset, messages.Removal{Reason: messages.RemovalSourceDeleted})
	})
	if err != nil && ctx.Err() == nil {
		w.manager.config.Log.Warn("cannot remove the records that only the rewind window has kept; "+
			"consumers can read them again",
			zap.String(messages.FieldTopic, w.tp.Topic),
			zap.Int32(messages.FieldPartition, w.tp.Partition), zap.Error(err))
	}
}

// findEarly returns what the source removes before it has expired, if its log start rises to an offset.
func (w worker) findEarly(offset, sourceEnd int64) (none rewind.Early) {
	state := w.replica.State()
	t := w.manager.image.Load().Topic(w.tp.Topic)
	from := max(dueStart(w.replica, w.lag, state), w.rewinds.firstStart.Load())
	isEmpty := state.LogStart == state.End // such a log does not tell how old the records were
	knowsRetention := t != nil && t.Configs[config.MirrorConfigsPending] != "true"
	if offset <= from || isEmpty || !knowsRetention {
		return none
	}

	first, cause := w.replica.FirstUnexpired(offset, sourceEnd)
	if first >= offset {
		return none
	}

	return rewind.Early{
		At:      w.manager.config.Clock.Now().UnixMilli(),
		Before:  cause.UnixMilli(),
		Offsets: countOffsets(w.replica, max(first, from), offset),
	}
}

// countOffsets returns the size of the range [from, to), which may end beyond the log, without the holes that a few
// reads find. A small topic is mostly the hole of an offset jump after a failover.
func countOffsets(r Replica, from, to int64) int64 {
	const readsMax = 16
	count := to - from
	if end := min(to, r.State().End); from < end {
		next, _ := visitHeaders(r.Log(), from, end, reportChunkBytes, func(h batch.Header, _ []byte) error {
			// After an error, the holes count.
			count -= max(0, min(h.Hole(), h.BaseOffset-from))
			return nil
		})
		next = max(next, from)
		count -= end - next - FindJumps(r.Log(), next, end, readsMax).Distance(next, end)
	}
	return count
}

// noteEarly tells the coordinator about a result of findEarly. The log must have followed it, because the coordinator
// compares it with what is left.
func (w worker) noteEarly(e rewind.Early) {
	if e.Offsets <= 0 {
		return
	}

	watch := w.rewinds
	watch.mu.Lock()
	defer watch.mu.Unlock()
	watch.early = slices.DeleteFunc(watch.early, func(old rewind.Early) bool {
		return e.At-old.At > rewind.RemovalSpan.Milliseconds()
	})
	if last := len(watch.early) - 1; last >= 0 && watch.early[last].At/1000 == e.At/1000 {
		watch.early[last].Offsets += e.Offsets
	} else {
		watch.early = append(watch.early, e)
	}
	w.manager.removed.Store(w.tp.Topic, w.mirror)
}

// TakeRemoved returns the topics of a mirror in which this node has seen an early removal since the last call.
func (m *Manager) TakeRemoved(mirror string) (topics []string) {
	for topic, of := range m.removed.Range {
		name, _ := topic.(string)
		if of == mirror {
			m.removed.Delete(topic)
			topics = append(topics, name)
		}
	}
	return topics
}

// skipGap continues the log at offset, the source's log start, and keeps the older records. It reports false if they
// need not be kept, or cannot be.
//
// The gap ends the open transactions, because it may hide their markers. It has an ABORT marker for each, and a
// MIRROR_PID_RESET that spans the rest. If the gap is too short for all markers, the latter takes their place.
// Kagami ends a fetch response there, so that consumers do not skip later transactions of those producers. Kafka would
// not, so the ABORT markers are left out only if a failover will remove the older records.
func (s *replicaSink) skipGap(ctx context.Context, offset int64) (bool, error) {
	follows := s.facts().FollowLogStart
	state := s.replica.State()
	if state.LogStart == state.End || (follows && s.replica.WindowFrom() >= offset) {
		return false, nil
	}

	// The source's first batch can begin below its log start, and so within the gap that was just skipped.
	if last := s.lag.Snapshot().Progress.Gap; last.To == state.End && last.From <= offset && offset < last.To {
		why := messages.Removal{Reason: messages.RemovalStopMarkers, Detail: "a gap is shorter than it seemed"}
		if _, err := s.replica.Truncate(ctx, last.From, why); err != nil {
			return false, err
		}
		s.noteTruncation()
		state = s.replica.State()
		s.generation.Store(state.Generation)
	}

	log := s.replica.Log()
	gap := messages.OffsetJump{From: state.End, To: offset}
	now := s.manager.config.Clock.Now()
	open := log.OpenTransactions()
	fitsAbortMarkers := int64(len(open)) <= min(gap.Size(), abortMarkersMax)
	switch {
	case gap.Size() == 0:
		return true, nil
	case gap.Size() < 0, gap.Size() > math.MaxInt32: // no batch can span it
		return false, nil
	case !fitsAbortMarkers && !follows:
		return false, nil
	}

	markers := gapMarkers(log, open, gap, now)
	if _, err := s.replica.AppendMirrorAt(ctx, s.generation.Load(), gap.From, markers); err != nil {
		return false, err
	}

	s.lag.Update(now, func(p *messages.Progress) {
		p.Gap = gap
		if follows {
			p.DueStart = offset
		}
	})
	return true, nil
}

func gapMarkers(
	log persistence.Log, open []persistence.OpenTransaction, gap messages.OffsetJump, now time.Time,
) (markers []byte) {
	next := gap.From
	epoch := log.LatestEpoch()
	if int64(len(open)) > min(gap.Size(), abortMarkersMax) {
		open = nil
	}

	for _, txn := range open {
		marker := batch.AbortMarker(txn.ProducerID, txn.ProducerEpoch, coordinatorEpochOf(log, txn), now.UnixMilli())
		batch.SetOffsetAndEpoch(marker, next, epoch)
		markers = append(markers, marker...)
		next++
	}
	if next < gap.To {
		markers = append(markers, batch.GapEnd(next, gap.To, epoch, now.UnixMilli())...)
	}
	return markers
}

// noteTruncation forgets a due start and a gap that the log no longer reaches.
func (w worker) noteTruncation() {
	w.rewinds.firstStart.Store(0)
	p := w.lag.Snapshot().Progress
	end := w.replica.State().End
	if p.DueStart <= end && p.Gap.To <= end {
		return
	}
	w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) {
		p.DueStart = min(p.DueStart, end)
		if p.Gap.To > end {
			p.Gap = messages.OffsetJump{}
		}
	})
}
