package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/internal/plural"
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

// Line formats an event as text, in one of these forms:
//
//	TIME  TOPIC-PARTITION  FROM -> TO  attempt=1 cause="..." by=... error="..."
//	TIME  TOPIC            stop        by=... request=...
//	TIME  mirror M         configs     bootstrap.servers=... by=...
func (e Event) Line() string {
	fields := e.Fields()
	s := fmt.Sprintf("%s  %-*s  %-*s  %s",
		FormatTime(e.Millis), subjectWidth, e.Subject(), summaryWidth, e.Summary(), strings.Join(fields, " "))
	return strings.TrimRight(s, " ")
}

// Subject names the mirror, topic or partition that the event is about.
func (e Event) Subject() string {
	switch {
	case e.Topic == "":
		return "mirror " + e.Mirror
	case e.Partition < 0:
		return e.Topic
	}
	return e.topicPartition().String()
}

// Summary says what happened, in a few words.
func (e Event) Summary() string {
	switch e.Kind { //nolint:exhaustive // The names of the other kinds say enough.
	case KindTransition:
		return e.From + " -> " + e.To
	case KindNote:
		return e.To + " (unchanged)"
	case messages.AuditReturn, messages.AuditTarget:
		subject := string(e.Kind) + " "
		if e.From == "" || e.From == e.To {
			return subject + e.To
		}
		return subject + e.From + " -> " + e.To
	case messages.AuditLeader:
		if e.From != "" {
			return "leader " + e.From + " -> " + e.To
		}
		return "leader epoch"
	case KindLastEpoch:
		return "last mirror epoch"
	case KindLastEpochDeleted:
		return "last mirror epoch dropped"
	case messages.AuditLeft:
		return "left the mirror"
	case KindPoint:
		return "consistent point"
	case KindDamaged:
		return "DAMAGED RECORD"
	case messages.AuditStart, messages.AuditPause, messages.AuditResume, messages.AuditStop:
		return string(e.Kind) + " requested"
	case messages.AuditRemoved:
		if e.Removed != nil && e.Removed.Fate != "" {
			return "quarantine entry " + string(e.Removed.Fate)
		}
	case KindCommand:
		return "command " + e.Command.Name
	case messages.AuditHandover:
		return e.To + " on the target"
	case messages.AuditAdopted, messages.AuditReplaced:
		return string(e.Kind) + " on the target"
	}
	return strings.ReplaceAll(string(e.Kind), "-", " ")
}

// Fields returns the details of the event, each as name=value.
func (e Event) Fields() []string {
	var out []string
	add := func(name, value string) {
		if value != "" {
			out = append(out, name+"="+quoteIfNeeded(value))
		}
	}
	addRequester := func(name, prefix string, r messages.Requester) {
		add(name, r.Principal)
		add(prefix+"client", r.ClientID)
		add(prefix+"host", r.Host)
		add(prefix+"request", r.RequestID)
	}
	if e.Kind == KindCommand {
		for _, f := range e.Command.fields() {
			add(f.name, f.value)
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
		add("truncated", fmt.Sprintf("%s, %d bytes, offsets %d to %d",
			plural.Count(c.Records, "record"), c.Bytes, c.From, c.To))
		if c.TotalRecords != c.Records {
			add("truncated-total", fmt.Sprintf("%s, %d bytes", plural.Count(c.TotalRecords, "record"), c.TotalBytes))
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
	addRequester("by", "", e.By)
	if e.For != nil {
		addRequester("for", "for-", *e.For)
	}
	add("error", e.Error)
	return out
}

// quoteIfNeeded quotes a value that is empty or contains spaces, quotes or unprintable characters.
func quoteIfNeeded(s string) string {
	if s == "" || strings.ContainsFunc(s, func(r rune) bool { return r == ' ' || r == '"' || !strconv.IsPrint(r) }) {
		return strconv.Quote(s)
	}
	return s
}
