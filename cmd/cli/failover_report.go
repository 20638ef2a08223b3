package cli

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"

	"kagami/client/failover"
	"kagami/cmd/internal/screen"
	"kagami/cmd/internal/status"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
)

// alreadyStopped is the result of a dry run that has nothing left to do.
const alreadyStopped = "Nothing was changed. An earlier command has already stopped the selected topics; " +
	"see kagami status."

// reportPage is the text of a failover's, a switchover's or a rewind's report: the result, the losses, and the next
// steps.
type reportPage struct {
	*failover.Report
	conn *connection
	all  bool // shorten nothing
}

func (r reportPage) print(w io.Writer) error {
	switch {
	case len(r.Unchanged) > 0:
		printf(w, "Nothing was changed. These topics of mirror %s are already writable on %s: %s\n",
			r.Mirror, cmp.Or(escape.OneLine(r.Target), "this cluster"), screen.Names(r.Unchanged, r.all))
		return nil
	case r.Repeated && r.Return != nil:
		printf(w, "Nothing was changed. An earlier command has already moved the topics, with this result.\n")
	case r.Repeated && r.DryRun:
		printf(w, "%s\n", alreadyStopped)
		return nil
	case r.Repeated:
		printf(w, "An earlier command has already stopped the selected topics, with this result.\n")
	}
	r.printDestinations(w)
	live, deleted := r.SplitTopics()
	if err := r.printLosses(w, live); err != nil {
		return err
	}
	if len(live) > 0 && len(deleted) > 0 {
		printf(w, "\nThe source had deleted these topics earlier. Their copies are kept, each with its own time:\n")
	}
	if err := r.printLosses(w, deleted); err != nil {
		return err
	}
	if remarks := r.remarks(); len(remarks) > 0 {
		printf(w, "\n%s\n", strings.Join(remarks, "\n"))
	}
	r.printDenials(w)
	if r.DryRun {
		return nil
	}
	printf(w, "\nNext steps:\n")
	for i, step := range r.steps() {
		printf(w, "  %d. %s\n", i+1, step)
	}
	if advice := r.stateAdvice(); advice != "" {
		printf(w, "%s\n", advice)
	}
	return nil
}

// printDenials names the copied ACLs that reject writes. On this cluster, each has the command that removes it.
func (r reportPage) printDenials(w io.Writer) {
	denials, more := screen.First(r.Denials, r.all)
	switch {
	case len(denials) == 0:
		return
	case r.Target == "":
		printf(w, "\nThese ACLs were copied from the source and deny writes here too. "+
			"Remove those that only fence the source:\n")
	default:
		printf(w, "\nWarning: if the target has these ACLs of the source, they deny writes there too:\n")
	}
	command := "kagami acl remove " + r.conn.LongOptions()
	for _, d := range denials {
		printf(w, "  %s\n", escape.OneLine(d.ACL))
		if r.Target == "" {
			printf(w, "    %s\n", escape.OneLine(command+" "+d.RemoveArgs))
		}
	}
	if more > 0 {
		printf(w, "  and %d more; to see all ACLs, run: %s\n", more, r.conn.Command("acl list", ""))
	}
}

