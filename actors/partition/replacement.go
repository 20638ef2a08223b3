package partition

// Some removals take records that the source has too, in order to copy them again. Until that is done, the quarantine
// is part of the copy: the groups keep their offsets, and a stop puts the records back. See
// docs/design/quarantine.md#a-log-that-is-copied-again.

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/fsm/cut"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/batch"
)

// isCopiedAgain reports whether the records of a removal are expected back from the source.
func isCopiedAgain(reason messages.RemovalReason) bool {
	return slices.Contains([]messages.RemovalReason{
		messages.RemovalReversal, messages.RemovalReturn, messages.RemovalRecopy, messages.RemovalMissedCompaction,
	}, reason)
}

// replacementOf describes the replacement of those of the offsets [from, to) that the log has.
func (w worker) replacementOf(from, to int64) messages.Replacement {
	state := w.replica.State()
	before := w.lag.Snapshot().Progress.Replacement
	r := messages.Replacement{
		Compacted: w.isCompacted(),
		HeldEnd:   max(before.HeldEnd, state.End),
		Since:     w.manager.config.Clock.Now().UnixMilli(),
		Start:     max(from, dueStart(w.replica, w.lag, state)),
		End:       state.End,
		// The log is sealed until it gets the first batch of its new source.
		Reversed: before.Reversed && state.Mode == messages.ModeSealed,
	}
	return r.Below(to)
}

// replacementAfter returns the partition's replacement after a removal of the records from an offset on. The source
// lacks those from validEnd on.
func (w worker) replacementAfter(reason messages.RemovalReason, from, validEnd int64) messages.Replacement {
	if state := w.replica.State(); isCopiedAgain(reason) && state.LogStart < state.End {
		if first, err := headerAt(w.replica.Log(), max(from, state.LogStart)); err == nil {
			from = max(from, first.BaseOffset) // the entry may not begin earlier
		}
		return w.replacementOf(from, validEnd)
	}
	return w.lag.Snapshot().Progress.Replacement.Below(validEnd)
}

// replacementAtStart returns the replacement that is stored with LOG_TRUNCATION, and so before any record is removed.
func (w worker) replacementAtStart() messages.Replacement {
	start := w.topicStart()
	r := w.lag.Snapshot().Progress.Replacement
	switch {
	case r.Since != 0: // the state is being retried
	case start.ByReversal():
		r = w.replacementOf(0, math.MaxInt64)
		r.Reversed = true
	case start.AfterReturn:
		var from int64
		if h := w.manager.image.Load().Return(w.mirror); h != nil {
			from = h.Partitions[w.tp].CopyFrom
		}
		r = w.replacementOf(from, math.MaxInt64)
	}
	r.Incomplete = false
	return r
}

// recoverReplacement notes a replacement again if a crash has come between its removal and the next store of the
// progress. Only reversals and returns are stored beforehand, but every removal is in the quarantine by then.
func (w worker) recoverReplacement(stored messages.PartitionState) {
	p := w.lag.Snapshot().Progress
	entry, _ := w.replica.Quarantined(0, func(messages.QuarantineEntry) bool { return true })
	isRecopy := entry.Reason == messages.RemovalRecopy && !isUnfinishedCopy(entry)
	hasMissed := entry.Reason == messages.RemovalMissedCompaction
	isProgressNewer := p.Version > entry.Time.UnixMilli()+messages.ClockSkewMillisMax
	if !isRecopy && !hasMissed {
		return
	}
	if isProgressNewer || stored.State == messages.StateUnknown {
		return
	}

	validEnd := entry.EndOffset
	if isRecopy {
		// An earlier build's entry has no LostFrom even if the source lacks its tail. Only a stored end is safe then.
		validEnd = min(validEnd, cmp.Or(entry.LostFrom, p.Replacement.End))
	}

	// A replica that was down has made its entry late, so the offsets must confirm that the copy is unfinished.
	end := w.replica.State().End
	// What a start stores does not foresee that the whole log goes.
	isNoted := p.Replacement.HeldEnd != 0 && stored.State != messages.StateLogTruncation
	isShort := end < validEnd && !isNoted
	// One fetch from a compacted log can pass the former end.
	isRecovering := hasMissed && stored.Forced.Hold == messages.HoldMissedCompaction
	hasOvertaken := isRecovering && p.End <= validEnd && validEnd < end
	if !isShort && !hasOvertaken {
		return
	}

	r := messages.Replacement{
		Since:     entry.Time.UnixMilli(),
		Start:     max(entry.StartOffset, p.DueStart),
		End:       entry.EndOffset,
		HeldEnd:   max(p.Replacement.HeldEnd, entry.EndOffset),
		Reversed:  p.Replacement.Reversed && stored.State == messages.StateLogTruncation,
		Compacted: w.isCompacted(),
	}
	w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) {
		p.Replacement = r.Below(validEnd)
		p.End = end
		p.CompleteAt = 0
		p.CopyStartedAt = r.Since
	})
	w.noteTruncation()
}

