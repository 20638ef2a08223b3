// Package status prints what "kagami status" has read.
package status

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"kagami/client"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/protection"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// headlines completes "Mirror m is at risk: " or another level, for the situations that are not named after theirs.
var headlines = map[protection.SituationName]string{
	protection.SourceIsDown:     "the source is down",
	protection.SourceRefuses:    "the source refuses us",
	protection.SourceIsReplaced: "the source has been replaced",
	protection.SourceUnreadable: "the source cannot be read",
	protection.SourceIsBack:     "the source is back",
	protection.TopicDeleted:     "a topic was deleted on the source",
	protection.FailingOver:      "the failover is in progress",
	protection.HandingBack:      "a handback is in progress",
	protection.MovedToTarget:    "topics have moved to the target",
	protection.BothWritable:     "this cluster and the target both accept writes",
	protection.FailingBack:      "a failback is in progress",
	protection.StatusUnknown:    "its status is unknown",
}

// printSituation writes the first lines, and returns the reason if they state it.
func printSituation(b *strings.Builder, m client.MirrorStatus, advise bool) (stated string) {
	fmt.Fprintf(b, "Mirror %s of %s is %s", m.Name, m.Source, m.Status)
	switch headline, special := headlines[m.Situation.Name]; {
	case special:
		fmt.Fprintf(b, ": %s.\n%s\n", headline, escape.OneLine(m.Situation.Sentence))
	case m.Reason != "":
		stated = m.Reason
		fmt.Fprintf(b, ": %s.\n", escape.OneLine(m.Reason))
	case m.Status == protection.FailedOver:
		fmt.Fprintf(b, ".\n%s\n", m.Situation.Sentence)
	default:
		b.WriteString(".\n") // the loss follows
	}
	if advise && (m.Situation.Next != nil || m.Situation.Otherwise != nil) {
		printStep(b, m.Situation.Next)
		printStep(b, m.Situation.Otherwise)
		b.WriteString("\n")
	}
	return stated
}

func printStep(b *strings.Builder, step *protection.Step) {
	if step != nil {
		fmt.Fprintf(b, "%s:\n  %s\n", step.Purpose, escape.OneLine(step.Command))
	}
}

// printLoss writes what a failover would lose, unless all topics have failed over.
func printLoss(b *strings.Builder, m client.MirrorStatus) {
	if !slices.ContainsFunc(m.Details, func(p client.DescribedPartition) bool { return p.Protection.Level != protection.FailedOver }) {
		return
	}
	condition := "If the source failed now"
	if _, lost := protection.FindOutage(m.Findings); lost {
		condition = "If you failed over now"
	}
	fmt.Fprintf(b, "%s, you would lose %s.\n", condition, loss(m.Exposure))
	if !m.MissingAfter.IsZero() && m.Situation.Name != protection.SourceIsDown { // whose sentence has the time
		fmt.Fprintf(b, "The source's writes after %s may be missing.\n", timefmt.Time(m.MissingAfter))
	}
	if byTopic := m.RollsBack(); len(byTopic) > 0 {
		fmt.Fprintf(b, "A failover would also roll back %s.\n", protection.CountRolledBack(byTopic))
	}
	if m.OffsetsAgeMillis >= 0 && !m.Target.Fed() { // a target gets them with the records, so the window covers them
		fmt.Fprintf(b, "Group offsets were copied %s ago.\n", timefmt.Millis(m.OffsetsAgeMillis))
	}
}

// Print writes the mirror's situation, its next step if advise is set, the details, and a table of its topics.
func Print(w io.Writer, m client.MirrorStatus, advise bool) error {
	var b strings.Builder
	stated := printSituation(&b, m, advise)
	if m.OtherTopics > 0 {
		fmt.Fprintf(&b, "This covers only the selected topics. The mirror has %d more.\n", m.OtherTopics)
	}
	if m.Handback != "" {
		b.WriteString(m.Handback + "\n")
	}
	printLoss(&b, m)
	if m.Reason != stated && !slices.ContainsFunc(m.Findings, func(f protection.Finding) bool { return f.String() == m.Reason }) {
		fmt.Fprintf(&b, "Risk: %s.\n", escape.OneLine(m.Reason))
	}
	if i := slices.IndexFunc(m.Details, func(p client.DescribedPartition) bool { return p.CompactionRisk }); i >= 0 {
		fmt.Fprintf(&b, "Warning: %s: %s.\n", m.Details[i].Topic, messages.CompactionRiskWarning)
	}
	said := map[string]bool{"": true, m.Reason: true} // reasons that the table does not repeat
	for _, f := range m.Findings {
		said[f.Clause()], said[f.Headline()] = true, true
		switch {
		case f.String() == stated:
		case f.Risk:
			fmt.Fprintf(&b, "Risk: %s.\n", escape.OneLine(f.String()))
		default:
			fmt.Fprintf(&b, "Note: %s.\n", escape.OneLine(f.String()))
		}
	}
	for _, warning := range slices.Concat(m.NodeWarnings, m.DiskWarnings) {
		fmt.Fprintf(&b, "Warning: %s.\n", escape.OneLine(warning))
	}
	if len(m.Topics) > 0 {
		table := tabwriter.NewWriter(&b, 0, 4, 2, ' ', 0)
		_, _ = fmt.Fprint(table, "\nTOPIC\tPARTITIONS\tRECORDS-BEHIND\tTIME-BEHIND\tSTATUS\n")
		unwritable, _ := protection.Find(m.Findings, protection.KindTargetPending)
		for _, t := range m.Topics {
			lag, status := "-", t.Status.String()
			if unwritable.Names(t.Name) {
				status = "stopped, not writable yet"
			}
			if t.Lag >= 0 {
				lag = fmt.Sprint(t.Lag)
			}
			if !said[t.Reason] {
				status += ": " + escape.OneLine(t.Reason)
			}
			_, _ = fmt.Fprintf(table, "%s\t%d\t%s\t%s\t%s\n", t.Name, t.Partitions, lag, timefmt.Millis(t.RPOMillis), status)
		}
		_ = table.Flush() // a strings.Builder never fails
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// loss describes the records that a failover would lose. The text completes a sentence that begins
// with "you would lose".
func loss(e client.Exposure) string {
	switch {
	case e.Lag >= 0 && e.RPOMillis >= 0:
		return fmt.Sprintf("%s, and at most the writes of the last %s",
			plural.Count(e.Lag, "known record"), timefmt.Millis(e.RPOMillis))
	case e.Lag >= 0:
		return plural.Phrase(e.Lag, "record that has", "records that have") + " not been copied yet"
	case e.RPOMillis >= 0:
		return fmt.Sprintf("an unknown number of records (%d at the last check), and at most the writes of the last %s", e.LastKnownLag, timefmt.Millis(e.RPOMillis))
	}
	return "an unknown number of records"
}

// WithDiskWarnings adds the cluster's disks that have reached a reserve to err, which they may explain.
// It spends up to a second on that, even if ctx has ended. The nodes report their disks along with a
// mirror, so it returns err unchanged if the user may describe none.
func WithDiskWarnings(ctx context.Context, c *client.Client, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if d, failed := c.DescribeClusterMirrors(ctx, nil, client.DescribeOptions{}); failed == nil {
		for _, m := range d.Mirrors {
			if len(m.DiskWarnings) > 0 {
				return fmt.Errorf("%w; %s", err, escape.OneLine(strings.Join(m.DiskWarnings, "; ")))
			}
		}
	}
	return err
}
