package partition

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"kagami/fetch"
	"kagami/fsm"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// scanChunkBytes is how much of a log one step of a header scan covers.
const scanChunkBytes = 64 << 20

// StartFacts holds what is known about a topic when deciding whether its partitions can start
// mirroring without losing records.
type StartFacts struct {
	fsm.Lineage
	Force bool
	// Unknown is set if it could not be checked whether the source is itself mirroring the topic (a
	// mirror loop), and gives the reason. Only partitions with an empty log may then start.
	Unknown string
	// ReturnedFrom is set if a return has just copied the partition to the source, starting at
	// this offset. The source has those records with another leader epoch and other producer IDs.
	ReturnedFrom *int64 `json:"HandedBackFrom,omitempty"`
	// Rewound means that the source has rewound its copy, and so may have records that this log has deleted.
	Rewound bool `json:",omitempty"`
	// KeepBelow is where the logs begin to be comparable, if a start position has left records out of either.
	KeepBelow messages.StartOffsets `json:",omitempty"`
}

// LoopCheckFailure interprets err, the result of checking whether the source is itself mirroring a
// topic (a mirror loop). It returns "" if the start may proceed, and otherwise the reason why it
// may not. A forced start may proceed if the source does not disclose its mirrors, but not after
// any other error.
func LoopCheckFailure(err error, force bool) string {
	if err == nil || (force && errors.Is(err, fetch.ErrLoopUnknown)) {
		return ""
	}
	return err.Error()
}

// truncationPlan describes the records that must be truncated from a partition before mirroring
// can start.
type truncationPlan struct {
	logTail
	offset int64
	why    messages.Removal
}

// planTruncation compares the log with the source's and returns the offset to truncate to, the
// amount of data above that offset, and the reason why the source lacks it. It is used by the dry
// run of a start, by the safety check before a start and by LOG_TRUNCATION.
func (w worker) planTruncation(ctx context.Context, facts StartFacts) (truncationPlan, error) {
	log := w.replica.Log()
	limit := w.replica.State().End
	if limit == 0 {
		why := messages.Removal{Reason: messages.RemovalStopMarkers, Detail: "the log is empty"}
		return truncationPlan{why: why}, nil
	}
	if facts.Unknown != "" {
		return truncationPlan{}, errors.New(facts.Unknown)
	}

	failback := facts.IsFailback(w.tp.Partition)
	lastMirrorEpoch := facts.Source.At(w.tp.Partition)
	if failback && lastMirrorEpoch != messages.NoEpoch {
		limit = epochEndOffset(log, lastMirrorEpoch)
	}
	if facts.ReturnedFrom != nil {
		limit = min(limit, *facts.ReturnedFrom)
	}
	if w.mayPrecedeReversal() {
		limit = log.LogStart()
	}

	prefix, err := w.manager.config.Source.CommonPrefix(ctx, w.mirror, w.tp, w.newSink(nil), limit)
	if err != nil {
		return truncationPlan{}, err
	}

	plan := truncationPlan{offset: prefix.End}
	own := facts.Own.At(w.tp.Partition)
	if !prefix.Proven {
		// The common prefix is based only on leader epochs, not on record contents, and unrelated logs
		// can have the same epochs. Keep only the records of epochs that are known to have been
		// mirrored.
		plan.offset = min(plan.offset, epochEndOffset(log, max(lastMirrorEpoch, own)))
	}

	sharedEnd := plan.offset
	startPosition := facts.KeepBelow.At(w.tp.Partition)
	lacksRewoundRecords := failback && facts.Rewound && max(prefix.SourceStart, startPosition) < log.LogStart()
	if plan.offset <= log.LogStart() || lacksRewoundRecords {
		// The truncation removes every local record, so plan.offset is where fetching restarts.
		// Restart no later than the source's log start offset. Otherwise the copy would lack source
		// records that local retention has already deleted.
		plan.offset = min(plan.offset, prefix.SourceStart)
	}
	if startPosition <= prefix.SourceEnd {
		plan.offset = max(plan.offset, min(startPosition, w.replica.State().End))
	}

	if plan.logTail, err = scanTail(w.replica, plan.offset, own); err != nil {
		return plan, err
	}

	lacks := fmt.Sprintf("the source lacks %s from offset %d",
		plural.Count(plan.dataRecords, "record"), max(plan.offset, log.LogStart()))
	plan.why = messages.Removal{Reason: messages.RemovalLocalRecords}
	switch {
	case plan.onlyStopMarkers:
		plan.why = messages.Removal{Reason: messages.RemovalStopMarkers, Detail: "no data record is removed"}
	case facts.ReturnedFrom != nil:
		plan.why = messages.Removal{
			Reason: messages.RemovalReturn,
			Detail: "the records were returned to the source and are mirrored from there",
		}
	case lacksRewoundRecords && sharedEnd > log.LogStart():
		plan.why = messages.Removal{
			Reason:   messages.RemovalFailback,
			LostFrom: sharedEnd,
			Detail: fmt.Sprintf("failback with last mirror epoch %d: the whole log is copied again, because the "+
				"rewound source has older records; it lacks only those from offset %d", lastMirrorEpoch, sharedEnd),
		}
	case failback:
		plan.why = messages.Removal{
			Reason: messages.RemovalFailback,
			Detail: fmt.Sprintf("failback with last mirror epoch %d: %s", lastMirrorEpoch, lacks),
		}
	case own == messages.NoEpoch:
		plan.why.Detail = lacks + ", which were not mirrored from it"
	case plan.offset < epochEndOffset(log, own):
		plan.why.Detail = lacks + ", including records that were mirrored earlier"
	default:
		plan.why.Detail = lacks + ", which clients wrote here after the failover or its rollback appended again"
	}
	return plan, nil
}

