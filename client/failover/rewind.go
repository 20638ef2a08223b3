package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// failedPatience is how long a partition of a rewind may be FAILED before the command gives up. It covers a retry.
const failedPatience = 5 * time.Second

// PlanRewind returns what [Failover] would do with o.At to the topics of m, once the leaders have counted it. action is
// messages.RewindPreview or messages.RewindExport. It fails with [ErrCannotRewind] if the plan has refusals.
func PlanRewind(
	ctx context.Context, dst *client.Client, o Options, m client.MirrorStatus, action messages.RewindAction,
) (*messages.RewindPlan, error) {
	q := messages.RewindRequest{
		Action:     action,
		Mirror:     m.Name,
		RewindTime: *o.At,
		Topics:     topicNames(m),
		AcceptLoss: o.AcceptDataLoss,
	}
	var err error
	if q.Keep, err = keptTopics(o.Keep, m); err != nil {
		return nil, err
	}
	for {
		plan, err := dst.PlanRewind(ctx, q)
		if errors.Is(err, kerr.InvalidRequest) {
			reason := strings.TrimPrefix(err.Error(), messages.ErrInvalidRequest.Error()+": ")
			return nil, newError(ErrCannotRewind, []string{reason}, "nothing was changed: %s", reason)
		} else if err != nil {
			return nil, fmt.Errorf("plan the rewind: %w", err)
		}
		if reasons := DescribeNotes(plan.Refusals); len(reasons) > 0 {
			return nil, newError(ErrCannotRewind, reasons,
				"nothing was changed, because the topics cannot be rewound to %s:%s",
				timefmt.Time(time.UnixMilli(plan.At)), bulletList(reasons))
		}
		if plan.Uncounted == 0 {
			return &plan, nil
		}
		q.RewindTime = messages.RewindTime{At: plan.At}
		if o.Progress != nil {
			o.Progress(Event{Copying, "Counting the records that the rewind removes", plan.Uncounted})
		}
	}
}

// DescribeNotes returns one line for each note.
func DescribeNotes(notes []messages.RewindNote) (lines []string) {
	for _, n := range notes {
		lines = append(lines, protection.Finding{Topics: n.Topics, Groups: n.Groups, Text: n.Text}.String())
	}
	return lines
}

// keptTopics returns the topics of m that the patterns match.
func keptTopics(keep []string, m client.MirrorStatus) ([]string, error) {
	patterns, err := messages.CompilePatterns(keep)
	if err != nil {
		return nil, err
	}
	if unused := client.UnusedPattern([]client.MirrorStatus{m}, patterns); unused != "" {
		return nil, newError(ErrNoTopics, nil, "no selected topic matches --keep %q, so nothing was changed", unused)
	}
	return slices.DeleteFunc(topicNames(m), func(name string) bool { return !patterns.Match(name) }), nil
}

// planRewind returns nil unless the operation is a rewind.
func (op *operation) planRewind(ctx context.Context, m client.MirrorStatus) (*messages.RewindPlan, error) {
	if op.At == nil {
		return nil, nil //nolint:nilnil // see above
	}
	return PlanRewind(ctx, op.dst, op.Options, m, messages.RewindPreview)
}

// requestRewind stops the topics for a plan. If an earlier command has done that, it retries the partitions that have
// failed.
func (op *operation) requestRewind(
	ctx context.Context, m client.MirrorStatus, plan *messages.RewindPlan,
) (client.TopicResults, error) {
	keep, _ := keptTopics(op.Keep, m) // the plan has checked them
	results, err := op.requestStop(ctx, m, client.StopOptions{
		OffsetJump: true,
		RewindTo:   plan.At,
		Keep:       keep,
		AcceptLoss: op.AcceptDataLoss,
	})
	if err == nil && plan.Began {
		_, err = op.dst.RecoverMirrorTopics(ctx, op.Mirror, topicNames(m))
	}
	return results, err
}

// checkRewinding fails once partitions have been unable to reach their restore point for a while. since is when that
// began, or zero.
func (op *operation) checkRewinding(m client.MirrorStatus, since *time.Time) error {
	var failed []string
	for _, p := range m.Details {
		if p.State != messages.StateStopped.String() && messages.IsRewindError(p.ErrorText) {
			failed = append(failed, describeState(p))
		}
	}
	switch {
	case len(failed) == 0:
		return nil
	case since.IsZero():
		*since = op.clock.Now()
	case op.clock.Now().Sub(*since) >= failedPatience:
		return newError(ErrStopPending, failed, "mirroring has stopped, but these partitions and those that share "+
			"transactions with them stay read-only:%s", bulletList(failed))
	}
	return nil
}

// rewoundTopics returns, by name, the topics whose logs return to the restore point. plan may be nil.
func rewoundTopics(plan *messages.RewindPlan) map[string]messages.RewindTopic {
	if plan == nil {
		return nil
	}
	rewound := map[string]messages.RewindTopic{}
	for _, t := range plan.Topics {
		if !t.Kept {
			rewound[t.Name] = t
		}
	}
	return rewound
}

// addRewind completes the report or the preview of a rewind, if plan is not nil. The plan describes the rewound topics,
// so it replaces what the status before the stop has said about them.
func (r *Report) addRewind(plan *messages.RewindPlan) {
	r.Rewind = plan
	if plan == nil {
		return
	}
	rewound := rewoundTopics(plan)
	isAboutNow := func(f protection.Finding) bool {
		topics := slices.Concat(f.Topics, f.For)
		lasts := f.Kind == protection.KindLeftOut || f.Kind == protection.KindDamaged
		return !lasts && len(topics) > 0 && !slices.ContainsFunc(topics, func(name string) bool {
			return rewound[name].Name == ""
		})
	}
	r.Warnings = slices.DeleteFunc(r.Warnings, isAboutNow)
	r.NotCopied = slices.DeleteFunc(r.NotCopied, isAboutNow)
	for i := range r.Topics {
		t := &r.Topics[i]
		planned, ok := rewound[t.Name]
		// A repeated command has no plan that tells why a topic has missed its point.
		if planned.Incomplete || (plan.Began && slices.Contains(r.Inconsistent, t.Name)) {
			t.Missing = -1
			t.MissingAfter = time.Time{}
		} else if ok && (r.DryRun || slices.Contains(r.Consistent, t.Name)) {
			t.Missing = 0
			t.MissingAfter = time.UnixMilli(planned.CompleteAt).UTC()
		}
		if ok && t.DeletedAt.UnixMilli() > plan.At { // the rewind undoes the deletion
			t.DeletedAt = time.Time{}
		}
		if ok && r.DryRun {
			t.RolledBack = planned.Removed
		}
	}
	if r.DryRun {
		r.Consistent = nil
		r.Inconsistent = nil
	}
	r.CheckpointsSafeBefore = r.safeCheckpointTime()
}
