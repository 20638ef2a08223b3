package kafkacli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/cmd/internal/screen"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

const dryRunEnd = "Dry run: nothing was changed."

// dryRunStop prints what a failover would lose: unmirrored records and open transactions. It works
// while the source is down, by showing the last known lag and its age.
func (t *mirrorsTool) dryRunStop(ctx context.Context, topics []string, m *client.DescribedMirror) error {
	if len(topics) == 0 {
		t.outf("No matching topics found in mirror %s\n%s\n", t.Mirror, dryRunEnd)
		return nil
	}
	columns := []column{
		{title: "TOPIC", width: 40},
		{title: "PARTITION", width: 10},
		{title: "STATE", width: 14, overflow: true},
		{title: "LAG", width: 16},
		{title: "AGE", width: 10},
		{title: "OPEN-TRANSACTIONS", width: 18},
	}
	open := t.openTransactions(ctx, topics)
	var cells [][]string
	var lost int64
	var oldest time.Duration
	unknown := 0
	stale := 0
	for _, p := range m.Partitions {
		txns := formatNumber(p.OpenTransactions)
		if p.OpenTransactions < 0 {
			txns = open[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}]
		}
		if !slices.Contains(topics, p.Topic) {
			continue
		}
		lag, age := lastKnownLag(p)
		if lag >= 0 && p.Lag < 0 {
			stale++
		}
		switch {
		case lag >= 0:
			lost = lost + lag
			oldest = max(oldest, age)
		case p.State != messages.StateStopped.String():
			unknown++
		}
		cells = append(cells, []string{
			p.Topic, formatNumber(p.Partition), p.State, formatNumber(lag), formatAge(age), txns,
		})
	}
	printTable(t.Out, columns, cells)
	t.outf("Would lose %s, based on source offsets that are up to %s old.\n",
		plural.Count(lost, "record"), formatAge(oldest))
	if stale > 0 {
		t.errf("Warning: the lag of %s is not current. Records that the source accepted since would be lost too.\n",
			plural.Count(stale, "partition"))
	}
	if unknown > 0 {
		t.outf("The lag of %s is unknown: the source has never responded.\n", plural.Count(unknown, "partition"))
	}
	t.outln(dryRunEnd)
	return nil
}

// lastKnownLag returns the lag as of the source's last response, and the age of that response.
// Both are -1 if the source never responded or the partition is already stopped.
func lastKnownLag(p client.DescribedPartition) (lag int64, age time.Duration) {
	switch {
	case p.State == messages.StateStopped.String():
		return -1, -1
	case p.SeenSourceAge >= 0 && p.SeenSourceOffset >= 0 && p.LogEnd >= 0:
		return max(0, p.SeenSourceOffset-p.LogEnd), p.SeenSourceAge
	}
	return p.Lag, -1
}

// formatAge rounds d to seconds. It returns "-" if d is negative, which means unknown.
func formatAge(d time.Duration) string {
	if d < 0 {
		return "-"
	}
	return d.Round(time.Second).String()
}

// openTransactions describes each partition's open transactions by comparing its last stable
// offset with its high watermark. It omits partitions whose offsets cannot be listed.
func (t *mirrorsTool) openTransactions(ctx context.Context, topics []string) map[messages.TopicPartition]string {
	adm := kadm.NewClient(t.client.Kgo())
	stable, err1 := adm.ListCommittedOffsets(ctx, topics...)
	ends, err2 := adm.ListEndOffsets(ctx, topics...)
	out := map[messages.TopicPartition]string{}
	if err1 != nil || err2 != nil {
		return out // The OPEN-TRANSACTIONS column then shows "-" for unknown.
	}
	ends.Each(func(end kadm.ListedOffset) {
		lso, ok := stable.Lookup(end.Topic, end.Partition)
		if !ok || lso.Err != nil || end.Err != nil {
			return
		}
		text := "none"
		if lso.Offset < end.Offset {
			text = fmt.Sprintf("from offset %d", lso.Offset)
		}
		out[messages.TopicPartition{Topic: end.Topic, Partition: end.Partition}] = text
	})
	return out
}

