package partition

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence"
)

// replicaSink is the fetch.Sink through which a fetch worker writes to the local replica. Before it
// truncates the log or advances the log start offset, it asks [fsm.DecideRemoval] whether the
// records may be removed.
type replicaSink struct {
	worker
	// grant describes the operator's start or recover request that is being executed, which may
	// permit the removal of records. It is nil if there is no such request.
	grant *removalGrant
	// generation is the replica's generation as of the last State call. The replica changes its
	// generation when the log is truncated, is closed to appends or gets a new leader. Every append
	// carries this field, so that batches fetched before such a change are rejected. RestartAt
	// updates the field, because the fetcher itself requested that change and must be able to go on
	// appending.
	generation atomic.Int64
	// removalTook is how long the replica needed for the last removal, in nanoseconds.
	removalTook atomic.Int64
}

var _ fetch.Sink = (*replicaSink)(nil)

// removalGrant describes the operator's start or recover request on whose behalf records are
// removed from the log.
type removalGrant struct {
	principal string
	hold      messages.Hold // the one hold that the request overrides, or empty
	expired   atomic.Bool
}

// startGrant returns the grant of a start. With --force, it may remove the records that only this cluster has.
func startGrant(principal string, force bool) *removalGrant {
	if force {
		return &removalGrant{principal: principal, hold: messages.HoldLocalRecords}
	}
	return &removalGrant{principal: principal}
}

func (w worker) newSink(grant *removalGrant) *replicaSink {
	return &replicaSink{worker: w, grant: grant}
}

// facts returns the settings that concern removals.
func (s *replicaSink) facts() (facts fsm.RemovalFacts) {
	image := s.manager.image.Load()
	if t := image.Topic(s.tp.Topic); t != nil {
		facts.FollowUnclean = config.TopicValues(t.Configs, nil).Bool(config.MirrorSupportUncleanElection)
	}
	if m := image.Mirror(s.mirror); m != nil {
		facts.FollowLogStart = config.MirrorValues(m.Configs).Bool(config.MirrorLogStartFollow)
	}
	return facts
}

// decideRemoval decides whether records may be removed from the log, and sets why.Principal if an
// operator requested the removal. It returns a *messages.HoldError if the partition must instead
// fail and wait for an operator.
func (s *replicaSink) decideRemoval(why *messages.Removal, compacted bool) (fsm.RemovalAction, error) {
	facts := s.facts()
	facts.Compacted = compacted
	action, hold := fsm.DecideRemoval(why.Reason, facts)
	if s.grant != nil && !s.grant.expired.Load() {
		why.Principal = s.grant.principal
		facts.Force = hold != "" && hold == s.grant.hold
		action, hold = fsm.DecideRemoval(why.Reason, facts)
	}
	if hold != "" {
		return action, &messages.HoldError{Hold: hold, Detail: why.Detail}
	}
	return action, nil
}

// decideTruncation asks fsm.DecideRemoval whether the log may be truncated to offset, and returns
// the offset and reason to use. It returns an error if the truncation is not allowed, and offset 0
// if the entire log must be removed and copied again.
func (s *replicaSink) decideTruncation(offset int64, why messages.Removal) (int64, messages.Removal, error) {
	state := s.replica.State()
	isWithinLog := state.LogStart < offset && offset < state.End
	compacted := isWithinLog && s.replica.TruncationNeedsRecopy(offset)

	action, err := s.decideRemoval(&why, compacted)
	if action == fsm.RemoveLog {
		why.Detail = fmt.Sprintf("the whole log is copied again, because a truncation to offset %d (%s) reaches into "+
			"a compacted range", offset, why.Reason)
		if !isCopiedAgain(why.Reason) {
			why.LostFrom = max(why.LostFrom, offset)
		}
		offset = 0
		why.Reason = messages.RemovalRecopy
	}
	return offset, why, err
}

// State implements [fetch.LocalLog].
func (s *replicaSink) State() fetch.LocalState {
	st := s.replica.State()
	s.generation.Store(st.Generation)
	local := fetch.LocalState{
		LogStart:      dueStart(s.replica, s.lag, st),
		HighWatermark: st.HighWatermark,
		End:           st.End,
		LeaderEpoch:   st.LeaderEpoch,
		LatestEpoch:   s.replica.Log().LatestEpoch(),
	}

	// The source has none of the batches, not even the last.
	if s.lag != nil && st.End > st.LogStart && s.lag.GapEnd() == st.End {
		local.LogStart = st.End
		local.LatestEpoch = messages.NoEpoch
	}
	local.Retained = local.LogStart - st.LogStart
	return local
}

