package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/screen"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/timefmt"
	"kagami/messages"
)

const timeUsage = "a `TIME` such as 14:05, 20m (ago) or 2026-03-01T14:05:00Z"

// parseRewindTime returns nil if the flag was not given. An empty one is an error, because a failover without it ends
// the window.
func parseRewindTime(flag *pflag.Flag, now time.Time) (*messages.RewindTime, error) {
	if !flag.Changed {
		return nil, nil //nolint:nilnil // the flag is optional
	}
	switch at, err := timefmt.Parse(flag.Value.String(), now); {
	case err != nil:
		return nil, fmt.Errorf("--%s: %w", flag.Name, err)
	case at.Relative:
		return &messages.RewindTime{AgoMillis: now.Sub(at.Time).Milliseconds()}, nil
	case at.UnixMilli() == 0: // the request would mean "now"
		return nil, fmt.Errorf("--%s: %s is before any rewind window", flag.Name, flag.Value)
	default:
		return &messages.RewindTime{At: at.UnixMilli()}, nil
	}
}

func formatMillis(millis int64) string { return timefmt.Time(time.UnixMilli(millis)) }

func countRemoved(plan *messages.RewindPlan) (removed int64) {
	for _, t := range plan.Topics {
		removed += t.Removed
	}
	return removed
}

// printRewindPlan shows what a rewind does to the topics and the groups.
func printRewindPlan(w io.Writer, plan *messages.RewindPlan, all bool) error {
	if plan.Began {
		printf(w, "An earlier command has stopped the topics for the restore point of %s.\n\n", formatMillis(plan.At))
		return nil
	}
	printf(w, "The restore point is that of %s. It has nothing that was written later.\n\n", formatMillis(plan.At))
	table := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	printf(table, "TOPIC\tRECORDS-REMOVED\tOFFSETS-RESTORED\tRESULT\n")
	topics, more := screen.Worst(plan.Topics, all, func(t messages.RewindTopic) []int64 {
		return []int64{screen.If(t.Incomplete), t.Removed, t.Restored, int64(len(t.Configs))}
	})
	for _, t := range topics {
		result := "complete until " + formatMillis(t.CompleteAt)
		switch {
		case t.Incomplete:
			result = "MAY LACK RECORDS"
		case t.Kept:
			result = "keeps its later records"
		case t.New:
			result = "empty, because the source has created it since"
		}
		for _, key := range slices.Sorted(maps.Keys(t.Configs)) {
			if t.Configs[key] == "" && key != config.CleanupPolicy {
				result += "; " + key + " is removed"
			} else {
				result += "; " + key + " returns to " + cmp.Or(t.Configs[key], "an empty list")
			}
		}
		printf(table, "%s\t%d\t%d\t%s\n", t.Name, t.Removed, t.Restored, escape.OneLine(result))
	}
	if more > 0 {
		printRewindTotals(table, plan)
		printf(table, "These are the %d topics that change most; --%s lists all.\n", len(topics), screen.Flag)
	}
	groups, more := screen.Worst(plan.Groups, all, func(g messages.RewindGroup) []int64 {
		return []int64{screen.If(g.ReadsOthers), int64(g.Moved)}
	})
	if len(groups) > 0 {
		printf(table, "\nGROUP\tOFFSETS-MOVED\tREMARK\n")
	}
	for _, g := range groups {
		remark := "-"
		if g.ReadsOthers {
			remark = "it also reads topics that are not rewound, and keeps its offsets there"
		}
		printf(table, "%s\t%d\t%s\n", escape.OneLine(g.Name), g.Moved, remark)
	}
	if more > 0 {
		printf(table, "%s\n", screen.More(more, "group"))
	}
	printf(table, "\n")
	err := table.Flush()
	for _, line := range failover.DescribeNotes(plan.Warnings) {
		printf(w, "Warning: %s.\n", escape.OneLine(line))
	}
	return err
}

func printRewindTotals(table io.Writer, plan *messages.RewindPlan) {
	var restored int64
	results := map[string]int{}
	for _, t := range plan.Topics {
		restored += t.Restored
		switch {
		case t.Incomplete:
			results["with possible loss"]++
		case t.Kept:
			results["kept"]++
		case t.New:
			results["emptied"]++
		default:
			results["rewound"]++
		}
		if len(t.Configs) > 0 {
			results["with earlier configs"]++
		}
	}
	printf(table, "All %d topics\t%d\t%d\t%s\n", len(plan.Topics), countRemoved(plan), restored, screen.Tally(results))
}

// printRewindPreview precedes the question whether to rewind.
func printRewindPreview(cmd *cobra.Command, m client.MirrorStatus, plan *messages.RewindPlan) error {
	w := cmd.ErrOrStderr()
	err := printRewindPlan(w, plan, showsAll(cmd))
	var written []string
	for _, t := range plan.Topics {
		if t.Written && len(t.Producers) > 0 {
			written = append(written,
				fmt.Sprintf("%s (producer IDs %s)", t.Name, strings.Trim(fmt.Sprint(t.Producers), "[]")))
		} else if t.Written {
			written = append(written, t.Name)
		}
	}
	if len(written) > 0 {
		printf(w, "Warning: producers still write to these topics on the source. Stop or move them first, "+
			"or a return quarantines their records unprocessed: %s.\n", screen.Names(written, showsAll(cmd)))
	}
	if m.Target.Fed() {
		printf(w, "The target %s has the later records, and keeps these topics locked until they are mirrored again.\n",
			escape.OneLine(m.Target.Address))
	}
	return err
}

// printWindowEnd warns before an ordinary failover that it gives up the way back to before an early removal.
func printWindowEnd(w io.Writer, m client.MirrorStatus, all bool) {
	options := "--at "
	if m.Target.Fed() {
		options = "--to kagami --at "
	}
	var removals []protection.Finding
	for _, f := range m.Findings {
		if f.Kind == protection.KindEarlyRemoval && f.Risk && !f.RewindTo.IsZero() {
			removals = append(removals, protection.Finding{
				Topics: f.Topics,
				Text: "this failover ends the rewind window, and does not bring back the records that the source " +
					"has removed; to get them back, add " + options + timefmt.Time(f.RewindTo),
			})
		}
	}
	for _, f := range screen.Findings(removals, all) {
		printf(w, "Warning: %s.\n", screen.Describe(f, all))
	}
}
