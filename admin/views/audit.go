package views

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"kagami/admin/history"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// ChunkBytes is the size of one read from a log.
	ChunkBytes = 512 << 10
	// timelineBuckets is the number of bars in the audit view's chart of events over time.
	timelineBuckets = 120
	// marksMax is the number of incidents that the timeline marks.
	marksMax = 50
)

type stateLogRequest struct {
	Partition int32
	Offset    int64
}

// metadataSnapshot returns the image that precedes the oldest record of the metadata log.
func (c *Console) metadataSnapshot() (*metadata.Image, error) {
	var batches []byte
	for cursor := (metadata.SnapshotCursor{Offset: messages.NoOffset}); ; {
		p, err := c.cfg.Metadata.ReadPage(metadata.PageRequest{Snapshot: cursor, BytesMax: ChunkBytes})
		if err != nil {
			return nil, err
		}
		if cursor = p.Snapshot; cursor.Offset < 0 {
			return metadata.EmptyImage(), nil
		}
		batches = append(batches, p.Batches...)
		if cursor.Position < 0 {
			return metadata.ReplaySnapshot(batches, cursor.Offset)
		}
	}
}

// addStateLog adds the mirror's partition of __mirror_state, which is read from its leader.
func (c *Console) addStateLog(h *history.History, mirror string) {
	t := c.cfg.Metadata.Image().Topic(messages.MirrorStateTopic)
	if t == nil {
		return
	}
	shard := messages.CoordinatorShard(mirror, int32(len(t.Partitions)))
	read := func(ctx context.Context, offset int64) ([]byte, error) {
		batches, err := send(ctx, c, stateLogCall, t.Partitions[shard].Leader, stateLogRequest{shard, offset})
		if err != nil {
			err = fmt.Errorf("read %s-%d from its leader: %w", t.Name, shard, err)
		}
		return batches, errors.Join(err, context.Cause(ctx))
	}
	h.AddStateLog(func() history.Batches { return history.PagedBatches(0, read) })
}

// withHistory calls f with a mirror's history.
func (c *Console) withHistory(ctx context.Context, mirror string, f func(*history.History) error) error {
	select {
	case c.replays <- struct{}{}:
		defer func() { <-c.replays }()
	case <-ctx.Done():
		return fmt.Errorf("wait for other replays to finish: %w", context.Cause(ctx))
	}
	base, err := c.metadataSnapshot()
	if err != nil {
		return fmt.Errorf("read snapshot of the metadata log: %w", err)
	}
	h := history.New(mirror)
	c.addStateLog(h, mirror)
	read := func(ctx context.Context, offset int64) ([]byte, error) {
		p, err := c.cfg.Metadata.ReadPage(metadata.PageRequest{
			Offset:   offset,
			Snapshot: metadata.SnapshotCursor{Offset: messages.NoOffset},
			BytesMax: ChunkBytes,
		})
		if err == nil && p.Snapshot.Offset >= 0 {
			err = errors.New("a snapshot replaced the metadata log during the replay; try again")
		}
		return p.Batches, errors.Join(err, context.Cause(ctx))
	}
	h.AddMetadataLog(base, history.PagedBatches(base.Offset()+1, read))
	switch err := f(h); {
	case errors.Is(err, history.ErrUnknownMirror), errors.Is(err, history.ErrNoSuchTime):
		return notFoundError{err}
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the replay did not finish in time; use kagami audit, which has no time limit: %w", err)
	default:
		return err
	}
}

// notFoundError gives an error the HTTP status of an unknown mirror, without changing its text.
type notFoundError struct{ error }

func (e notFoundError) Unwrap() []error { return []error{e.error, messages.ErrUnknownMirror} }

type eventRow struct {
	TimeMillis int64  `json:"timeMs"`
	Subject    string `json:"subject"`
	Summary    string `json:"summary"`
	Details    string `json:"details"`
	Failure    bool   `json:"failure"`
}

func toEventRow(e history.Event) eventRow {
	return eventRow{e.Millis, e.Subject(), e.Summary(), strings.Join(e.Fields(), " "), e.Failed()}
}

type bucket struct {
	Events   int `json:"events"`
	Failures int `json:"failures"`
}

// mark is an incident on the timeline.
type mark struct {
	TimeMillis int64            `json:"timeMs"`
	Title      string           `json:"title"`
	Severity   history.Severity `json:"severity"`
}

type eventPage struct {
	page[eventRow]
	Incidents page[history.Incident] `json:"incidents"`
	Marks     []mark                 `json:"marks"` // the latest incidents that are not routine, newest first
	// Buckets divide the time from the first event until now into equal intervals.
	Buckets    [timelineBuckets]bucket `json:"buckets"`
	FromMillis int64                   `json:"fromMs"`
	ToMillis   int64                   `json:"toMs"`
}

