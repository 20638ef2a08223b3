package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/cmd/internal/compare"
	"kagami/internal/clock"
	"kagami/internal/escape"
	"kagami/messages"
)

const targetPollInterval = 200 * time.Millisecond

// followToTarget makes the rows of the topics that are being copied describe the mirror's target, if it has one.
// Clients cannot read there while the guest leads, so it relies on the batches that the feed has read back.
func followToTarget(
	ctx context.Context, c *client.Client, o Options, topics []compare.Topic, rows []compare.Row,
) error {
	var copying []string
	for _, t := range topics {
		if t.Copying {
			copying = append(copying, t.Name)
		}
	}
	listed, err := c.ListMirrorTopics(ctx, copying)
	if err != nil || !slices.ContainsFunc(copying, func(name string) bool { return listed[name].Fed }) {
		return err
	}
	wall := clock.Wall{}
	here := slices.Clone(rows)
	for deadline := wall.Now().Add(catchUpPatience); ; {
		report, err := c.Target(ctx, messages.TargetRequest{Action: messages.TargetStatus, Mirror: o.Mirror})
		if errors.Is(err, kerr.ResourceNotFound) || (err == nil && !report.Feeds()) {
			return nil
		} else if err != nil {
			return fmt.Errorf("ask what the mirror's target has, which needs DESCRIBE on the cluster: %w", err)
		}
		onTarget, equal := describeTarget(report, copying, here)
		copy(rows, onTarget) // they are printed even if ctx ends
		if equal || wall.Now().After(deadline) || wall.Sleep(ctx, targetPollInterval) != nil {
			_, _ = fmt.Fprintf(o.Notes, "Note: the destination is the target %s. "+
				"The source was compared with Kagami's copy, and Kagami reads back a sample from the target.\n",
				escape.OneLine(report.Address))
			return context.Cause(ctx)
		}
	}
}

// describeTarget returns the rows with the target in place of this cluster, and whether it adds no difference.
func describeTarget(report messages.TargetReport, topics []string, rows []compare.Row) (_ []compare.Row, equal bool) {
	partitions := map[messages.TopicPartition]messages.TargetProgress{}
	fed := map[string]bool{}
	for _, p := range report.Partitions {
		partitions[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p
	}
	for _, name := range topics {
		fed[name] = true
	}
	rows = slices.Clone(rows)
	equal = true
	for i, row := range rows {
		if !row.Equal() || !fed[row.Topic] {
			continue
		}
		p, known := partitions[messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}]
		if !known || slices.Contains(report.Stuck, row.Topic) {
			p.Problem = cmp.Or(p.Problem, report.Problem)
		}
		switch {
		case p.Problem != "":
			row.Difference = "on the target: " + escape.OneLine(p.Problem)
		case !known || p.Copied < 0 || p.Limit < 0:
			row.Difference = "the target is not known to have the partition"
		case p.Copied < min(row.DestEnd, p.Limit):
			row.Difference = fmt.Sprintf("the target lacks the records from offset %d on", p.Copied)
		}
		row.DestEnd = max(row.DestStart, min(row.DestEnd, p.Copied))
		rows[i] = row
		equal = equal && row.Equal()
	}
	return rows, equal
}
