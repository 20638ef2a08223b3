package history

import (
	"fmt"
	"slices"

	"kagami/actors/coordinator"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
	"kagami/messages/batch"
)

// stateReplay replays a partition of __mirror_state and extracts the events of one mirror.
type stateReplay struct {
	mirror      string
	shard       *mirrorstate.Shard
	since       map[messages.TopicPartition]int64 // when each partition entered its state, in Unix ms
	seenMirrors map[string]struct{}               // names of all mirrors that appear in the records replayed so far

	unreadable      int // number of records whose key cannot be decoded
	firstUnreadable error

	// mayLackRecords is set while records before the next batch may have expired. completeFrom is the Unix time in
	// milliseconds from which the state of every partition is known nevertheless, or 0.
	mayLackRecords bool
	completeFrom   int64
	recorded       map[messages.TopicPartition]bool
}

func newStateReplay(mirror string, seenMirrors map[string]struct{}) *stateReplay {
	return &stateReplay{
		mirror: mirror, shard: mirrorstate.NewShard(0), seenMirrors: seenMirrors,
		since: map[messages.TopicPartition]int64{}, recorded: map[messages.TopicPartition]bool{},
	}
}

// freeze returns the states replayed so far. The replay continues with empty states, so that later records cannot
// change the result.
func (s *stateReplay) freeze() *stateReplay {
	frozen := &stateReplay{mirror: s.mirror, shard: s.shard, since: s.since}
	s.shard = mirrorstate.NewShard(0)
	s.since = map[messages.TopicPartition]int64{}
	return frozen
}

// apply replays one batch and returns its events for the mirror. Like the coordinator, it
// continues past records that cannot be decoded.
func (s *stateReplay) apply(b []byte) ([]Event, error) {
	var out []Event
	for rec, err := range batch.Records(b) {
		if err != nil {
			return out, err
		}
		r, err := coordinator.DecodeStateRecord(rec)
		if err != nil {
			out = append(out, s.reportDamagedRecord(rec, r.Mirror, err)...)
			continue
		}
		s.seenMirrors[r.Mirror] = struct{}{}
		if r.Mirror != s.mirror {
			continue
		}
		template := newEvent("", LogStates, s.mirror, rec.Timestamp, rec.Offset)
		template.Cause = r.Cause
		template.By.Principal = r.Principal
		template.By.RequestID = r.RequestID
		switch r.Kind {
		case mirrorstate.RecordState:
			out = append(out, s.applyStateRecord(r, template))
		case mirrorstate.RecordEpochs:
			out = append(out, s.applyEpochsRecord(r, template)...)
		case mirrorstate.RecordHistory, mirrorstate.RecordAudit:
		case mirrorstate.RecordPoint:
			template.Kind = KindPoint
			template.Detail = r.Cause
			template.Cause = ""
			if r.Cause != "" {
				out = append(out, template)
			}
		case mirrorstate.RecordStatesTombstone, mirrorstate.RecordEpochsTombstone:
			template.Kind = KindTombstone
			template.Detail = "all states"
			if r.Kind == mirrorstate.RecordEpochsTombstone {
				template.Detail = "all last mirror epochs"
			} else {
				clear(s.since)
			}
			if err := s.shard.Apply(r); err != nil {
				return out, err
			}
			out = append(out, template)
		}
	}
	return out, nil
}

// reportDamagedRecord returns an event for an undecodable record of this mirror. If even the
// mirror name is unreadable, it only counts the record, and the audit prints the count at the end.
func (s *stateReplay) reportDamagedRecord(rec batch.Record, mirror string, err error) []Event {
	switch mirror {
	case s.mirror:
		e := newEvent(KindDamaged, LogStates, s.mirror, rec.Timestamp, rec.Offset)
		e.Error = err.Error()
		return []Event{e}
	case "":
		s.unreadable++
		if s.unreadable == 1 {
			s.firstUnreadable = fmt.Errorf("offset %d: %w", rec.Offset, err)
		}
	}
	return nil
}

