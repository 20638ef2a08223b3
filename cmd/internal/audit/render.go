package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"kagami/admin/history"
	"kagami/cmd/internal/kafkacli"
	"kagami/messages"
)

// errPrint marks errors from writing the output.
var errPrint = errors.New("print")

// printer writes incidents and events as text or JSON.
type printer struct {
	out    io.Writer
	asJSON bool
}

func (p printer) printEvent(e history.Event) error { return p.print(e, e.Line) }

func (p printer) printIncidents(ctx context.Context, h *history.History) error {
	incidents, err := h.Incidents(ctx, nil)
	for _, in := range incidents {
		if err := p.print(in, in.String); err != nil {
			return err
		}
	}
	return err
}

func (p printer) print(v any, text func() string) error {
	if p.asJSON {
		return p.printJSON(v)
	}
	if _, err := fmt.Fprintln(p.out, text()); err != nil {
		return fmt.Errorf("%w: %w", errPrint, err)
	}
	return nil
}

func (p printer) printJSON(v any) error {
	enc := json.NewEncoder(p.out)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("%w: %w", errPrint, err)
	}
	return nil
}

// rowJSON uses the field names of "kafka-cluster-mirrors --describe --json". The offsets and the
// lag are always -1, because the audit does not read data logs.
type rowJSON struct {
	Time              string `json:"time"`
	Mirror            string `json:"mirror"`
	Topic             string `json:"topic"`
	Partition         int32  `json:"partition"`
	SourceOffset      int64  `json:"sourceOffset"`
	DestinationOffset int64  `json:"destinationOffset"`
	Lag               int64  `json:"lag"`
	State             string `json:"state"`
	LastMirrorEpoch   int32  `json:"lastMirrorEpoch"`
	Since             string `json:"since,omitempty"`
	Previous          string `json:"previousState,omitempty"`
	Desired           string `json:"desired,omitempty"`
	Retry             int16  `json:"retry"`
	Error             string `json:"error"`
	LeaderEpoch       int32  `json:"leaderEpoch"`

	TruncatedRecords *int64 `json:"cutRecords,omitempty"`
	TruncatedBytes   *int64 `json:"cutBytes,omitempty"`
	TruncatedFrom    *int64 `json:"cutFrom,omitempty"`
	TruncatedTo      *int64 `json:"cutTo,omitempty"`
	GapFrom          *int64 `json:"gapFrom,omitempty"`
	GapTo            *int64 `json:"gapTo,omitempty"`
	GapTime          string `json:"gapTime,omitempty"`

	Stop *messages.StopRecord `json:"stop,omitempty"`
}

func (p printer) printStates(mirror string, millis int64, rows []history.Row) error {
	if !p.asJSON {
		table := make([]kafkacli.StateRow, len(rows))
		for i, r := range rows {
			table[i] = kafkacli.StateRow{
				Mirror: mirror, Topic: r.Topic, Partition: r.Partition, State: r.State.String(),
				LastMirrorEpoch: r.LastMirrorEpoch,
				Since:           formatOptionalTime(r.Since), Retry: r.RetryAttempt, Error: r.Error,
			}
		}
		kafkacli.PrintStates(p.out, table)
		return nil
	}
	for _, r := range rows {
		j := rowJSON{
			Time: history.FormatTime(millis), Mirror: mirror, Topic: r.Topic, Partition: r.Partition, SourceOffset: -1,
			DestinationOffset: -1, Lag: -1,
			State: r.State.String(), LastMirrorEpoch: r.LastMirrorEpoch, Since: formatOptionalTime(r.Since),
			Retry: r.RetryAttempt, Error: r.Error, LeaderEpoch: r.LeaderEpoch,
			Stop: r.StopRecord(),
		}
		if r.Previous != messages.StateUnknown {
			j.Previous = r.Previous.String()
		}
		if r.Desired != messages.DesiredNone {
			j.Desired = r.Desired.String()
		}
		if r.TruncatedRecords > 0 || r.TruncatedBytes > 0 || r.TruncatedFrom >= 0 {
			j.TruncatedRecords = &r.TruncatedRecords
			j.TruncatedBytes = &r.TruncatedBytes
			j.TruncatedFrom = &r.TruncatedFrom
			j.TruncatedTo = &r.TruncatedTo
		}
		if r.GapFrom >= 0 {
			j.GapFrom = &r.GapFrom
			j.GapTo = &r.GapTo
			if r.GapAtMillis > 0 {
				j.GapTime = history.FormatTime(r.GapAtMillis)
			}
		}
		if err := p.printJSON(j); err != nil {
			return err
		}
	}
	return nil
}

func formatOptionalTime(millis int64) string {
	if millis == 0 {
		return ""
	}
	return history.FormatTime(millis)
}
