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
	"kagami/cmd/internal/screen"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/internal/plural"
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
	protection.Returning:        "topics are returning to Apache Kafka",
	protection.ReadyToSwitch:    "ready to switch over",
	protection.NoStandby:        "there is no standby",
	protection.MovedToTarget:    "topics have moved to the target",
	protection.BothWritable:     "this cluster and the target both accept writes",
	protection.Undoing:          "an undo has not finished",
	protection.FailingBack:      "a failback is in progress",
	protection.StatusUnknown:    "its status is unknown",
}

// printSituation writes the first lines, and returns the reason if they state it.
func printSituation(b *strings.Builder, m client.MirrorStatus, advise bool) (stated string) {
	level := m.Status.String()
	wayBack := []protection.SituationName{protection.Returning, protection.ReadyToSwitch, protection.NoStandby}
	if m.Status == protection.CatchingUp && slices.Contains(wayBack, m.Situation.Name) { // waiting does not end that
		level = "partly failed over"
	}
	fmt.Fprintf(b, "Mirror %s of %s is %s", m.Name, m.Source, level)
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

// printLoss writes what a failover would lose, unless all topics have failed over or been deleted.
func printLoss(b *strings.Builder, m client.MirrorStatus) {
	isMirrored := func(p client.DescribedPartition) bool {
		return p.Protection.Level != protection.FailedOver && !p.Protection.IsDeleted()
	}
	if !slices.ContainsFunc(m.Details, isMirrored) {
		return
	}
	condition := "If the source failed now"
	if _, lost := protection.FindOutage(m.Findings); lost {
		condition = "If you failed over now"
	}
	fmt.Fprintf(b, "%s, you would lose %s.\n", condition, loss(m.Exposure))
	timeStated := m.Situation.Name == protection.SourceIsDown
	if !m.MissingAfter.IsZero() && !m.IsHealthy() && !timeStated {
		fmt.Fprintf(b, "The source's writes after %s may be missing.\n", timefmt.Time(m.MissingAfter))
	}
	if byTopic := m.RollsBack(); len(byTopic) > 0 {
		fmt.Fprintf(b, "A failover would also roll back %s.\n", protection.CountRolledBack(byTopic))
	}
	if m.OffsetsAgeMillis >= 0 && !m.Target.Fed() { // a target gets them with the records, so the window covers them
		fmt.Fprintf(b, "Group offsets were copied %s ago.\n", timefmt.Millis(m.OffsetsAgeMillis))
	}
}

// Options selects the parts that [Print] writes.
type Options struct {
	Advise bool // add the next step
	All    bool // shorten nothing
	// BeforeReport means that a failover's report follows, with the destination and a table of its own. Only topics
	// with a problem of their own are then listed.
	BeforeReport bool
	OmitLoss     bool
}

// Print writes the mirror's situation, the details, and a table of its topics.
func Print(w io.Writer, m client.MirrorStatus, o Options) error {
	var b strings.Builder
	stated := printSituation(&b, m, o.Advise)
	if m.OtherTopics > 0 {
		fmt.Fprintf(&b, "This covers only the selected topics. The mirror has %d more.\n", m.OtherTopics)
	}
	if !o.OmitLoss {
		printLoss(&b, m)
	}
	statesReason := func(f protection.Finding) bool {
		return f.String() == m.Reason
	}
	if m.Reason != stated && !slices.ContainsFunc(m.Findings, statesReason) {
		fmt.Fprintf(&b, "Risk: %s.\n", escape.OneLine(m.Reason))
	}
	if i := slices.IndexFunc(m.Details, func(p client.DescribedPartition) bool { return p.CompactionRisk }); i >= 0 {
		fmt.Fprintf(&b, "Warning: %s: %s.\n", m.Details[i].Topic, messages.CompactionRiskWarning)
	}
	findings := slices.DeleteFunc(slices.Clone(m.Findings), func(f protection.Finding) bool {
		inReport := o.BeforeReport && f.Kind == protection.KindTarget && m.Target.Fed()
		isStated := screen.Describe(f, o.All) == escape.OneLine(stated) || (!o.All && repeatsSituation(m, f))
		return inReport || isStated
	})
	for _, f := range screen.Findings(findings, o.All) {
		label := "Note"
		if f.Risk {
			label = "Risk"
		}
		fmt.Fprintf(&b, "%s: %s.\n", label, screen.Describe(f, o.All))
	}
	for _, warning := range slices.Concat(m.NodeWarnings, m.DiskWarnings) {
		fmt.Fprintf(&b, "Warning: %s.\n", escape.OneLine(warning))
	}
	text := strings.TrimRight(b.String(), "\n") + "\n"
	_, err := io.WriteString(w, text+formatTopics(m, o))
	return err
}

// repeatsSituation reports whether f only says that topics have moved, which the first lines have said.
func repeatsSituation(m client.MirrorStatus, f protection.Finding) bool {
	if m.Situation.Name != protection.MovedToTarget {
		return m.Situation.Name == protection.SituationName(protection.FailedOver) && f.Kind == protection.KindStopped
	}
	moved, _ := protection.Find(m.Findings, protection.KindTargetMoved)
	someStayed := slices.ContainsFunc(f.Topics, func(topic string) bool { return !moved.Names(topic) })
	return f.Kind == protection.KindTargetMoved || (f.Kind == protection.KindStopped && !someStayed)
}

// formatTopics returns the table of the topics, with totals if it has only the worst ones.
func formatTopics(m client.MirrorStatus, o Options) string {
	said := map[string]bool{"": true, m.Reason: true} // reasons that the table does not repeat
	for _, f := range m.Findings {
		said[f.Clause()] = true
		said[f.Headline()] = true
	}
	delete(said, protection.DeletedOnSource) // it explains the figures in the row
	unwritable, _ := protection.Find(m.Findings, protection.KindTargetPending)
	state := func(t client.TopicStatus) string {
		if unwritable.Names(t.Name) {
			return "stopped, not writable yet"
		}
		return t.Status.String()
	}
	var topics []client.TopicStatus
	var names []string
	states := map[string]int{}
	for _, t := range m.Topics {
		states[state(t)]++
		hasOwnProblem := !said[t.Reason] && t.Reason != protection.DeletedOnSource
		if !o.BeforeReport || hasOwnProblem {
			topics = append(topics, t)
			names = append(names, t.Name)
		}
	}
	allMoved := states[protection.FailedOver.String()] == len(m.Topics) && !o.All // every row would say the same
	namedAbove := m.Situation.Name == protection.MovedToTarget || m.Situation.Name == protection.SourceIsBack
	switch {
	case len(topics) == 0, allMoved && namedAbove:
		return ""
	case allMoved:
		return fmt.Sprintf("\n%s: %s\n", plural.Word(len(names), "Topic", "Topics"), screen.Names(names, false))
	}
	topics, more := screen.Worst(topics, o.All, func(t client.TopicStatus) []int64 {
		levels := []protection.Level{
			protection.FailedOver, protection.Protected, protection.CatchingUp, protection.AtRisk,
		}
		level := int64(slices.Index(levels, t.Status))
		return []int64{
			screen.If(unwritable.Names(t.Name)), level, screen.If(t.DeletedAt.IsZero()), screen.If(!said[t.Reason]),
			t.LastKnownLag, t.RPOMillis,
		}
	})
	var b strings.Builder
	table := tabwriter.NewWriter(&b, 0, 4, 2, ' ', 0)
	_, _ = fmt.Fprint(table, "\nTOPIC\tPARTITIONS\tRECORDS-BEHIND\tTIME-BEHIND\tSTATUS\n")
	for _, t := range topics {
		status := state(t)
		if !said[t.Reason] {
			status += ": " + escape.OneLine(t.Reason)
		}
		printRow(table, t.Name, t.Exposure, status)
	}
	if more > 0 {
		printRow(table, "All "+plural.Count(len(m.Topics), "topic"), m.Exposure, screen.Tally(states))
		_, _ = fmt.Fprintf(table, "Only %d topics are shown, with any problems first; --%s lists all.\n",
			len(topics), screen.Flag)
	}
	_ = table.Flush() // a strings.Builder never fails
	return b.String()
}

func printRow(table io.Writer, name string, e client.Exposure, status string) {
	lag := "-"
	if e.Lag >= 0 {
		lag = fmt.Sprint(e.Lag)
	}
	partitions := "-"
	if e.Partitions > 0 {
		partitions = fmt.Sprint(e.Partitions)
	}
	_, _ = fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", name, partitions, lag, timefmt.Millis(e.RPOMillis), status)
}

// Window describes the loss that an RPO in milliseconds allows. The text completes "you would lose".
func Window(rpoMillis int64) string {
	return "at most the last " + timefmt.Millis(rpoMillis) + " of writes"
}

// loss describes the records that a failover would lose. The text completes "you would lose".
func loss(e client.Exposure) string {
	switch {
	case e.IsHealthy(), e.Lag == 0 && e.RPOMillis >= 0:
		return Window(e.RPOMillis)
	case e.Lag > 0 && e.RPOMillis >= 0:
		return Window(e.RPOMillis) + ", including " + plural.Count(e.Lag, "known record")
	case e.Lag >= 0:
		return plural.Phrase(e.Lag, "record that has", "records that have") + " not been copied yet"
	case e.RPOMillis >= 0:
		return fmt.Sprintf("an unknown number of records (%d at the last check), and %s",
			e.LastKnownLag, Window(e.RPOMillis))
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
