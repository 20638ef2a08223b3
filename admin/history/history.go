package history

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

var (
	// ErrUnknownMirror means that neither log mentions the mirror.
	ErrUnknownMirror = errors.New("unknown mirror")
	// ErrNoSuchTime means that the history does not cover the requested time.
	ErrNoSuchTime = errors.New("no state is known at that time")
)

// eventReader converts the batches of one log to events. All times are Unix milliseconds.
type eventReader struct {
	batches Batches // yields the log's unread batches; nil if the log is not available
	apply   func(b []byte) ([]Event, error)
	next    int64 // expected base offset of the next batch; a higher one means that compaction removed records
	base    int64 // offset at which the log begins; a snapshot has replaced all earlier records

	freezeAt int64 // time whose state the user requested with --at, or 0 for the latest state
	// freeze saves the state replayed so far as the result of --at. It is called before the first
	// batch that is newer than freezeAt is applied.
	freeze func()

	order          int64 // highest timestamp so far; keeps events ordered if a clock went back
	first          int64 // timestamp of the first batch, or 0
	compactedUntil int64 // time before which compaction has removed records, or 0 if none are missing
	frozen         bool  // set once the state for --at has been saved, so that it is saved only once
}

// orderedEvent is an event with the sort key that is used to merge the two logs.
type orderedEvent struct {
	Event
	order int64
}

// events yields the events that have not been read yet, oldest first.
func (r *eventReader) events(ctx context.Context) iter.Seq2[orderedEvent, error] {
	return func(yield func(orderedEvent, error) bool) {
		if r.batches == nil {
			return
		}
		for b, err := range r.batches(ctx) {
			var events []Event
			if err == nil {
				events, err = r.replayBatch(b)
			}
			for _, e := range events {
				if !yield(orderedEvent{e, r.order}, nil) {
					return
				}
			}
			if err != nil {
				yield(orderedEvent{}, err)
				return
			}
		}
	}
}

func (r *eventReader) replayBatch(b []byte) ([]Event, error) {
	h, err := batch.ParseHeader(b)
	if err != nil {
		return nil, err
	}
	r.order = max(r.order, h.MaxTimestamp)
	if r.first == 0 {
		r.first = r.order
	}
	if h.BaseOffset > r.next {
		r.compactedUntil = r.order // A gap in the offsets means that compaction removed records before this batch.
	}
	r.next = h.LastOffset() + 1
	if r.freezeAt != 0 && r.order > r.freezeAt && !r.frozen {
		r.frozen = true
		r.freeze()
	}
	return r.apply(b)
}

// History merges the state log and the metadata log of one mirror. It is not safe for concurrent
// use.
type History struct {
	// MetadataErr explains why the metadata log is unavailable. A caller sets it instead of calling
	// AddMetadataLog.
	MetadataErr error
	// Known lists mirrors that exist even if neither log mentions them.
	Known []string

	mirror   string
	replay   *stateReplay
	states   *eventReader
	requests *metadataReplay // nil if the metadata log is not readable
	metadata *eventReader

	requesters map[string]messages.Requester // sender of each topic's latest start, pause, resume or stop request
	first      int64                         // time of the first event in Unix ms, or 0
}

// New returns the history of a mirror. The history is empty until the caller adds the logs.
func New(mirror string) *History {
	h := &History{mirror: mirror, replay: newStateReplay(mirror), metadata: &eventReader{}, requesters: map[string]messages.Requester{}}
	h.states = &eventReader{apply: h.replay.apply, freeze: h.replay.freeze}
	return h
}

// Batches yields the record batches of a log that earlier calls have not yielded.
type Batches func(ctx context.Context) iter.Seq2[[]byte, error]

// AddStateLog makes the history include the mirror's partition of __mirror_state.
func (h *History) AddStateLog(batches Batches) { h.states.batches = batches }