func (s *stateReplay) applyStateRecord(r mirrorstate.Record, e Event) Event {
	tp := r.Partition
	e.Topic = tp.Topic
	e.Partition = tp.Partition
	e.LeaderEpoch = r.State.LeaderEpoch
	e.Command = recoveryOf(e)
	isFirstState := r.State.State == messages.StateLogTruncation && r.State.Previous == messages.StateUnknown
	if s.mayLackRecords && !s.recorded[tp] && !isFirstState {
		s.completeFrom = max(s.completeFrom, e.Millis)
	}
	s.recorded[tp] = true
	before := s.shard.Get(s.mirror, tp, r.Created)
	if err := s.shard.Apply(r); err != nil {
		e.Kind = KindDamaged
		e.Error = err.Error()
		delete(s.since, tp)
		return e
	}
	now := s.shard.Get(s.mirror, tp, r.Created)
	e.Kind = KindTransition
	e.From = before.State.String()
	e.To = now.State.String()
	e.Attempt = now.RetryAttempt
	failedAgain := now.State == messages.StateFailed && now.RetryAttempt > before.RetryAttempt
	if before.State == now.State && !failedAgain {
		e.Kind = KindNote
	} else {
		s.since[tp] = e.Millis
		e.Stop = now.StopRecord()
	}
	if e.Stop != nil {
		e.progress = new(now.Progress)
	}
	if now.State == messages.StateFailed || now.Error != before.Error {
		e.Error = now.Error
	}
	truncated := now.TruncatedRecords > 0 || now.TruncatedFrom != messages.NoOffset
	truncationChanged := now.TruncatedRecords != before.TruncatedRecords || now.TruncatedFrom != before.TruncatedFrom ||
		now.TruncatedTo != before.TruncatedTo
	if truncated && truncationChanged {
		e.Truncation = &Truncation{
			Records: now.TruncatedRecords - before.TruncatedRecords, Bytes: now.TruncatedBytes - before.TruncatedBytes,
			From: now.TruncatedFrom, To: now.TruncatedTo,
			TotalRecords: now.TruncatedRecords, TotalBytes: now.TruncatedBytes,
		}
	}
	if now.GapFrom != messages.NoOffset && (now.GapFrom != before.GapFrom || now.GapTo != before.GapTo) {
		e.Gap = &Gap{From: now.GapFrom, To: now.GapTo}
		if now.GapAtMillis > 0 {
			e.Gap.Time = FormatTime(now.GapAtMillis)
		}
	}
	return e
}

// applyEpochsRecord returns an event for each last mirror epoch that changed. The record always holds the
// epochs of the entire mirror.
func (s *stateReplay) applyEpochsRecord(r mirrorstate.Record, template Event) []Event {
	before := s.shard.Epochs(s.mirror)
	_ = s.shard.Apply(r) // Applying a decoded epochs record cannot fail.
	var out []Event
	add := func(kind Kind, tp messages.TopicPartition, epoch int32, detail string) {
		e := template
		e.Kind = kind
		e.Topic = tp.Topic
		e.Partition = tp.Partition
		e.LastMirrorEpoch = epoch
		e.Detail = detail
		out = append(out, e)
	}
	for tp, epoch := range r.Epochs {
		if epoch == messages.NoEpoch {
			continue
		}
		if old, known := before[tp]; !known || old != epoch {
			add(KindLastEpoch, tp, epoch, "")
		}
		delete(before, tp)
	}
	for tp, old := range before {
		if old != messages.NoEpoch {
			add(KindLastEpochDeleted, tp, messages.NoEpoch, fmt.Sprintf("was %d", old))
		}
	}
	slices.SortStableFunc(out, func(a, b Event) int { return a.topicPartition().Compare(b.topicPartition()) })
	return out
}