func (w worker) setReplacement(r messages.Replacement) {
	if r != w.lag.Snapshot().Progress.Replacement {
		w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) { p.Replacement = r })
	}
}

// restoration is what a stop would do about a replacement. The zero value means that the log lacks nothing.
type restoration struct {
	needed bool
	entry  messages.QuarantineEntry // the replaced log, or the zero value if this replica does not have it
	// from is where the entry's records begin to be used. What has been copied again from there on is set aside first.
	from     int64
	complete bool // nothing is missing afterwards
}

func planRestoration(replica Replica, p messages.Progress) restoration {
	r := p.Replacement
	state := replica.State()
	// An unfinished copy of a compacted log lacks the keys whose latest record is still to come, whatever its end.
	lacksKeys := r.Compacted && p.CopyStartedAt != 0
	if state.LogStart >= r.End || (state.End >= r.End && !lacksKeys) {
		return restoration{}
	}

	entry, _ := replica.Quarantined(0, func(e messages.QuarantineEntry) bool {
		// The quarantine can also have the entries of earlier replacements.
		isOwn := e.EndOffset == r.End || e.Time.UnixMilli() >= r.Since-messages.ClockSkewMillisMax
		return isOwn && isCopiedAgain(e.Reason) && !isUnfinishedCopy(e)
	})
	from := max(r.Start, state.LogStart)
	// Only a reversal's batches can be given the source's producer IDs, so only they can continue its transactions.
	if r.Reversed && !r.Compacted {
		from = max(from, state.End)
	}

	// The cause of a recopy is that its entry lacks the earlier values of some keys.
	complete := entry.ID != "" && entry.StartOffset <= from && entry.Reason != messages.RemovalRecopy
	return restoration{needed: true, entry: entry, from: max(from, entry.StartOffset), complete: complete}
}

// Recopied reports whether this node leads a partition that has caught up since any replacement. m may be nil.
func (m *Manager) Recopied(tp messages.TopicPartition) bool {
	if m == nil {
		return false
	}
	h := m.Get(tp)
	if h == nil || !h.IsAligned() {
		return false
	}
	p := h.lag.Snapshot().Progress
	return p.CompleteAt != 0 && p.Replacement == messages.Replacement{}
}

// assessReplacement adds to health what a stop would make of a replacement, or has made of it.
func (h *Handle) assessReplacement(health *Health, p messages.Progress) {
	plan := planRestoration(h.replica, p)
	health.stopEnd = h.replica.State().End
	if plan.entry.ID != "" && !health.diskLow {
		health.stopEnd = max(health.stopEnd, min(p.Replacement.End, plan.entry.EndOffset))
	}
	health.MustJump = health.stopEnd < p.Replacement.HeldEnd
	switch {
	case p.Replacement.Incomplete, plan.needed && (!plan.complete || health.diskLow):
		health.Replacement = protection.ReplacedLog
	case plan.needed:
		health.Replacement = protection.RecopiedLog
		health.SeenLag = min(health.SeenLag, max(0, health.SeenOffset-health.stopEnd))
	}
}

// restoreReplaced puts the replaced records back into the sealed log of a stop, and returns where its mirrored records
// then end. It can be repeated. A failover must complete, so an error that retries cannot resolve is only recorded.
func (w worker) restoreReplaced(ctx context.Context, sealed int64) (int64, error) {
	p := w.lag.Snapshot().Progress
	plan := planRestoration(w.replica, p)
	r := p.Replacement
	if !plan.needed || w.replica.State().End > sealed { // an earlier attempt has gone on to append markers
		return sealed, nil
	}

	r.HeldEnd = max(r.HeldEnd, sealed)
	w.setReplacement(r)
	var failure error
	if plan.entry.ID != "" {
		failure = w.restore(ctx, plan, r)
		if failure != nil && !isUnrecoverable(failure) {
			return sealed, failure
		}
	}

	sealed, err := w.replica.SetMode(ctx, messages.ModeSealed)
	if err != nil {
		return sealed, err
	}

	now := w.manager.config.Clock.Now()
	incomplete := failure != nil || !plan.complete
	w.lag.Update(now, func(p *messages.Progress) {
		p.End = sealed
		p.Replacement = messages.Replacement{HeldEnd: r.HeldEnd, Incomplete: incomplete}
		if plan.entry.Reason == messages.RemovalMissedCompaction {
			p.CompactionRiskAt = now.UnixMilli()
		}
	})

	log := w.manager.config.Log.With(zap.String(messages.FieldTopic, w.tp.Topic),
		zap.Int32(messages.FieldPartition, w.tp.Partition), zap.String("entry", plan.entry.ID),
		zap.Int64("end", sealed))
	if incomplete {
		log.Error("cannot restore all records that were being copied again; the stop continues", zap.Error(failure))
	} else {
		log.Info("restored the records that were being copied again from the quarantine")
	}
	return sealed, nil
}

