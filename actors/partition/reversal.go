package partition

// After a reversal, the source has the log's records with other leader epochs and producer IDs, because it got them as
// a target. The log therefore moves to the quarantine, and is refilled from there with the source's bytes. See
// docs/design/reversal.md.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fsm"
	"kagami/fsm/cut"
	"kagami/fsm/feed"
	"kagami/internal/config"
	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// refillBytes is the size of one append of a refill.
const refillBytes = 1 << 20

// fedLog presents the local log as the new source has stored it.
type fedLog struct {
	fetch.LocalLog
	fed messages.TargetPartition
}

func (l fedLog) EpochForOffset(offset int64) int32 { return feed.EpochAt(l.fed.Lineage, offset) }

func (l fedLog) EpochEndOffset(epoch int32) (found int32, end int64, ok bool) {
	end = l.State().End
	for _, e := range l.fed.Lineage {
		if e.Epoch > epoch {
			return found, min(end, e.Start), ok
		}
		found = e.Epoch
		ok = true
	}
	return found, end, ok
}

func (l fedLog) ReadBatches(offset int64, maxBytes int) ([]byte, error) {
	batches, err := l.LocalLog.ReadBatches(offset, maxBytes)
	if err == nil {
		batches, _, err = feed.Rewrite(l.fed, batches)
	}
	return batches, err
}

// fedPartition returns how the source got the partition's batches. The lineage is empty if it got none.
func (w worker) fedPartition(r messages.TopicReversal) messages.TargetPartition {
	if int(w.tp.Partition) >= len(r.Fed) {
		return messages.TargetPartition{}
	}
	return r.Fed[w.tp.Partition]
}

// replaceLog performs LOG_TRUNCATION after a reversal. It can be repeated, because it appends nothing.
func (w worker) replaceLog(ctx context.Context, work uint32, r messages.TopicReversal, grant *removalGrant) fsm.Input {
	source := w.manager.config.Source
	sink := w.newSink(grant)
	state := w.replica.State()
	if _, err := source.SourceEpoch(ctx, w.mirror, w.tp); err != nil { // it also checks the topic ID
		return failureInput(work, "find the topic on the source", err)
	}

	fed := w.fedPartition(r)
	limit := state.End
	if len(fed.Lineage) == 0 {
		limit = state.LogStart
	}

	shared, err := source.CommonPrefix(ctx, w.mirror, w.tp, fedLog{LocalLog: sink, fed: fed}, limit)
	if err != nil {
		return failureInput(work, "compare the log with the source", err)
	}

	// A refill must not leave out records that the source has, or bring back those that its cleaner has removed.
	refills := shared.Proven && state.LogStart <= shared.SourceStart && !w.isCompacted()
	restartAt := min(state.LogStart, shared.SourceStart)
	invariant.Reached("partition.replaceLog.before")
	var lost fetch.Truncation
	if from := max(shared.End, state.LogStart); from < state.End { // as after a promotion
		lost, err = sink.truncateInTurn(ctx, from, unsentRemoval(fed, from, shared.SourceEnd))
	}
	if err == nil && w.replica.State().End > restartAt {
		_, err = sink.truncateInTurn(ctx, restartAt, messages.Removal{
			Reason: messages.RemovalReversal,
			Detail: reversalDetail(r, refills),
		})
	}
	if err != nil {
		return failureInput(work, "truncate", err)
	}
	return fsm.Truncated{Work: work, Truncation: fsm.Truncation(lost)}
}

// unsentRemoval describes the removal of the records from an offset on, which were not found on a promoted target.
// Without a lineage none can be found, although a former source still has those that were copied from it.
func unsentRemoval(fed messages.TargetPartition, from, sourceEnd int64) messages.Removal {
	r := messages.Removal{Reason: messages.RemovalFailback}
	if len(fed.Lineage) == 0 {
		r.LostFrom = min(fed.DivergedAt, sourceEnd)
	}
	r.Detail = fmt.Sprintf("the source lacks the records from offset %d, because it took over before it had got them",
		max(from, r.LostFrom))
	return r
}

// topicStart returns the zero value if the topic has been deleted.
func (w worker) topicStart() metadata.TopicStart {
	if t := w.manager.image.Load().Topic(w.tp.Topic); t != nil {
		return t.Start
	}
	return metadata.TopicStart{}
}