// printLosses prints a table of topics. It has the column ROLLED-BACK only if a rollback applies.
func (r reportPage) printLosses(w io.Writer, all []failover.TopicReport) error {
	if len(all) == 0 {
		return nil
	}
	rollsBack := len(r.Consistent) > 0 || r.Rewind != nil ||
		slices.ContainsFunc(all, func(t failover.TopicReport) bool { return t.RolledBack != 0 })
	table := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	row := func(topic, partitions, age, rolledBack, missing string) {
		if rollsBack {
			age += "\t" + rolledBack
		}
		printf(table, "%s\t%s\t%s\t%s\n", topic, partitions, age, missing)
	}
	row("TOPIC", "PARTITIONS", "GROUP-OFFSETS-AGE", "ROLLED-BACK", "RECORDS-NOT-COPIED")
	topics, more := screen.Worst(all, r.all, func(t failover.TopicReport) []int64 {
		age := math.MaxInt64 - max(0, t.MissingAfter.UnixMilli())
		return []int64{screen.If(isUnbounded(t)), protection.AddLags(t.Missing, t.RolledBack), age}
	})
	for _, t := range topics {
		rolledBack := "unknown"
		if t.RolledBack >= 0 {
			rolledBack = fmt.Sprint(t.RolledBack)
		}
		row(t.Name, fmt.Sprint(t.Partitions), timefmt.Millis(t.OffsetsAgeMillis), rolledBack, describeMissing(t))
	}
	if more == 0 {
		return table.Flush()
	}
	sum, unbounded := sumLosses(all)
	rolledBack := fmt.Sprint(sum.RolledBack)
	missing := describeMissing(sum)
	if slices.ContainsFunc(all, func(t failover.TopicReport) bool { return t.RolledBack < 0 }) {
		rolledBack = "at least " + rolledBack
	}
	if unbounded > 0 {
		missing = fmt.Sprintf("at least %d; unknown in %s", sum.Missing, plural.Count(unbounded, "topic"))
	}
	row("All "+plural.Count(len(all), "topic"), fmt.Sprint(sum.Partitions), timefmt.Millis(sum.OffsetsAgeMillis),
		rolledBack, missing)
	rest := "for every partition, run: kagami audit --events"
	switch {
	case r.DryRun:
		rest = "--" + screen.Flag + " lists all."
	case r.isSwitchover(): // it measures the loss on the source, and the cluster does not store that
		rest = "to list all, repeat the command with --" + screen.Flag + "."
	}
	printf(table, "Only %d topics are shown, with any losses first; %s\n", len(topics), rest)
	return table.Flush()
}

func (r reportPage) isSwitchover() bool {
	return slices.ContainsFunc(r.Topics, func(t failover.TopicReport) bool { return t.Final })
}

func isUnbounded(t failover.TopicReport) bool {
	return t.Missing < 0 || (!t.Final && t.MissingAfter.IsZero())
}

// sumLosses adds the known counts of one or more topics, and takes the worst of their times. It also counts the
// topics whose loss has no bound.
func sumLosses(topics []failover.TopicReport) (sum failover.TopicReport, unbounded int) {
	sum = failover.TopicReport{Final: true, MissingAfter: topics[0].MissingAfter}
	for _, t := range topics {
		sum.Partitions += t.Partitions
		sum.Missing += max(0, t.Missing)
		sum.RolledBack += max(0, t.RolledBack)
		sum.Final = sum.Final && t.Final
		if isUnbounded(t) {
			unbounded++
		}
		if t.MissingAfter.Before(sum.MissingAfter) {
			sum.MissingAfter = t.MissingAfter
		}
		if t.RPOMillis != nil && (sum.RPOMillis == nil || *t.RPOMillis > *sum.RPOMillis) {
			sum.RPOMillis = t.RPOMillis
		}
		if t.OffsetsAgeMillis < 0 || sum.OffsetsAgeMillis < 0 {
			sum.OffsetsAgeMillis = -1
		} else {
			sum.OffsetsAgeMillis = max(sum.OffsetsAgeMillis, t.OffsetsAgeMillis)
		}
	}
	return sum, unbounded
}

func describeMissing(t failover.TopicReport) string {
	switch {
	case t.Missing < 0:
		return "unknown"
	case t.Final:
		return fmt.Sprint(t.Missing)
	case t.MissingAfter.IsZero():
		return fmt.Sprintf("at least %d", t.Missing)
	case t.RPOMillis != nil && t.Missing == 0:
		return status.Window(*t.RPOMillis)
	case t.RPOMillis != nil:
		return fmt.Sprintf("%d known; %s", t.Missing, status.Window(*t.RPOMillis))
	}
	return fmt.Sprintf("%d known; writes after %s may be missing", t.Missing, timefmt.Time(t.MissingAfter))
}