// epochEndOffset returns the end offset of the log's latest leader epoch that does not exceed the
// given one, or 0 if there is none.
func epochEndOffset(log persistence.Log, epoch int32) int64 {
	if _, end, found := log.EpochEndOffset(epoch); found && epoch != messages.NoEpoch {
		return end
	}
	return 0
}

// logTail summarizes the batches from an offset to the log end.
type logTail struct {
	records, bytes int64 // totals for all batches, including control batches
	dataRecords    int64
	// onlyStopMarkers is set if the range has no data records, and no COMMIT markers other than those that a
	// failover wrote. It can have other control records.
	onlyStopMarkers bool
}

// scanTail summarizes the log from offset on. A COMMIT marker with a leader epoch above lastMirrorEpoch was not
// mirrored. If no data precedes it in the range, a stop wrote it, unless it commits records that clients wrote here.
func scanTail(replica Replica, offset int64, lastMirrorEpoch int32) (logTail, error) {
	tail := logTail{}
	mirroredCommit := false
	log := replica.Log()
	committers := map[int64]bool{} // the producers with a COMMIT marker that was not mirrored
	end := log.End()
	for at := max(offset, log.LogStart()); at < end; {
		next, err := visitHeaders(log, at, end, scanChunkBytes, func(h batch.Header, control []byte) error {
			records := min(int64(h.Records), h.LastOffset()+1-log.LogStart()) // a purge can end within a batch
			tail.records += records
			tail.bytes += int64(h.Size())
			if !h.IsControl() {
				tail.dataRecords += records
				return nil
			}
			switch c, err := batch.ParseControl(control); {
			case h.Records == 0 || (err == nil && c.Type != batch.ControlCommit):
			case lastMirrorEpoch == messages.NoEpoch || h.LeaderEpoch <= lastMirrorEpoch:
				mirroredCommit = true
			default:
				committers[h.ProducerID] = true
			}
			return nil
		})
		if err != nil {
			return tail, fmt.Errorf("scan the log at offset %d: %w", at, err)
		}
		if next <= at {
			break
		}
		at = next
	}

	tail.onlyStopMarkers = tail.dataRecords == 0 && !mirroredCommit
	if !tail.onlyStopMarkers || len(committers) == 0 || offset <= log.LogStart() {
		return tail, nil
	}

	open, err := log.OpenTransactionsAt(offset)
	if err != nil {
		return tail, fmt.Errorf("find the open transactions at offset %d: %w", offset, err)
	}

	mirroredEnd := epochEndOffset(log, lastMirrorEpoch)
	tail.onlyStopMarkers = !slices.ContainsFunc(open, func(t persistence.OpenTransaction) bool {
		return committers[t.ProducerID] && t.FirstOffset >= mirroredEnd
	})
	return tail, nil
}

// controlBytesMax is more than the size of any control batch that Kafka or Kagami writes.
const controlBytesMax = 1024

// visitHeaders visits the batch headers of one chunk of the log below end, and returns the offset after it. For a
// control batch, visit also gets the batch, which it must not retain.
func visitHeaders(
	log persistence.Log, offset, end int64, bytesMax int, visit func(h batch.Header, control []byte) error,
) (next int64, err error) {
	chunk, err := log.Read(offset, bytesMax, end, true)
	if err != nil {
		return offset, err
	}
	defer chunk.Release()
	if chunk.Len == 0 {
		return offset, nil
	}

	var source io.ReaderAt = bytes.NewReader(chunk.Bytes)
	if chunk.File != nil {
		source = io.NewSectionReader(chunk.File, chunk.Pos, int64(chunk.Len))
	}
	buffer := make([]byte, controlBytesMax)
	for pos := 0; pos < chunk.Len; {
		head := buffer[:min(len(buffer), chunk.Len-pos)]
		if _, err := source.ReadAt(head, int64(pos)); err != nil {
			return chunk.NextOffset, fmt.Errorf("read batch header: %w", err)
		}
		h, err := batch.ParseHeader(head)
		if err == nil {
			err = visit(h, head)
		}
		if err != nil {
			return chunk.NextOffset, err
		}
		pos += h.Size()
	}
	return chunk.NextOffset, nil
}

// PlanStart determines what starting the mirror would truncate from the partition given by
// row.Topic and row.Partition, and stores the result in row. It does not change the log.
func (m *Manager) PlanStart(ctx context.Context, mirror string, facts StartFacts, row *messages.PlannedStart) error {
	tp := messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}
	replica, err := m.config.Replica(tp)
	if err != nil {
		return err
	}

	row.LogEnd = replica.State().End
	row.LastMirrorEpoch = facts.Source.At(tp.Partition)
	w := worker{manager: m, replica: replica, tp: tp, mirror: mirror}
	if h := m.Get(tp); h != nil {
		w.lag = h.lag
	}

	plan, err := w.planTruncation(ctx, facts)
	if err != nil {
		return err
	}

	offset, why, refusal := w.newSink(startGrant("", facts.Force)).decideTruncation(plan.offset, plan.why)
	if offset != plan.offset {
		if plan.logTail, err = scanTail(replica, offset, facts.Own.At(tp.Partition)); err != nil {
			return err
		}
	}

	row.TruncateTo = offset
	row.Records = plan.records
	row.Bytes = plan.bytes
	row.DataRecords = plan.dataRecords
	row.Reason = why.Detail
	row.Refused = refusal != nil
	return nil
}
