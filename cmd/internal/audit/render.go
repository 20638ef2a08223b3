package audit

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/cmd/internal/kafkacli"
	"kagami/messages"
)

// These are minimum column widths. Longer values are printed in full.
const (
	subjectWidth = 24
	summaryWidth = 32
)

// causeTexts gives clearer wording, for the text output, to some of the transition causes stored
// in __mirror_state. JSON output keeps the stored values.
var causeTexts = map[string]string{
	"cut or gap":                     "truncation or gap",
	"stop step 2: last mirror epoch": "stop",
}

// formatLine formats an event as text, in one of these forms:
//
//	TIME  TOPIC-PARTITION  FROM -> TO  attempt=1 cause="..." by=... error="..."
//	TIME  TOPIC            stop        by=... request=...
//	TIME  mirror M         configs     bootstrap.servers=... by=...
func (e Event) formatLine() string {
	fields := e.formatFields()
	s := fmt.Sprintf("%s  %-*s  %-*s  %s", formatTime(e.Millis), subjectWidth, e.subject(), summaryWidth, e.summary(), strings.Join(fields, " "))
	return strings.TrimRight(s, " ")
}

func (e Event) subject() string {
	switch {
	case e.Topic == "":
		return "mirror " + e.Mirror
	case e.Partition < 0:
		return e.Topic
	}
	return messages.TopicPartition{Topic: e.Topic, Partition: e.Partition}.String()
}

func (e Event) summary() string {
	switch e.Kind {
	case KindTransition:
		return e.From + " -> " + e.To
	case KindNote:
		return e.To + " (unchanged)"
	case KindLeader:
		if e.From != "" {
			return "leader " + e.From + " -> " + e.To
		}
		return "leader epoch"
	case KindLastEpoch:
		return "last mirror epoch"
	case KindLastEpochDeleted:
		return "last mirror epoch dropped"
	case KindDamaged:
		return "DAMAGED RECORD"
	case KindStart, KindPause, KindResume, KindStop:
		return string(e.Kind) + " requested"
	case KindTombstone, KindCreated, KindConfigs, KindDeleted, KindLeft, KindTopicDeleted, KindTopicConfigs, KindPartitionsAdded, KindACLsCopied, KindACLsRemoved, KindACLsReleased:
	}
	return strings.ReplaceAll(string(e.Kind), "-", " ")
}

func (e Event) formatFields() []string {
	var out []string
	add := func(name, value string) {
		if value != "" {
			out = append(out, name+"="+quoteIfNeeded(value))
		}
	}
	if e.Attempt != 0 {
		add("attempt", strconv.Itoa(int(e.Attempt)))
	}
	if e.LastMirrorEpoch != messages.NoEpoch {
		add("last-mirror-epoch", strconv.Itoa(int(e.LastMirrorEpoch)))
	}
	if e.LeaderEpoch != messages.NoEpoch {
		add("epoch", strconv.Itoa(int(e.LeaderEpoch)))
	}
	if c := e.Truncation; c != nil {
		add("truncated", fmt.Sprintf("%d records, %d bytes, offsets %d to %d", c.Records, c.Bytes, c.From, c.To))
		if c.TotalRecords != c.Records {
			add("truncated-total", fmt.Sprintf("%d records, %d bytes", c.TotalRecords, c.TotalBytes))
		}
	}
	if g := e.Gap; g != nil {
		add("gap", fmt.Sprintf("offsets %d to %d", g.From, g.To))
		add("gap-detected", g.Time)
	}
	if e.Stop != nil {
		add("stop", e.Stop.String())
	}
	for _, name := range slices.Sorted(maps.Keys(e.Configs)) {
		out = append(out, name+"="+quoteIfNeeded(e.Configs[name]))
	}
	add("detail", e.Detail)
	add("cause", cmp.Or(causeTexts[e.Cause], e.Cause))
	out = append(out, requesterFields("", e.By)...)
	if e.For != nil {
		out = append(out, requesterFields("for-", *e.For)...)
	}
	add("error", e.Error)
	return out
}

func requesterFields(prefix string, by messages.Requester) []string {
	var out []string
	for _, f := range [][2]string{{"by", by.Principal}, {"client", by.ClientID}, {"host", by.Host}, {"request", by.RequestID}} {
		name := prefix + f[0]
		if prefix != "" && f[0] == "by" {
			name = strings.TrimSuffix(prefix, "-")
		}
		if f[1] != "" {
			out = append(out, name+"="+quoteIfNeeded(f[1]))
		}
	}
	return out
}

// quoteIfNeeded quotes a value that is empty or contains spaces, quotes or control characters.
func quoteIfNeeded(s string) string {
	if s == "" || strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r == '"' || r == 0x7f }) {
		return strconv.Quote(s)
	}
	return s
}

// errPrint marks errors from writing the output.
var errPrint = errors.New("print")

// printer writes events as lines of text or JSON.
type printer struct {
	out    io.Writer
	asJSON bool
}

func (p printer) printEvent(e Event) error {
	if p.asJSON {
		return p.printJSON(e)
	}
	if _, err := fmt.Fprintln(p.out, e.formatLine()); err != nil {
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

func (p printer) printStates(mirror string, millis int64, rows []Row) error {
	if !p.asJSON {
		table := make([]kafkacli.StateRow, len(rows))
		for i, r := range rows {
			table[i] = kafkacli.StateRow{
				Mirror: mirror, Topic: r.Topic, Partition: r.Partition, State: r.State.String(), LastMirrorEpoch: r.LastMirrorEpoch,
				Since: formatOptionalTime(r.Since), Retry: r.RetryAttempt, Error: r.Error,
			}
		}
		kafkacli.PrintStates(p.out, table)
		return nil
	}
	for _, r := range rows {
		j := rowJSON{
			Time: formatTime(millis), Mirror: mirror, Topic: r.Topic, Partition: r.Partition, SourceOffset: -1, DestinationOffset: -1, Lag: -1,
			State: r.State.String(), LastMirrorEpoch: r.LastMirrorEpoch, Since: formatOptionalTime(r.Since), Retry: r.RetryAttempt, Error: r.Error, LeaderEpoch: r.LeaderEpoch,
			Stop: r.StopRecord(),
		}
		if r.Previous != messages.StateUnknown {
			j.Previous = r.Previous.String()
		}
		if r.Desired != messages.DesiredNone {
			j.Desired = r.Desired.String()
		}
		if r.TruncatedRecords > 0 || r.TruncatedBytes > 0 || r.TruncatedFrom >= 0 {
			j.TruncatedRecords, j.TruncatedBytes, j.TruncatedFrom, j.TruncatedTo = &r.TruncatedRecords, &r.TruncatedBytes, &r.TruncatedFrom, &r.TruncatedTo
		}
		if r.GapFrom >= 0 {
			j.GapFrom, j.GapTo = &r.GapFrom, &r.GapTo
			if r.GapAtMillis > 0 {
				j.GapTime = formatTime(r.GapAtMillis)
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
	return formatTime(millis)
}
