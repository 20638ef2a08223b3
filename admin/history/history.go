package history

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"

	"kagami/fsm"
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

// Batches yields the record batches of a log that earlier calls have not yielded.
type Batches func(ctx context.Context) iter.Seq2[[]byte, error]

// PagedBatches yields the batches of a log from an offset on. read returns whole batches, or none at the log's end.
func PagedBatches(offset int64, read func(ctx context.Context, offset int64) ([]byte, error)) Batches {
	return func(ctx context.Context) iter.Seq2[[]byte, error] {
		return func(yield func([]byte, error) bool) {
			for before := int64(-1); offset > before; {
				before = offset
				rest, err := read(ctx, offset)
				for err == nil && len(rest) > 0 {
					var h batch.Header
					var raw []byte
					if h, raw, rest, err = batch.Next(rest); err != nil || h.LastOffset() < offset {
						continue
					}
					offset = h.LastOffset() + 1
					if !yield(raw, nil) {
						return
					}
				}
				if err != nil {
					yield(nil, err)
					return
				}
			}
		}
	}
}

// logReader reads the batches of one log. Its times are Unix milliseconds.
type logReader struct {
	batches Batches // nil if the log does not exist
	next    int64   // the offset after the last batch
	first   int64   // timestamp of the first batch, or 0
	latest  int64   // highest timestamp so far; keeps events ordered if a clock went back
	hasGaps bool    // compaction or a snapshot has removed records before the last batch
}

// read passes the unread batches below an offset to apply.
func (r *logReader) read(ctx context.Context, end int64, apply func(batch.Header, []byte) error) error {
	if r.batches == nil || r.next >= end {
		return nil
	}
	for b, err := range r.batches(ctx) {
		if err != nil {
			return err
		}
		h, err := batch.ParseHeader(b)
		if err != nil {
			return err
		}
		r.latest = max(r.latest, h.MaxTimestamp)
		if r.first == 0 {
			r.first = r.latest
		}
		r.hasGaps = r.hasGaps || h.BaseOffset > r.next
		r.next = h.LastOffset() + 1
		if err := apply(h, b); err != nil || r.next >= end {
			return err
		}
	}
	return nil
}

// History merges the audit events and the partition states of one mirror. It is not safe for concurrent use.
type History struct {
	mirror string
	trail  *trail
	replay *stateReplay
	// __mirror_state is read twice, because the copy of an event comes after the transitions that it has caused.
	copies, states, metadata logReader

	requests map[string]request // each topic's latest start, pause, resume or stop
	first    int64              // time of the first event in Unix ms, or 0
	moment   *moment            // nil except in StateAt
}

type request struct {
	desired messages.Desired
	by      *messages.Requester // nil if unknown
}

// New returns the history of a mirror. The history is empty until the caller adds the logs.
func New(mirror string) *History {
	t := newTrail(mirror)
	return &History{mirror: mirror, trail: t, replay: newStateReplay(mirror, t.mirrors), requests: map[string]request{}}
}

// AddStateLog makes the history include the mirror's partition of __mirror_state. Each call of open must return a new
// reader that begins at the log's start.
func (h *History) AddStateLog(open func() Batches) {
	h.copies.batches = open()
	h.states.batches = open()
}

// AddMetadataLog makes the history include the metadata log, which is required. base is the snapshot at which the
// replay starts, and batches must yield the batches after it. Call it again to continue from another snapshot.
//
// The snapshot must be older than the next read of __mirror_state, or events that were copied in between are missed.
func (h *History) AddMetadataLog(base *metadata.Image, batches Batches) {
	h.trail.addSnapshot(base)
	h.metadata = logReader{batches: batches, next: base.Offset() + 1, hasGaps: base.Offset() >= 0}
}

// EmitUnreadEvents passes every event up to the current end of the logs to emit, oldest first. A request precedes the
// transitions that it has caused.
func (h *History) EmitUnreadEvents(ctx context.Context, emit func(Event) error) error {
	if err := h.readTrail(ctx); err != nil {
		return err
	}
	err := h.states.read(ctx, h.copies.next, func(_ batch.Header, b []byte) error {
		if h.moment != nil {
			h.moment.beforeStateBatch(h)
		}
		h.replay.mayLackRecords = h.states.hasGaps && h.states.latest < h.trail.oldestCopy
		events, damage := h.replay.apply(b)
		for _, e := range events {
			if err := h.emitTrail(h.countBefore(e), emit); err != nil {
				return err
			}
			if err := emit(h.attachRequester(e)); err != nil {
				return err
			}
		}
		return damage
	})
	if err != nil {
		return err
	}
	return h.emitTrail(len(h.trail.unread), emit)
}