// mayPrecedeReversal reports whether the log has had no complete copy since a reversal. A stop may then have kept the
// former source's bytes, of which some can look like the present source's.
func (w worker) mayPrecedeReversal() bool {
	return w.lag != nil && w.topicStart().Reversal != nil && w.lag.Snapshot().Progress.CoveredAt == 0
}

func (w worker) isCompacted() bool {
	t := w.manager.image.Load().Topic(w.tp.Topic)
	return t == nil || slices.Contains(config.TopicValues(t.Configs, nil).List(config.CleanupPolicy), "compact")
}

// refill appends the rest of the log that a reversal has replaced. After any trouble it leaves that to the fetcher,
// which also compares the last batch with the source's.
func (w worker) refill(ctx context.Context) {
	start := w.topicStart()
	if !start.ByReversal() || !w.lag.Snapshot().Progress.Replacement.Reversed {
		return
	}

	sink := w.newSink(nil)
	detail := reversalDetail(*start.Reversal, true)
	end := sink.State().End
	entry, batches := w.replica.Quarantined(end, func(e messages.QuarantineEntry) bool {
		return e.Reason == messages.RemovalReversal && e.Detail == detail
	})
	if entry.StartOffset > end { // its first segments have been evicted
		return
	}

	err := w.refillFrom(ctx, sink, batches, w.fedPartition(*start.Reversal))
	reached := w.replica.State().End
	fields := []zap.Field{
		zap.String(messages.FieldTopic, w.tp.Topic), zap.Int32(messages.FieldPartition, w.tp.Partition),
		zap.Int64("from", end), zap.Int64("to", reached),
	}
	if err != nil {
		w.manager.config.Log.Warn("stopped refilling the log from the quarantine; the rest comes from the source",
			append(fields, zap.Error(err))...)
	} else if reached > end {
		w.manager.config.Log.Info("refilled the log from the quarantine", fields...)
	}
}

// refillFrom appends batches for as long as they follow the log without a gap.
func (w worker) refillFrom(
	ctx context.Context, sink *replicaSink, batches cut.Batches, fed messages.TargetPartition,
) error {
	out := refiller{fed: fed, write: func(b []byte, epoch int32) error {
		state := w.replica.State()
		switch t := w.manager.image.Load().Topic(w.tp.Topic); {
		case t == nil || t.Desired != messages.DesiredActive:
			return errors.New("the topic is no longer active")
		case epoch > state.LeaderEpoch:
			return errors.New("the local leader epoch must be raised first")
		}
		_, err := sink.AppendMirror(ctx, state.End, b)
		return err
	}}
	next := w.replica.State().End
	for b, err := range batches {
		if err != nil {
			return err
		}
		// Eviction can remove segments during the refill.
		h, _ := batch.ParseHeader(b)
		leavesGap := h.BaseOffset-h.Hole() > next
		overlaps := h.BaseOffset < next && w.replica.State().LogStart < next
		if leavesGap || overlaps {
			return fmt.Errorf("the batch at offset %d does not follow offset %d", h.BaseOffset, next)
		}
		if err := out.add(h, b); err != nil {
			return err
		}
		next = h.LastOffset() + 1
	}
	return out.flush()
}

// refiller collects quarantined batches into appends, and rewrites them as fed says.
type refiller struct {
	fed     messages.TargetPartition
	write   func(batches []byte, lastEpoch int32) error
	pending []byte
}

func (r *refiller) add(h batch.Header, b []byte) (err error) {
	// The batches of an offset jump are appended together.
	if h.BeginsJump() || (len(r.pending) >= refillBytes && h.Hole() == 0) {
		err = r.flush()
	}
	r.pending = append(r.pending, b...)
	return err
}

func (r *refiller) flush() error {
	for rest := r.pending; len(rest) > 0; {
		batches, last, err := feed.Rewrite(r.fed, rest)
		if err == nil {
			err = r.write(batches, last.LeaderEpoch)
		}
		if err != nil {
			return err
		}
		rest = rest[len(batches):]
		invariant.Reached("partition.refill.after")
	}
	r.pending = nil // the replica may keep the buffer
	return nil
}