// EpochEndOffset implements [fetch.LocalLog].
func (s *replicaSink) EpochEndOffset(epoch int32) (int32, int64, bool) {
	return s.replica.Log().EpochEndOffset(epoch)
}

// EpochForOffset implements [fetch.LocalLog].
func (s *replicaSink) EpochForOffset(offset int64) int32 {
	return s.replica.Log().EpochForOffset(offset)
}

// ReadBatches implements [fetch.LocalLog].
func (s *replicaSink) ReadBatches(offset int64, maxBytes int) ([]byte, error) {
	log := s.replica.Log()
	return persistence.ReadBatches(log, offset, maxBytes, log.End())
}

// AppendMirror implements [fetch.SinkWriter].
func (s *replicaSink) AppendMirror(ctx context.Context, at int64, batches []byte) (fetch.Appended, error) {
	now := s.manager.config.Clock.Now()
	s.transactions.note(s.replica.Log(), batches, now)
	s.rewinds.appendedAt.Store(now.UnixMilli())
	info, err := s.replica.AppendMirrorAt(ctx, s.generation.Load(), at, batches)
	if err != nil {
		return fetch.Appended{}, sinkError(err)
	}
	return fetch.Appended{End: info.End}, nil
}

// Truncate implements [fetch.SinkWriter].
func (s *replicaSink) Truncate(ctx context.Context, offset int64, why messages.Removal) (fetch.Truncation, error) {
	defer s.replica.SuspendCleanup()()
	validEnd := int64(math.MaxInt64)
	if !isCopiedAgain(why.Reason) {
		validEnd = s.endAfterTruncation(offset)
	}
	offset, why, err := s.decideTruncation(offset, why)
	if err != nil {
		return fetch.Truncation{}, err
	}
	endOffset := s.endAfterTruncation(offset)
	replaced := s.replacementAfter(why.Reason, endOffset, validEnd)
	return s.clampAndRemove(ctx, endOffset, replaced, func() (persistence.Truncation, error) {
		return s.replica.Truncate(ctx, offset, why)
	})
}

// endAfterTruncation returns the start of the batch that contains an offset.
func (s *replicaSink) endAfterTruncation(offset int64) int64 {
	if plan, err := s.replica.Log().PlanTruncation(offset); err == nil {
		return min(offset, plan.From)
	}
	return offset
}

// clampAndRemove calls remove, which moves the log end to endOffset. It lowers committed group
// offsets to endOffset first, so that a crash makes consumers repeat records rather than skip
// them. It lowers them again afterwards to cover commits that arrived during the removal. The
// offsets of replaced records stay, because those return.
func (s *replicaSink) clampAndRemove(
	ctx context.Context, endOffset int64, replaced messages.Replacement, remove func() (persistence.Truncation, error),
) (fetch.Truncation, error) {
	s.setReplacement(replaced)
	state := s.replica.State()
	shortens := s.manager.config.ClampOffsets != nil && endOffset < state.End && state.Mode != messages.ModeWritable
	endOffset = max(endOffset, replaced.End)
	if shortens {
		if err := s.clampGroupOffsets(ctx, endOffset); err != nil {
			return fetch.Truncation{}, err
		}
	}

	began := s.manager.config.Clock.Now()
	truncation, err := remove()
	s.removalTook.Store(int64(s.manager.config.Clock.Now().Sub(began)))
	s.noteTruncation()
	if end := s.replica.State().End; end < replaced.End {
		// The replacement is set again, because a fetch may have found the former log caught up meanwhile.
		s.lag.Update(s.manager.config.Clock.Now(), func(p *messages.Progress) {
			p.Replacement = replaced
			p.End = end
			p.CompleteAt = 0
		})
	}

	if shortens && endOffset < state.End && err == nil {
		if err := s.clampGroupOffsets(ctx, endOffset); err != nil {
			s.manager.config.Log.Warn("cannot lower group offsets after a truncation; "+
				"groups that committed during it may skip records",
				zap.String(messages.FieldTopic, s.tp.Topic),
				zap.Int32(messages.FieldPartition, s.tp.Partition), zap.Error(err))
		}
	}
	return fetch.Truncation(truncation), sinkError(err)
}

// clampStopGrace is the longest that lowering the committed group offsets may delay a failover.
const clampStopGrace = time.Second