// AddMetadataLog makes the history include the metadata log. base is the metadata snapshot at
// which the replay starts, and batches must yield the batches after it.
func (h *History) AddMetadataLog(base *metadata.Image, batches Batches) {
	h.requests = newMetadataReplay(h.mirror, base)
	next := base.Offset() + 1
	h.metadata = &eventReader{batches: batches, apply: h.requests.apply, freeze: h.requests.freeze, next: next, base: next}
}

// events yields the unread events of both logs in time order. On equal timestamps, a request
// precedes the transition that it caused.
func (h *History) events(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		nextState, stopStates := iter.Pull2(h.states.events(ctx))
		defer stopStates()
		nextRequest, stopRequests := iter.Pull2(h.metadata.events(ctx))
		defer stopRequests()
		state, err1, isState := nextState()
		request, err2, isRequest := nextRequest()
		for isState || isRequest {
			if err := errors.Join(err1, err2); err != nil {
				yield(Event{}, err)
				return
			}
			var e Event
			if isRequest && (!isState || request.order <= state.order) {
				e = h.attachRequester(request)
				request, err2, isRequest = nextRequest()
			} else {
				e = h.attachRequester(state)
				state, err1, isState = nextState()
			}
			if !yield(e, nil) {
				return
			}
		}
	}
}

// attachRequester returns the event, with For set if an admin request caused the transition. It
// must see all events in order, because it remembers each topic's latest requester.
func (h *History) attachRequester(t orderedEvent) Event {
	if h.first == 0 {
		h.first = t.order
	}
	e := t.Event
	if slices.Contains([]Kind{KindStart, KindPause, KindResume, KindStop}, e.Kind) {
		h.requesters[e.Topic] = e.By
	}
	if by, ok := h.requesters[e.Topic]; ok && e.Kind == KindTransition && strings.HasPrefix(e.Cause, "desired ") {
		e.For = &by
	}
	return e
}