// describeJumps returns the topics with an offset jump, and a note about the sizes.
func describeJumps(r *failover.Report) (topics []string, text string) {
	var sizes []int64
	rows, _ := r.SplitTopics() // the jump of a deleted topic grows with the time since its deletion
	if len(rows) == 0 {
		rows = r.Topics
	}
	for _, t := range rows {
		if len(t.Jumps) > 0 {
			topics = append(topics, t.Name)
		}
		for _, jump := range t.Jumps {
			sizes = append(sizes, jump.Size())
		}
	}
	if len(sizes) == 0 {
		return nil, ""
	}
	size := fmt.Sprint(slices.Min(sizes))
	if slices.Max(sizes) > slices.Min(sizes) {
		size += fmt.Sprintf(" to %d", slices.Max(sizes))
	}
	return topics, "offsets jump by " + size + " in each partition, which other tools can count as lag"
}

// printDestinations says where the topics are writable.
func (r reportPage) printDestinations(w io.Writer) {
	var onTarget string
	if r.Target != "" {
		onTarget = " on the target " + escape.OneLine(r.Target)
	}
	count := len(r.Topics) + len(r.Promoted) - len(r.Here)
	if r.DryRun {
		printf(w, "Nothing was changed. A failover would make %s of mirror %s writable%s, with this result:\n\n",
			plural.Count(count, "topic"), r.Mirror, onTarget)
	} else {
		printf(w, "%s of mirror %s %s writable%s.\n\n",
			plural.Count(count, "topic"), r.Mirror, plural.Word(count, "is", "are"),
			cmp.Or(onTarget, " on this cluster"))
	}
	if len(r.Here) > 0 {
		names := screen.Names(r.Here, r.all)
		if _, more := screen.First(r.Here, r.all); more > 0 && !r.DryRun {
			names += "; for all of them, run: kagami status --" + screen.Flag
		}
		printf(w, "Warning: the applications of these topics must run on THIS cluster, because the target does not "+
			"get them: %s.\n\n", names)
	}
	if len(r.Promoted) > 0 {
		printf(w, "Note: %s.\n\n", protection.Finding{
			Topics: r.Promoted,
			Text: "promoted, so there is no offset jump on the target, whose copy is complete only until the time " +
				"that kagami target promote printed; this cluster's copy may have later records, which kagami " +
				"reverse moves to the quarantine",
		})
	}
}

// remarks returns a line for each loss that the table lacks, and for each other consequence.
func (r reportPage) remarks() (lines []string) {
	add := func(label string, findings ...protection.Finding) {
		for _, f := range screen.Findings(findings, r.all) {
			lines = append(lines, label+": "+screen.Describe(f, r.all)+".")
		}
	}
	note := func(topics []string, text string) {
		switch _, more := screen.First(topics, r.all); {
		case more > 0 && len(topics) == len(r.Topics)+len(r.Promoted):
			add("Note", protection.Finding{Text: fmt.Sprintf("all %d topics: %s", len(topics), text)})
		case len(topics) > 0:
			add("Note", protection.Finding{Topics: topics, Text: text})
		}
	}
	if r.Return != nil {
		if paused := r.Return.PausedMillis; paused != nil {
			lines = append(lines, "Writes were paused for at most "+timefmt.Millis(*paused)+".")
		}
		for _, text := range r.Return.Notes {
			lines = append(lines, "Note: "+escape.OneLine(text)+".")
		}
	}
	add("Also lost", r.NotCopied...)
	add("Not part of this mirror", r.OtherMirrors...)
	add("Warning", slices.DeleteFunc(slices.Clone(r.Warnings), func(f protection.Finding) bool {
		return f.Kind.NotCopied()
	})...)
	note(r.Inconsistent, "NOT at a consistent point, so transactions can be incomplete, "+
		"and exactly-once applications that use them may repeat work in any topic")
	if r.Rewind == nil {
		note(r.Consistent,
			"at the consistent point; kagami quarantine list shows any records that the failover rolls back")
	} else {
		lines = append(lines, "Note: kagami quarantine list shows what the rewind to "+
			formatMillis(r.Rewind.At)+" removes. "+
			"ACLs, users, quotas and effects outside Kafka do not return, and applications repeat those effects.")
	}
	note(describeJumps(r.Report))
	note(r.WithoutJump, "no offset jump, so an application that stores offsets outside Kafka can skip new records if "+
		"it has read beyond the copy")
	note(r.GroupsUnmoved, "some caught-up groups may not have been moved past the failover's marker, because a group "+
		"coordinator did not respond; they lose no record, but show lag until they read on; see "+
		"docs/reference/clients.md#crossing-the-offset-jump")
	for _, f := range screen.Findings(r.Notes, r.all) {
		lines = append(lines, strings.TrimSpace("Note: "+screen.Describe(f, r.all)+". "+escape.OneLine(f.Fix)))
	}
	return lines
}

