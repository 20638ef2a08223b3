package kafkacli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

// partitionJSON is one element of the output of --describe --json. The fields after LastMirrorEpoch
// are Kagami's additions to KIP-1279, and are omitted when they do not apply.
type partitionJSON struct {
	Mirror            string        `json:"mirror"`
	Topic             string        `json:"topic"`
	Partition         int32         `json:"partition"`
	SourceOffset      int64         `json:"sourceOffset"`
	DestinationOffset int64         `json:"destinationOffset"`
	Lag               int64         `json:"lag"`
	State             string        `json:"state"`
	LastMirrorEpoch   int32         `json:"lastMirrorEpoch"`
	Retry             *int16        `json:"retry,omitempty"`
	Error             *string       `json:"error,omitempty"`
	Hold              messages.Hold `json:"hold,omitempty"`
	Resolution        string        `json:"resolution,omitempty"`

	// Number of records removed by all of the partition's truncations.
	TruncatedRecords *int64 `json:"cutRecords,omitempty"`
	TruncatedBytes   *int64 `json:"cutBytes,omitempty"`
	TruncatedFrom    *int64 `json:"cutFrom,omitempty"` // the last truncation removed offsets [from, to)
	TruncatedTo      *int64 `json:"cutTo,omitempty"`
	GapFrom          *int64 `json:"gapFrom,omitempty"` // offsets [from, to) were never mirrored
	GapTo            *int64 `json:"gapTo,omitempty"`
	GapTime          string `json:"gapTime,omitempty"`

	healthJSON
}

func (t *mirrorsTool) describe(ctx context.Context) error {
	var names []string
	if t.Mirror != "" {
		names = []string{t.Mirror}
	}
	d, err := t.client.DescribeClusterMirrors(ctx, names, client.DescribeOptions{})
	if err != nil {
		return err
	}
	for _, n := range d.Unreachable {
		t.errf("Warning: node %d (%s) did not respond: %v. Its partitions are shown with state %s.\n",
			n.Node, n.Addr, n.Err, client.StateUnavailable)
	}
	if t.Mirror != "" && d.Mirrors[t.Mirror] != nil && d.Mirrors[t.Mirror].Err != nil {
		return t.withMirrorName(d.Mirrors[t.Mirror].Err)
	}
	var rows []partitionRow
	for _, name := range d.Names() {
		report := cmp.Or(d.Mirrors[name].Report, &protection.Report{})
		if report.Target.Fed() {
			t.errf("Note: the offsets and the lag of mirror %s are those of this cluster's copy. "+
				"For its target %s, run kagami target status.\n", name, escape.OneLine(report.Target.Address))
		}
		for _, f := range report.Findings {
			if f.Kind == protection.KindConflict && len(f.Topics) > 0 {
				t.errf("Warning: conflict in mirror %s: %s [%s] %s %s.\n",
					name, plural.Count(len(f.Topics), "source topic"), strings.Join(f.Topics, ", "),
					plural.Word(len(f.Topics), "is", "are"), f.Text)
			}
		}
		for _, p := range d.Mirrors[name].Partitions {
			if !t.Failed || p.State == messages.StateFailed.String() {
				rows = append(rows, partitionRow{name, p})
			}
		}
	}
	defer t.printPartitionNotes(rows)
	if t.JSON {
		return t.describeJSON(rows)
	}
	t.describeTable(rows)
	return nil
}

type partitionRow struct {
	mirror string
	client.DescribedPartition
}

// failureText returns the partition's last error. If mirroring has halted until an operator
// decides how to proceed (a hold), the text includes the commands that the operator can run.
func (r partitionRow) failureText() string {
	if r.Hold == "" {
		return r.ErrorText
	}
	return fmt.Sprintf("held (%s): %s. %s", r.Hold, r.ErrorText, r.Hold.Resolution(r.mirror, r.Topic))
}

func (t *mirrorsTool) describeTable(rows []partitionRow) {
	if len(rows) == 0 {
		if t.Failed {
			t.outln("No failed mirror partitions found")
		} else {
			t.outln("No mirror partitions found")
		}
		return
	}
	columns := describeColumns()
	if t.Failed {
		columns = append(columns, column{title: "RETRY", width: 8}, column{title: "ERROR", overflow: true})
	}
	var cells [][]string
	for _, r := range rows {
		values := []string{
			r.mirror, r.Topic, formatNumber(r.Partition), formatNumber(r.SourceOffset),
			formatNumber(r.DestinationOffset), formatNumber(r.Lag), r.State, formatNumber(r.RetryAttempt),
			escape.OneLine(t.Connection.Complete(r.failureText(), r.mirror)),
		}
		cells = append(cells, values)
	}
	printTable(t.Out, columns, cells)
}

func describeColumns() []column {
	return []column{
		{title: "MIRROR", width: 30},
		{title: "TOPIC", width: 40},
		{title: "PARTITION", width: 10},
		{title: "SOURCE-OFFSET", width: 15},
		{title: "DESTINATION-OFFSET", width: 18},
		{title: "LAG", width: 8},
		{title: "STATE", width: 12, overflow: true},
	}
}

func (t *mirrorsTool) describeJSON(rows []partitionRow) error {
	out := make([]partitionJSON, 0, len(rows))
	for _, r := range rows {
		p := partitionJSON{
			Mirror: r.mirror, Topic: r.Topic, Partition: r.Partition, SourceOffset: r.SourceOffset,
			DestinationOffset: r.DestinationOffset, Lag: r.Lag, State: r.State, LastMirrorEpoch: r.LastMirrorEpoch,
		}
		p.Hold = r.Hold
		p.Resolution = t.Connection.Complete(r.Hold.Resolution(r.mirror, r.Topic), r.mirror)
		if t.Failed {
			p.Retry = &r.RetryAttempt
			p.Error = &r.ErrorText
		}
		p.healthJSON = r.health()
		if r.Stale || r.Stalled {
			p.Error = &r.ErrorText
		}
		if r.TruncatedRecords > 0 || r.TruncatedBytes > 0 || r.TruncatedFrom >= 0 {
			p.TruncatedRecords = &r.TruncatedRecords
			p.TruncatedBytes = &r.TruncatedBytes
			p.TruncatedFrom = &r.TruncatedFrom
			p.TruncatedTo = &r.TruncatedTo
		}
		if r.GapFrom >= 0 {
			p.GapFrom = &r.GapFrom
			p.GapTo = &r.GapTo
			if !r.GapAt.IsZero() {
				p.GapTime = r.GapAt.Format(time.RFC3339)
			}
		}
		out = append(out, p)
	}
	return t.printJSON(out)
}