// readTrail reads the metadata last, so that it has the request behind every transition.
func (h *History) readTrail(ctx context.Context) error {
	defer h.trail.sort()
	err := h.copies.read(ctx, math.MaxInt64, func(_ batch.Header, b []byte) error { return h.trail.addStateBatch(b) })
	if err != nil {
		return err
	}
	return h.metadata.read(ctx, math.MaxInt64, func(header batch.Header, b []byte) error {
		if h.moment != nil {
			h.moment.beforeMetadataBatch(h)
		}
		return h.trail.addMetadataBatch(header, b)
	})
}

// countBefore returns how many of the unread audit events precede an event of the states.
func (h *History) countBefore(e Event) int {
	unread := h.trail.unread
	count := 0
	for count < len(unread) && unread[count].AtMillis <= h.states.latest {
		count++
	}
	desired := desiredBy[requestBehind(e)]
	known := h.requests[e.Topic]
	if desired == 0 || desired == known.desired {
		return count
	}
	// The request looks later than its transition if the controller's clock is ahead of the coordinator's.
	isRequest := func(c messages.AuditChange) bool { return c.Topic == e.Topic && desiredBy[c.Kind] != 0 }
	for i := 0; i < len(unread) && unread[i].AtMillis <= h.states.latest+messages.ClockSkewMillisMax; i++ {
		switch at := slices.IndexFunc(unread[i].Changes, isRequest); {
		case at < 0:
		case desiredBy[unread[i].Changes[at].Kind] == desired:
			return max(count, i+1)
		default:
			return count
		}
	}
	if known.by == nil { // the topic's other partitions need not search again
		h.requests[e.Topic] = request{desired: desired}
	}
	return count
}

func (h *History) emitTrail(count int, emit func(Event) error) error {
	for range count {
		next := h.trail.unread[0]
		h.trail.unread = h.trail.unread[1:]
		for _, e := range expand(next) {
			if err := emit(h.attachRequester(e)); err != nil {
				return err
			}
		}
	}
	return nil
}

// attachRequester returns the event, with For set if an admin request caused the transition. It
// must see all events in order, because it remembers each topic's latest requester.
func (h *History) attachRequester(e Event) Event {
	if h.first == 0 {
		h.first = e.Millis
	}
	if desired := desiredBy[e.Kind]; desired != 0 {
		h.requests[e.Topic] = request{desired: desired, by: new(e.By)}
	}
	isRequested := fsm.StoredCause(e.Cause).FollowsDesiredState()
	if r := h.requests[e.Topic]; isRequested && r.desired == desiredBy[requestBehind(e)] {
		e.For = r.by
	}
	return e
}

// CheckMirrorExists returns ErrUnknownMirror, with a list of the known mirrors, if the mirror was
// never seen. Call it after EmitUnreadEvents.
func (h *History) CheckMirrorExists() error {
	if _, known := h.trail.mirrors[h.mirror]; known {
		return nil
	}
	others := "no mirrors exist"
	if len(h.trail.mirrors) > 0 {
		others = "known mirrors: " + strings.Join(slices.Sorted(maps.Keys(h.trail.mirrors)), ", ")
	}
	return fmt.Errorf("%w: no history found for %s (%s)", ErrUnknownMirror, h.mirror, others)
}

// compactedText explains why a history is incomplete.
const compactedText = "older records were compacted (mirror.state.audit.retention.ms)"

// Notes describes the parts of the history that are missing. Call it after EmitUnreadEvents.
func (h *History) Notes() []string {
	var out []string
	if h.replay.completeFrom != 0 {
		out = append(out, "states are complete from "+FormatTime(h.replay.completeFrom)+": "+compactedText)
	}
	if n := h.replay.unreadable; n > 0 {
		out = append(out, fmt.Sprintf("%s of %s cannot be decoded, the first at %v",
			plural.Count(n, "record"), messages.MirrorStateTopic, h.replay.firstUnreadable))
	}
	return out
}
