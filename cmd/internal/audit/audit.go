package audit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"kagami/admin/history"
	"kagami/cmd/internal/kafkacli"
	"kagami/internal/clock"
	"kagami/internal/timefmt"
	"kagami/messages/batch"
	"kagami/persistence"
)

// Options configures [Run].
type Options struct {
	Mirror string // name of the mirror to audit; required

	// Exactly one of Data and Bootstrap must be set. Data is the log.dirs of a node, which may be
	// running. Bootstrap is the address of a running cluster.
	Data          string
	Bootstrap     string
	CommandConfig string // optional client properties file

	At     string // if set, print the state at this time, in a form of [timefmt.Parse]
	Events bool   // print every event instead of the incidents
	Follow bool   // keep printing new events until ctx ends; implies Events
	JSON   bool   // print one JSON object per line

	Out, Err io.Writer // Err receives notes about missing history
	Clock    clock.Clock
}

// UsageError reports invalid [Options].
type UsageError string

// Error returns the message.
func (e UsageError) Error() string { return string(e) }

// These intervals pace the reads of "kagami audit --follow".
const (
	pollInterval  = 250 * time.Millisecond // wait between two reads of a data directory
	retryInterval = time.Second            // wait before retrying a failed request to the cluster
)

// Run prints a mirror's history or, if At is set, its state at that time. With Follow, it returns
// nil when ctx ends.
func Run(ctx context.Context, o Options) error {
	at, err := o.validate()
	if err != nil {
		return err
	}
	err = o.print(ctx, at)
	if errors.Is(err, kafkacli.ErrMetadataReplaced) { // nothing has been printed yet
		err = o.print(ctx, at)
	}
	return err
}

func (o Options) print(ctx context.Context, at int64) error {
	h, closeFn, err := o.openHistory(ctx)
	if err != nil {
		return err
	}
	defer closeFn()
	p := printer{out: o.Out, asJSON: o.JSON}
	if o.At != "" {
		rows, err := h.StateAt(ctx, at)
		if err != nil {
			return err
		}
		o.printNotes(h.notes())
		return p.printStates(o.Mirror, at, rows)
	}
	if o.Events || o.Follow {
		err = h.EmitUnreadEvents(ctx, p.printEvent)
	} else {
		err = p.printIncidents(ctx, h.History)
	}
	if o.Follow && ctx.Err() != nil {
		return nil
	}
	if err == nil {
		err = h.CheckMirrorExists()
	}
	if err != nil {
		return err
	}
	o.printNotes(h.notes())
	if !o.Follow {
		return nil
	}
	return o.printNewEvents(ctx, h, p)
}

// validate checks the options and returns At in Unix milliseconds.
func (o Options) validate() (at int64, err error) {
	switch {
	case o.Mirror == "":
		return 0, UsageError("--mirror must be specified")
	case (o.Data == "") == (o.Bootstrap == ""):
		return 0, UsageError("exactly one of --data and --bootstrap-server must be specified")
	case o.CommandConfig != "" && o.Data != "":
		return 0, UsageError("--command-config is only valid with --bootstrap-server")
	case o.At != "" && o.Follow:
		return 0, UsageError("--at and --follow are mutually exclusive")
	case o.At != "" && o.Events:
		return 0, UsageError("--at and --events are mutually exclusive")
	case o.At == "":
		return 0, nil
	}
	now := o.Clock.Now()
	moment, err := timefmt.Parse(o.At, now)
	if err != nil {
		return 0, UsageError("--at: " + err.Error())
	}
	if moment.After(now) {
		return 0, fmt.Errorf("%w: %s is in the future; the current time is %s",
			history.ErrNoSuchTime, o.At, history.FormatTime(now.UnixMilli()))
	}
	return moment.UnixMilli(), nil
}

// source is a mirror's history with the files that it is read from.
type source struct {
	*history.History
	readers []*segmentReader // empty when reading from a cluster
	// reopenMetadata continues from the oldest snapshot of the metadata log.
	reopenMetadata func(context.Context) error
}

// notes describes the missing parts of the history, including logs that end in a partial batch.
func (s *source) notes() []string {
	notes := s.Notes()
	for _, r := range s.readers {
		if r.tailNote != "" {
			notes = append(notes, r.tailNote)
		}
	}
	return notes
}

func (o Options) openHistory(ctx context.Context) (*source, func(), error) {
	if o.Data == "" {
		return o.openCluster(ctx)
	}
	h, err := openDataDir(ctx, o.Data, o.Mirror)
	return h, func() {}, err
}

func (o Options) printNotes(notes []string) {
	for _, n := range notes {
		// Ignore a write error, because the notes are only advisory.
		_, _ = fmt.Fprintf(o.Err, "Note: %s\n", n)
	}
}

// printNewEvents prints new events until ctx ends.
func (o Options) printNewEvents(ctx context.Context, h *source, p printer) error {
	waiting := false
	for ctx.Err() == nil {
		pause := pollInterval
		if o.Data == "" {
			pause = 0 // Reading from a cluster needs no pause, because its Fetch requests long-poll.
		}
		err := h.EmitUnreadEvents(ctx, p.printEvent)
		mayHaveLostNode := waiting && err != nil && !isPermanent(err)
		if mayHaveLostNode || errors.Is(err, kafkacli.ErrMetadataReplaced) {
			err = h.reopenMetadata(ctx)
		}
		switch {
		case ctx.Err() != nil:
		case err == nil:
			waiting = false
		case o.Data != "" || isPermanent(err):
			return err
		default:
			if !waiting {
				o.printNotes([]string{fmt.Sprintf("waiting for the cluster: %v", err)})
			}
			waiting = true
			pause = retryInterval
		}
		if pause > 0 {
			_ = o.Clock.Sleep(ctx, pause) // Sleep fails only when ctx ends, which also ends the loop.
		}
	}
	return nil
}

// isPermanent reports whether a retry cannot help, because a log is corrupt or the output is
// closed.
func isPermanent(err error) bool {
	return errors.Is(err, batch.ErrCorrupt) || errors.Is(err, persistence.ErrCorrupt) || errors.Is(err, errPrint)
}