// newestFirst completes a page of a list that grows at its end. recent holds the page's rows, oldest first, and is
// reversed. end is the page's cursor: the number of older rows that earlier pages have not shown, or 0 for the first
// page. Counting from the oldest row keeps the pages stable when new ones arrive.
func newestFirst[Row any](recent []Row, total, end int) page[Row] {
	slices.Reverse(recent)
	p := page[Row]{Rows: append([]Row{}, recent...), Total: total}
	if end > 0 {
		p.Start = max(0, total-end)
	}
	if older := total - p.Start - len(recent); older > 0 {
		p.Next = strconv.Itoa(older)
	}
	return p
}

// events returns a page of a mirror's incidents and a page of its events, from one replay. The events are limited
// by the search, and to one incident if its ID is given.
func (c *Console) events(
	ctx context.Context, f filter, incident, after, incidentsAfter string,
) (out eventPage, err error) {
	end, err := parseOffset(after)
	incidentsEnd, other := parseOffset(incidentsAfter)
	if err = cmp.Or(err, other); err != nil {
		return out, err
	}
	var times, failures []int64
	var recent []history.Event // the events of the requested page, oldest first
	var incidents []history.Incident
	var notes []string
	err = c.withHistory(ctx, f.Mirror, func(h *history.History) (err error) {
		incidents, err = h.Incidents(ctx, func(e history.Event, id string) {
			if out.FromMillis == 0 || e.Millis < out.FromMillis {
				out.FromMillis = e.Millis
			}
			out.ToMillis = max(out.ToMillis, e.Millis)
			isOtherIncident := incident != "" && id != incident
			if isOtherIncident || (f.Search != "" && !f.matches(e.Line())) {
				return
			}
			times = append(times, e.Millis)
			if e.Failed() {
				failures = append(failures, e.Millis)
			}
			if end == 0 || len(times) <= end {
				recent = append(recent[max(0, len(recent)-pageSize+1):], e)
			}
		})
		notes = h.Notes()
		if err != nil {
			return err
		}
		return h.CheckMirrorExists()
	})
	if err != nil {
		return out, err
	}
	out.page = newestFirst(pageAt(recent, 0, toEventRow).Rows, len(times), end)
	out.addIncidents(incidents, incidentsEnd)
	out.Warnings, out.Incidents.Warnings = notes, notes
	out.ToMillis = max(out.ToMillis, c.cfg.Clock.Now().UnixMilli())
	if out.FromMillis == 0 {
		out.FromMillis = out.ToMillis
	}
	bucketAt := func(millis int64) *bucket {
		return &out.Buckets[(millis-out.FromMillis)*timelineBuckets/(out.ToMillis-out.FromMillis+1)]
	}
	for _, t := range times {
		bucketAt(t).Events++
	}
	for _, t := range failures {
		bucketAt(t).Failures++
	}
	return out, nil
}

func (p *eventPage) addIncidents(all []history.Incident, end int) {
	p.Marks = []mark{}
	for _, in := range slices.Backward(all) {
		if in.Severity != history.Routine && len(p.Marks) < marksMax {
			p.Marks = append(p.Marks, mark{in.Millis, in.Title, in.Severity})
		}
	}
	last := min(cmp.Or(end, len(all)), len(all))
	p.Incidents = newestFirst(all[max(0, last-pageSize):last], len(all), end)
	for i := range p.Incidents.Rows {
		p.Incidents.Rows[i].Topics = nil // there may be thousands, and the details name the first ones
	}
}

type replayedRow struct {
	Topic       string `json:"topic"`
	Partition   int32  `json:"partition"`
	State       string `json:"state"`
	SinceMillis int64  `json:"sinceMs"`
	LeaderEpoch int32  `json:"leaderEpoch"`
	Error       string `json:"error"`
}

type replayPage struct {
	page[replayedRow]
	States map[string]int `json:"states"` // number of partitions by state, on all pages
}

// clockSkewMax is how far in the future the time requested for a replay may be. Future times are
// allowed because an event may have been written by a node whose clock is ahead.
const clockSkewMax = time.Minute

// replay returns a page of the partition states at a time in RFC 3339 format.
func (c *Console) replay(ctx context.Context, f filter, atText, after string) (out replayPage, err error) {
	start, err := parseOffset(after)
	if err != nil {
		return out, err
	}
	now := c.cfg.Clock.Now()
	at, err := time.Parse(time.RFC3339, atText)
	if err != nil || at.After(now.Add(clockSkewMax)) {
		return out, fmt.Errorf("%w: %q is not a past time in RFC 3339 format, such as %s",
			messages.ErrInvalidRequest, atText, history.FormatTime(now.UnixMilli()))
	}
	err = c.withHistory(ctx, f.Mirror, func(h *history.History) error {
		rows, err := h.StateAt(ctx, at.UnixMilli())
		rows = slices.DeleteFunc(rows, func(r history.Row) bool { return !f.matches(r.Topic) })
		out.States = map[string]int{}
		for _, r := range rows {
			out.States[r.State.String()]++
		}
		out.page = pageAt(rows, start, func(r history.Row) replayedRow {
			return replayedRow{r.Topic, r.Partition, r.State.String(), r.Since, r.LeaderEpoch, r.Error}
		})
		return err
	})
	return out, err
}