// EmitUnreadEvents passes every event up to the current end of the logs to emit.
func (h *History) EmitUnreadEvents(ctx context.Context, emit func(Event) error) error {
	for e, err := range h.events(ctx) {
		if err == nil {
			err = emit(e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckMirrorExists returns ErrUnknownMirror, with a list of the known mirrors, if the mirror was
// never seen. Call it after EmitUnreadEvents.
func (h *History) CheckMirrorExists() error {
	names := maps.Clone(h.replay.seenMirrors)
	for _, n := range h.Known {
		names[n] = struct{}{}
	}
	if h.requests != nil {
		maps.Copy(names, h.requests.seenMirrors)
	}
	if _, known := names[h.mirror]; known {
		return nil
	}
	return fmt.Errorf("%w: no history found for %s (%s)", ErrUnknownMirror, h.mirror, knownMirrorsText(slices.Sorted(maps.Keys(names))))
}

// Notes describes the parts of the history that are missing. Call it after EmitUnreadEvents.
func (h *History) Notes() []string {
	var out []string
	if h.requests == nil {
		out = append(out, fmt.Sprintf("requests come only from record headers: %v", h.MetadataErr))
	} else if h.metadata.incomplete() && h.metadata.first == 0 {
		out = append(out, "no requests are known: a snapshot replaced the metadata log")
	} else if h.metadata.incomplete() {
		out = append(out, "requests are known from "+FormatTime(h.metadata.completeFrom())+": a snapshot replaced the earlier metadata log")
	}
	if h.states.compactedUntil != 0 {
		out = append(out, "states are complete from "+FormatTime(h.states.compactedUntil)+": older records were compacted (mirror.state.audit.retention.ms)")
	}
	if n := h.replay.unreadable; n > 0 {
		out = append(out, fmt.Sprintf("%s of %s cannot be decoded, the first at %v",
			plural.Count(n, "record"), messages.MirrorStateTopic, h.replay.firstUnreadable))
	}
	return out
}

// incomplete reports whether compaction or a snapshot has removed part of the log.
func (r *eventReader) incomplete() bool { return r.compactedUntil != 0 || r.base > 0 }

func (r *eventReader) completeFrom() int64 { return max(r.compactedUntil, r.first) }

// Row is the state of one partition at a point in time.
type Row struct {
	Topic     string
	Partition int32
	messages.PartitionState
	Since   int64            // when the partition entered its state, in Unix ms; 0 if unknown
	Desired messages.Desired // the state that the operator requested for the topic; DesiredNone if unknown
}

// StateAt reads both logs and returns the partition states at the given time. It fails with
// [ErrNoSuchTime] or [ErrUnknownMirror] if they cannot be determined.
func (h *History) StateAt(ctx context.Context, millis int64) ([]Row, error) {
	freezeAt := max(1, millis) // Avoid 0, which the readers take to mean that no time was requested.
	h.states.freezeAt, h.metadata.freezeAt = freezeAt, freezeAt
	if err := h.EmitUnreadEvents(ctx, func(Event) error { return nil }); err != nil {
		return nil, err
	}
	if err := h.CheckMirrorExists(); err != nil {
		return nil, err
	}
	if h.states.compactedUntil > millis {
		return nil, fmt.Errorf("%w: the history is complete only from %s, because older records were compacted (mirror.state.audit.retention.ms)",
			ErrNoSuchTime, FormatTime(h.states.compactedUntil))
	}
	replay := h.replay
	if replay.frozen != nil {
		replay = replay.frozen
	}
	if h.requests == nil {
		if h.first == 0 || h.first > millis {
			return nil, h.beforeHistoryError()
		}
		return replay.recordedRows(), nil
	}
	if h.metadata.incomplete() && h.metadata.completeFrom() > millis {
		return nil, fmt.Errorf("%w: the metadata log begins at %s, because a snapshot replaced older records", ErrNoSuchTime, FormatTime(h.metadata.completeFrom()))
	}
	image := h.requests.image
	if h.requests.frozen != nil {
		image = h.requests.frozen
	}
	switch {
	case image.Mirror(h.mirror) != nil:
		return replay.rowsForImage(image), nil
	case h.first > millis:
		return nil, h.beforeHistoryError()
	}
	return nil, fmt.Errorf("%w: mirror %s did not exist then", ErrNoSuchTime, h.mirror)
}

func (h *History) beforeHistoryError() error {
	if h.first == 0 {
		return fmt.Errorf("%w: mirror %s has no history yet", ErrNoSuchTime, h.mirror)
	}
	return fmt.Errorf("%w: the history of mirror %s begins at %s", ErrNoSuchTime, h.mirror, FormatTime(h.first))
}

// recordedRows returns the partitions that have a state record.
func (s *stateReplay) recordedRows() []Row {
	var out []Row
	for _, tp := range s.shard.Partitions(s.mirror) {
		out = append(out, s.partitionRow(tp, messages.NoOffset, messages.DesiredNone))
	}
	return out
}

// rowsForImage returns every partition of the mirror's topics in image, as the coordinator would
// report it. A row gets the higher of the leader epochs in the image and in the state record,
// because a restart after a crash raises the epoch without writing a state record.
func (s *stateReplay) rowsForImage(image *metadata.Image) []Row {
	var out []Row
	for _, t := range image.TopicsOfMirror(s.mirror) {
		for i := range t.Partitions {
			r := s.partitionRow(messages.TopicPartition{Topic: t.Name, Partition: int32(i)}, t.CreatedAt, t.Desired)
			r.LeaderEpoch = max(r.LeaderEpoch, t.Partitions[i].LeaderEpoch)
			out = append(out, r)
		}
	}
	return out
}

func (s *stateReplay) partitionRow(tp messages.TopicPartition, created int64, desired messages.Desired) Row {
	st := s.shard.Get(s.mirror, tp, created)
	r := Row{Topic: tp.Topic, Partition: tp.Partition, PartitionState: st, Desired: desired}
	if st.State != messages.StateUnknown {
		r.Since = s.since[tp]
	}
	return r
}

func knownMirrorsText(names []string) string {
	if len(names) == 0 {
		return "no mirrors exist"
	}
	return "known mirrors: " + strings.Join(names, ", ")
}