// dryRunStart prints what --start would truncate on the destination. The destination cluster
// computes this, because the tool may lack the credentials for the source.
func (t *mirrorsTool) dryRunStart(ctx context.Context, include, exclude []string) error {
	options := client.StartOptions{IncludePatterns: include, ExcludePatterns: exclude, Force: t.Force}
	plan, err := t.client.PlanMirrorStart(ctx, t.Mirror, options)
	if err != nil {
		return t.withMirrorName(err)
	}
	var topics []string
	for _, p := range plan.Partitions {
		topics = append(topics, p.Topic)
	}
	topics = slices.Compact(topics)
	skipped, err := t.skipRetired(ctx, topics, include, exclude)
	if err != nil {
		return err
	}
	topics = slices.DeleteFunc(topics, func(topic string) bool { return skipped[topic] })
	return errors.Join(t.printStartPlan(plan, skipped), t.client.AuthorizeStart(ctx, t.Mirror, topics, options))
}

// printStartPlan prints the plan without the skipped topics. It fails if the start would, or if that is unknown.
func (t *mirrorsTool) printStartPlan(plan *client.Plan, skipped map[string]bool) error {
	for _, n := range plan.Unreachable {
		t.errf("Warning: node %d (%s) did not respond: %v. Its partitions are missing.\n", n.Node, n.Addr, n.Err)
	}
	if len(plan.Partitions) == 0 && len(plan.Unreachable) == 0 && !t.JSON {
		t.outf("No matching topics found yet.\n%s\n", dryRunEnd)
		return nil
	}
	plan.Partitions = slices.DeleteFunc(plan.Partitions, func(p messages.PlannedStart) bool { return skipped[p.Topic] })
	columns := []column{
		{title: "TOPIC", width: 40},
		{title: "PARTITION", width: 10},
		{title: "LOG-END", width: 16},
		{title: "TRUNCATE-TO", width: 16},
		{title: "RECORDS", width: 12},
		{title: "BYTES", width: 14},
		{title: "REASON", overflow: true},
	}
	var cells [][]string
	var sum planTotals
	rows := []map[string]any{}
	for _, p := range plan.Partitions {
		sum.add(p)
		rows = append(rows, map[string]any{
			"topic": p.Topic, "partition": p.Partition, "logEnd": p.LogEnd, "truncateTo": p.TruncateTo,
			"records": p.Records, "bytes": p.Bytes,
			"reason": p.Reason, "unknown": p.Unknown, "refused": p.Refused,
		})
	}
	if t.JSON {
		return errors.Join(t.printJSON(rows), sum.checkStartable(len(plan.Unreachable)))
	}
	shown, more := screen.Worst(plan.Partitions, t.All, func(p messages.PlannedStart) []int64 {
		return []int64{screen.If(p.Refused || p.Unknown), p.Records}
	})
	for _, p := range shown {
		reason := p.Reason
		switch {
		case p.Unknown:
			reason = "unknown: " + reason
		case p.Refused:
			reason = "refused: " + reason
		}
		cells = append(cells, []string{
			p.Topic, formatNumber(p.Partition), formatNumber(p.LogEnd), formatNumber(p.TruncateTo),
			formatNumber(p.Records), formatNumber(p.Bytes), escape.OneLine(reason),
		})
	}
	printTable(t.Out, columns, cells)
	if more > 0 {
		t.outln(screen.More(more, "partition"))
	}
	t.outf("Would truncate %s, %d bytes in %s.\n%s\n",
		plural.Count(sum.records, "record"), sum.bytes, plural.Count(sum.truncated, "partition"), dryRunEnd)
	return sum.checkStartable(len(plan.Unreachable))
}

// planTotals holds the totals over all partitions in the output of --start --dry-run.
type planTotals struct {
	records, bytes              int64
	truncated, unknown, refused int
}

func (t *planTotals) add(p messages.PlannedStart) {
	t.records += max(0, p.Records)
	t.bytes += max(0, p.Bytes)
	switch {
	case p.Unknown:
		t.unknown++
	case p.Refused:
		t.refused++
	}
	if p.Records > 0 {
		t.truncated++
	}
}

// checkStartable returns an error if --start would be refused, or if the dry run could not
// determine its effect on every partition.
func (t *planTotals) checkStartable(unreachableNodes int) error {
	switch {
	case t.unknown > 0 || unreachableNodes > 0:
		return fmt.Errorf("the truncation could not be determined for %s and %s",
			plural.Count(t.unknown, "partition"), plural.Count(unreachableNodes, "node"))
	case t.refused > 0:
		return fmt.Errorf("the start would be refused for %s", plural.Count(t.refused, "partition"))
	}
	return nil
}