// steps says what to do now that the topics accept writes.
func (r reportPage) steps() []string {
	const keepAway = "Keep clients away from the old source. Records that it accepts from now on are not copied."
	var caution string // see docs/how-to/failover.md#consumers-that-use-librdkafka
	if r.Transactional {
		caution = " In a topic with transactions, a librdkafka consumer that closes with a backlog can skip records."
	}
	if address := escape.OneLine(r.Target); address != "" {
		steps := []string{
			"Start the applications with bootstrap.servers=" + address + "." + caution,
			"Watch them catch up with kagami group lag -b " + address +
				", and a --command-config for that cluster if it needs one.",
			"You have no standby for these topics. To get one, reverse the mirror with the command that kagami " +
				"status prints.",
		}
		if r.Return != nil { // the cluster that has given up the topics rejects writes
			return steps
		}
		return slices.Insert(steps, 0, keepAway)
	}
	start := "Start the applications on this cluster." + caution
	watch := "Watch them catch up: " + r.conn.Command("group lag", "")
	switch {
	case r.ReverseMirror != "":
		return []string{
			start + " The old source now copies these topics from this cluster, as mirror " + r.ReverseMirror + ".",
			watch,
		}
	case r.SourceFenced:
		return []string{start + " The old source rejects writes to these topics.", watch}
	case r.isSwitchover():
		return []string{keepAway, start, watch}
	case r.Rewind != nil:
		return []string{
			keepAway,
			"Delete the state that applications keep outside Kafka: Kafka Streams' state.dir, caches, " +
				"and later checkpoints.",
			"Start them on this cluster, or first return the topics to the source; " +
				"see docs/how-to/rewind.md#rewind-the-topics.",
		}
	}
	return []string{
		keepAway, start, watch,
		"This mirror no longer protects the topics. When the source is up, kagami status shows the way back.",
	}
}

// stateAdvice returns the line for applications that keep state outside Kafka, or "" if they need nothing more.
func (r reportPage) stateAdvice() string {
	page := "docs/how-to/failover.md#exactly-once-applications"
	checkpoint := "a checkpoint"
	if r.Target != "" {
		page = "docs/how-to/kafka-standby.md#applications"
		checkpoint = "the second newest checkpoint"
	}
	var needs []string
	if len(r.Consistent) > 0 && r.Rewind == nil {
		needs = append(needs, "an empty state.dir")
	}
	if at := r.CheckpointsSafeBefore; !at.IsZero() && len(r.Promoted) == 0 { // a promotion's time is earlier
		needs = append(needs, checkpoint+" from before "+timefmt.Time(at))
	}
	if len(needs) == 0 && r.isSwitchover() && r.Target == "" {
		return ""
	}
	return "Applications with state outside Kafka need " + cmp.Or(strings.Join(needs, ", or "), "more care") +
		"; see " + page + "."
}
