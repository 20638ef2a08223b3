package partition

import (
	"context"
	"errors"
	"fmt"

	"kagami/fetch"
	"kagami/fsm"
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
	// HandedBackFrom is set if a handback has just copied the partition to the source, starting at
	// this offset. The source has those records with another leader epoch and other producer IDs.
	HandedBackFrom *int64 `json:",omitempty"`
}

// LoopCheckFailure interprets err, the result of checking whether the source is itself mirroring a
// topic (a mirror loop). It returns "" if the start may proceed, and otherwise the reason why it
// may not. A forced start may proceed if the source does not disclose its mirrors, but not after
// any other error.
func LoopCheckFailure(err error, force bool) string {
	if err == nil || force && errors.Is(err, fetch.ErrLoopUnknown) {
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
	log, limit := w.replica.Log(), w.replica.State().End
	if limit == 0 {
		return truncationPlan{why: messages.Removal{Reason: messages.RemovalStopMarkers, Detail: "the log is empty"}}, nil
	}
	if facts.Unknown != "" {
		return truncationPlan{}, errors.New(facts.Unknown)
	}
	failback, lastMirrorEpoch := facts.IsFailback(w.tp.Partition), facts.Source.At(w.tp.Partition)
	if failback && lastMirrorEpoch != messages.NoEpoch {
		limit = epochEndOffset(log, lastMirrorEpoch)
	}
	if facts.HandedBackFrom != nil {
		limit = min(limit, *facts.HandedBackFrom)
	}
	prefix, err := w.manager.config.Source.CommonPrefix(ctx, w.mirror, w.tp, w.newSink(nil), limit)
	if err != nil {
		return truncationPlan{}, err
	}
	plan, own := truncationPlan{offset: prefix.End}, facts.Own.At(w.tp.Partition)
	if !prefix.Proven {
		// The common prefix is based only on leader epochs, not on record contents, and unrelated logs
		// can have the same epochs. Keep only the records of epochs that are known to have been
		// mirrored.
		plan.offset = min(plan.offset, epochEndOffset(log, max(lastMirrorEpoch, own)))
	}
	if plan.offset <= log.LogStart() {
		// The truncation removes every local record, so plan.offset is where fetching restarts.
		// Restart no later than the source's log start offset. Otherwise the copy would lack source
		// records that local retention has already deleted.
		plan.offset = min(plan.offset, prefix.SourceStart)
	}
	if plan.logTail, err = scanTail(w.replica, plan.offset); err != nil {
		return plan, err
	}
	lacks := fmt.Sprintf("the source lacks %d record(s) from offset %d", plan.dataRecords, max(plan.offset, log.LogStart()))
	plan.why = messages.Removal{Reason: messages.RemovalLocalRecords}
	switch {
	case plan.onlyStopMarkers:
		plan.why = messages.Removal{Reason: messages.RemovalStopMarkers, Detail: "no data record is removed"}
	case facts.HandedBackFrom != nil:
		plan.why = messages.Removal{Reason: messages.RemovalHandback, Detail: "the records were handed back to the source and are mirrored from there"}
	case failback:
		plan.why = messages.Removal{Reason: messages.RemovalFailback, Detail: fmt.Sprintf("failback with last mirror epoch %d: %s", lastMirrorEpoch, lacks)}
	case own == messages.NoEpoch:
		plan.why.Detail = lacks + ", which were not mirrored from it"
	case plan.offset < epochEndOffset(log, own):
		plan.why.Detail = lacks + ", including records that were mirrored earlier"
	default:
		plan.why.Detail = lacks + ", which clients wrote here after the failover"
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
	// onlyStopMarkers is set if the range has neither data records nor COMMIT markers. It can have
	// other control records, such as the ABORT markers that a failover writes.
	onlyStopMarkers bool
}

func scanTail(replica Replica, offset int64) (logTail, error) {
	var tail logTail
	var markers []int64
	log := replica.Log()
	for at, end := max(offset, log.LogStart()), log.End(); at < end; {
		next, err := visitHeaders(log, at, func(h batch.Header) {
			tail.records += int64(h.Records)
			tail.bytes += int64(h.Size())
			if !h.IsControl() {
				tail.dataRecords += int64(h.Records)
			} else if tail.dataRecords == 0 && h.Records > 0 {
				markers = append(markers, h.BaseOffset)
			}
		})
		if err != nil {
			return tail, fmt.Errorf("scan the log at offset %d: %w", at, err)
		}
		if next <= at {
			break
		}
		at = next
	}
	for _, at := range markers {
		b, err := persistence.ReadBatches(log, at, 1, log.End())
		if err != nil {
			return tail, err
		}
		if control, err := batch.ParseControl(b); err != nil || control.Type == batch.ControlCommit {
			return tail, err
		}
	}
	tail.onlyStopMarkers = tail.dataRecords == 0
	return tail, nil
}

// visitHeaders visits the batch headers of one chunk of the log and returns the offset after it.
func visitHeaders(log persistence.Log, offset int64, visit func(batch.Header)) (next int64, err error) {
	chunk, err := log.Read(offset, scanChunkBytes, log.End(), true)
	if err != nil {
		return offset, err
	}
	defer chunk.Release()
	if chunk.Len == 0 {
		return offset, nil
	}
	head := make([]byte, batch.HeaderSize)
	for pos := int64(0); pos < int64(chunk.Len); {
		switch {
		case chunk.File != nil:
			_, err = chunk.File.ReadAt(head, chunk.Pos+pos)
		case int(pos)+batch.HeaderSize > len(chunk.Bytes):
			err = errors.New("batch is incomplete")
		default:
			copy(head, chunk.Bytes[pos:])
		}
		if err != nil {
			return chunk.NextOffset, fmt.Errorf("read batch header: %w", err)
		}
		h, err := batch.ParseHeader(head)
		if err != nil {
			return chunk.NextOffset, err
		}
		visit(h)
		pos += int64(h.Size())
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
	row.LogEnd, row.LastMirrorEpoch = replica.State().End, facts.Source.At(tp.Partition)
	w := worker{manager: m, replica: replica, tp: tp, mirror: mirror}
	plan, err := w.planTruncation(ctx, facts)
	if err != nil {
		return err
	}
	offset, why, refusal := w.newSink(&removalGrant{force: facts.Force}).decideTruncation(plan.offset, plan.why)
	if offset != plan.offset {
		if plan.logTail, err = scanTail(replica, offset); err != nil {
			return err
		}
	}
	row.TruncateTo, row.Records, row.Bytes, row.DataRecords = offset, plan.records, plan.bytes, plan.dataRecords
	row.Reason, row.Refused = why.Detail, refusal != nil
	return nil
}