// clampGroupOffsets lowers committed group offsets to endOffset. It gives up if the topic is being
// stopped or was deleted, so that an unavailable group coordinator cannot block a failover.
func (s *replicaSink) clampGroupOffsets(ctx context.Context, endOffset int64) error {
	ctx, cancel := context.WithCancel(ctx)
	watched := make(chan struct{})
	defer func() {
		cancel()
		<-watched
	}()
	go func() {
		defer close(watched)
		for s.manager.config.Clock.Sleep(ctx, clampStopGrace) == nil {
			if t := s.manager.image.Load().Topic(s.tp.Topic); t == nil || t.Desired == messages.DesiredStopped {
				cancel()
			}
		}
	}()
	return s.manager.config.ClampOffsets(ctx, groups.Clamp{
		Topic:     s.tp.Topic,
		Partition: s.tp.Partition,
		End:       endOffset,
		// The records can return with other leader epochs, which a consumer would take for a truncation.
		ForgetEpochs: s.lag.Snapshot().Progress.Replacement.Since != 0,
	})
}

// RestartAt implements [fetch.SinkWriter].
func (s *replicaSink) RestartAt(
	ctx context.Context, offset int64, why messages.Removal,
) (_ fetch.Truncation, err error) {
	state := s.replica.State()
	hasRecords := state.LogStart < state.End
	if why.Reason == messages.RemovalSourceGap && hasRecords && s.neverCopied(offset) {
		why = messages.Removal{
			Reason: messages.RemovalLocalRecords,
			Detail: why.Detail + ", because its start position has left out the records that this cluster has",
		}
	}

	if action, err := s.decideRemoval(&why, false); action == fsm.KeepRecords {
		return fetch.Truncation{}, err
	}
	if why.Reason == messages.RemovalSourceGap {
		if end := s.replica.State().End; offset < end {
			defer s.rewinds.firstStart.Store(end)
		}
		// A target cannot keep what precedes a gap.
		if s.facts().FollowLogStart || s.manager.image.Load().Target(s.mirror).Feeds() {
			early := s.findEarly(offset, offset)
			defer func() {
				if err == nil {
					s.noteEarly(early)
				}
			}()
		}
		if skipped, err := s.skipGap(ctx, offset); skipped || err != nil {
			s.transactions.skippedAt.Store(s.manager.config.Clock.Now().UnixMilli())
			return fetch.Truncation{From: offset, To: offset}, sinkError(err)
		}
	}

	replaced := s.replacementAfter(why.Reason, 0, math.MaxInt64)
	return s.clampAndRemove(ctx, offset, replaced, func() (persistence.Truncation, error) {
		truncation, generation, err := s.replica.RestartAt(ctx, offset, why)
		if err == nil {
			s.generation.Store(generation)
			s.transactions.skippedAt.Store(s.manager.config.Clock.Now().UnixMilli())
		}
		return truncation, err
	})
}

// neverCopied reports whether a start position explains that the source's log starts at offset. The source has
// then not deleted the records below it.
func (s *replicaSink) neverCopied(offset int64) bool {
	start := s.manager.image.Load().Topic(s.tp.Topic).StartOffsets().At(s.tp.Partition)
	return start > 0 && offset <= start
}

// ExpiredBelow implements [fetch.Sink].
func (s *replicaSink) ExpiredBelow(sourceStart, sourceEnd int64) int64 {
	return s.replica.ExpiredBelow(sourceStart, sourceEnd)
}

// RaiseLogStart implements [fetch.SinkWriter].
func (s *replicaSink) RaiseLogStart(ctx context.Context, offset int64, why messages.Removal) error {
	s.replica.SetSourceLogStart(offset)
	if action, err := s.decideRemoval(&why, false); action == fsm.KeepRecords || s.neverCopied(offset) {
		return err
	}
	allowed := min(offset, s.replica.RetainFrom())
	err := sinkError(s.followLogStart(ctx, allowed, why))
	if err == nil && allowed < offset {
		return fetch.ErrRetained
	}
	return err
}

// sinkError wraps err in ErrNotLeader if err only means that the fetch worker's view of the log is
// outdated: the log end has moved, or the partition has become writable. It returns other errors
// unchanged.
func sinkError(err error) error {
	if errors.Is(err, replica.ErrNotLogEnd) || errors.Is(err, replica.ErrWritable) {
		return fmt.Errorf("%w: %w", messages.ErrNotLeader, err)
	}
	return err
}
