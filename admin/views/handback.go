package views

import (
	"context"
	"slices"
	"time"

	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// handbackTimeout bounds the wait for the progress of a handback. Together with nodeTimeout, it must
// stay below the page's request timeout.
const handbackTimeout = 2 * time.Second

// handbackRow summarizes a mirror's latest handback.
type handbackRow struct {
	Phase     messages.HandbackPhase         `json:"phase"`
	Target    string                         `json:"target"`
	Released  bool                           `json:"released"`
	Abandoned bool                           `json:"abandoned"`
	Problem   string                         `json:"problem"`
	States    map[messages.HandbackState]int `json:"states"` // number of partitions by state
	// Total is the number of offsets to copy, and Left the number that the target lacks. Both are -1
	// unless every partition reports its progress.
	Total int64 `json:"total"`
	Left  int64 `json:"left"`
	// Rows holds the first page of partitions, beginning with those that have failed or are waiting.
	Rows []handbackPartitionRow `json:"rows"`
}

type handbackPartitionRow struct {
	Topic     string                 `json:"topic"`
	Partition int32                  `json:"partition"`
	State     messages.HandbackState `json:"state"`
	Copied    int64                  `json:"copied"`
	End       int64                  `json:"end"`
	Detail    string                 `json:"detail"`
}

// handback returns the summary of a stored handback, or nil if stored is nil.
func (c *Console) handback(ctx context.Context, stored *metadata.Handback) *handbackRow {
	if stored == nil {
		return nil
	}
	r := c.handbackReport(ctx, stored)
	row := &handbackRow{Phase: r.Phase, Target: r.Target, Released: r.Released, Abandoned: r.Abandoned, Problem: r.Problem, States: map[messages.HandbackState]int{}}
	var failed, waiting, others []messages.HandbackProgress
	for _, p := range r.Partitions {
		row.States[p.State]++
		from := max(p.CopyFrom, p.LocalStart)
		if row.Total < 0 || p.Copied == messages.NoOffset || p.LocalEnd == messages.NoOffset {
			row.Total, row.Left = -1, -1
		} else {
			row.Total, row.Left = row.Total+max(0, p.LocalEnd-from), row.Left+max(0, p.LocalEnd-max(from, p.Copied))
		}
		switch {
		case p.State == messages.PartitionFailed:
			failed = append(failed, p)
		case p.Waiting != "":
			waiting = append(waiting, p)
		default:
			others = append(others, p)
		}
	}
	row.Rows = pageAt(slices.Concat(failed, waiting, others), 0, func(p messages.HandbackProgress) handbackPartitionRow {
		out := handbackPartitionRow{p.Topic, p.Partition, p.State, p.Copied, p.LocalEnd, p.Waiting}
		if p.State == messages.PartitionFailed {
			out.Detail = p.Error
		} else if r.Phase.Ended() {
			out.Detail = "The target was left with " + p.Holds() + "."
		}
		return out
	}).Rows
	return row
}

// handbackReport returns the progress of a running handback. If the handback has ended or its
// progress is unavailable, the report has only the stored state.
func (c *Console) handbackReport(ctx context.Context, stored *metadata.Handback) messages.HandbackReport {
	report := stored.Report()
	if !stored.Phase.Ended() {
		ctx, cancel := context.WithTimeoutCause(ctx, handbackTimeout, messages.ErrTimedOut)
		defer cancel()
		live, err := c.cfg.Local.Handback(ctx, stored.Mirror)
		if err == nil {
			return live
		}
		report.Problem = "the progress is unknown: " + err.Error()
	}
	return report
}

// targetRow names a mirror's target. The mirror's figures and findings describe it.
type targetRow struct {
	Address string `json:"address"`
	Fed     bool   `json:"fed"`
}

// newTargetRow returns nil if t is nil or has been removed.
func newTargetRow(t *protection.Target) *targetRow {
	if t == nil || t.Phase == messages.TargetRemoved {
		return nil
	}
	return &targetRow{Address: t.Address, Fed: t.Fed()}
}