// restore appends the replaced records, and then the later ones of the unfinished copy.
func (w worker) restore(ctx context.Context, plan restoration, r messages.Replacement) error {
	defer w.replica.SuspendCleanup()()
	unfinished, err := w.setCopyAside(ctx, plan)
	if err != nil {
		return err
	}
	if _, err := w.replica.SetMode(ctx, messages.ModeMirroring); err != nil {
		return err
	}

	var fed messages.TargetPartition
	if reversal := w.topicStart().Reversal; r.Reversed && reversal != nil {
		fed = w.fedPartition(*reversal)
	}
	state := w.replica.State()
	if state.LogStart == state.End {
		defer w.leaveWindow(ctx, plan.from) // the first batch can begin earlier
	} else if err := w.abortBefore(ctx, plan.entry.StartOffset); err != nil {
		return err
	}

	isReplaced := func(e messages.QuarantineEntry) bool { return e.ID == plan.entry.ID }
	_, replaced := w.replica.Quarantined(max(plan.from, state.End), isReplaced)
	failure := w.appendRestored(ctx, replaced, fed, r.End)
	if failure != nil && !isUnrecoverable(failure) {
		return failure
	}

	// If the marker of an open transaction is missing, its producer's next one would decide it.
	end := w.replica.State().End
	mayLackMarkers := failure != nil || (plan.entry.Reason == messages.RemovalMissedCompaction && end <= r.End)
	if mayLackMarkers && len(w.replica.Log().OpenTransactions()) > 0 {
		return failure
	}
	_, later := w.replica.Quarantined(end, unfinished)
	return cmp.Or(w.appendRestored(ctx, later, messages.TargetPartition{}, math.MaxInt64), failure)
}

// setCopyAside quarantines the log from plan.from on, unless an earlier attempt has. The result matches that entry.
func (w worker) setCopyAside(ctx context.Context, plan restoration) (func(messages.QuarantineEntry) bool, error) {
	why := messages.Removal{Reason: messages.RemovalRecopy, Detail: unfinishedCopyDetail(plan.entry.ID)}
	match := func(e messages.QuarantineEntry) bool { return e.Detail == why.Detail }
	if earlier, _ := w.replica.Quarantined(0, match); earlier.ID != "" || w.replica.State().End <= plan.from {
		return match, nil
	}

	// Without room for both, the log would end up with less than it has now.
	if err := w.replica.ReserveDisk(ctx, plan.entry.Bytes+w.replica.Log().SizeBytes(), true); err != nil {
		return nil, err
	}

	return match, w.withDiskSlot(ctx, func() error {
		_, err := w.replica.Truncate(ctx, plan.from, why)
		return err
	})
}

// abortBefore ends the open transactions if the log continues at a later offset, because the gap may hide their
// markers.
func (w worker) abortBefore(ctx context.Context, offset int64) error {
	log := w.replica.Log()
	gap := messages.OffsetJump{From: log.End(), To: min(offset, log.End()+math.MaxInt32)}
	open := log.OpenTransactions()
	if gap.Size() <= 0 || len(open) == 0 {
		return nil
	}
	return w.appendDuringStop(ctx, gapMarkers(log, open, gap, w.manager.config.Clock.Now()))
}

// appendRestored appends the batches that end at or before an offset.
func (w worker) appendRestored(
	ctx context.Context, batches cut.Batches, fed messages.TargetPartition, end int64,
) error {
	out := refiller{fed: fed, write: func(b []byte, _ int32) error { return w.appendDuringStop(ctx, b) }}
	for b, err := range batches {
		if err != nil {
			return cmp.Or(out.flush(), err)
		}
		h, _ := batch.ParseHeader(b)
		if h.LastOffset() >= end {
			break
		}
		if err := out.add(h, b); err != nil {
			return err
		}
	}
	return out.flush()
}

// appendDuringStop appends batches with their offsets. It does without the source what the fetcher would arrange: an
// empty log begins at the first batch, and the leader epoch is at least that of the last.
func (w worker) appendDuringStop(ctx context.Context, batches []byte) error {
	first, _ := batch.ParseHeader(batches)
	if state := w.replica.State(); state.LogStart == state.End {
		why := messages.Removal{Reason: messages.RemovalSourceGap, Detail: "the restored records begin here"}
		if _, _, err := w.replica.RestartAt(ctx, first.BaseOffset, why); err != nil {
			return err
		}
	}

	epoch := w.replica.Log().LatestEpoch()
	for h, b, rest, err := batch.Next(batches); err == nil; h, b, rest, err = batch.Next(rest) {
		epoch = max(epoch, h.LeaderEpoch) // the epochs of two clusters need not be in order
		batch.SetOffsetAndEpoch(b, h.BaseOffset, epoch)
	}
	if epoch > w.replica.State().LeaderEpoch {
		if err := errors.Join(w.requestEpochBump(ctx, epoch), w.awaitEpoch(ctx, epoch)); err != nil {
			return err
		}
	}

	return w.withDiskSlot(ctx, func() error {
		sink := w.newSink(nil)
		_, err := sink.AppendMirror(ctx, sink.State().End, batches)
		return err
	})
}
