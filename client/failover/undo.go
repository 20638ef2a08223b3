package failover

import (
	"context"
	"errors"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/messages"
)

// ErrCannotUndo means that the topics have taken writes since they moved, or that the source cannot take them back.
// They stay writable where they are.
var ErrCannotUndo = errors.New("the failover cannot be undone")

// UndoReport is the result of [Undo] or [PreviewUndo].
type UndoReport struct {
	Mirror string `json:"mirror"`
	Source string `json:"source"` // the source's bootstrap.servers
	// Topics has the topics that are mirrored again, in order. It is empty if all were mirrored already.
	Topics []string `json:"topics"`
	DryRun bool     `json:"dryRun,omitempty"`
}

// Undo mirrors the selected topics from the source again, if none of them has taken writes since its failover or
// switchover. A target to which they had moved is locked, and follows again. Undo does not wait until they have caught
// up. It leaves out the topics that the source had deleted. It uses only Mirror, Topics, Confirm and Progress of o, and
// needs ALTER on the cluster. Its errors include [ErrNoTopics] and [ErrCannotUndo]. After any other, repeat the call,
// because the topics may reject writes until then.
func Undo(ctx context.Context, dst *client.Client, o Options) (*UndoReport, error) {
	return undo(ctx, dst, o, messages.TargetUndo)
}

// PreviewUndo is like [Undo], but changes nothing and does not call Options.Confirm.
func PreviewUndo(ctx context.Context, dst *client.Client, o Options) (*UndoReport, error) {
	o.Confirm = nil
	return undo(ctx, dst, o, messages.TargetPlanUndo)
}

func undo(ctx context.Context, dst *client.Client, o Options, action messages.TargetAction) (*UndoReport, error) {
	if err := cycle.UndoMove.Check(o.given(), nil); err != nil {
		return nil, err
	}
	op, m, err := begin(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	m = op.leaveOutDeleted(m)
	if err := op.askTable(m, cycle.Undo); err != nil {
		return nil, err
	}
	report := &UndoReport{
		Mirror: m.Name, Source: m.Source, Topics: append([]string{}, stoppedTopics(m)...),
		DryRun: action == messages.TargetPlanUndo,
	}
	if len(report.Topics) == 0 {
		return report, nil
	}
	if err := op.Confirm(Plan{Status: m, Topics: report.Topics}); err != nil {
		return nil, err
	}
	result, err := dst.Target(ctx, messages.TargetRequest{Action: action, Mirror: m.Name, Topics: report.Topics})
	if err != nil {
		return nil, err
	}
	if len(result.Refusals) > 0 {
		return nil, newError(ErrCannotUndo, result.Refusals, "the failover was not undone:%s",
			bulletList(result.Refusals))
	}
	return report, nil
}

// leaveOutDeleted returns m without the stopped topics that the source had deleted, unless no others are stopped.
func (op *operation) leaveOutDeleted(m client.MirrorStatus) client.MirrorStatus {
	note := protection.Finding{Text: "deleted on the source, so each copy stays writable; retire it with kagami retire"}
	note.Topics = topicsWhere(m, func(t client.TopicStatus) bool {
		return t.Status == protection.FailedOver && !t.DeletedAt.IsZero()
	})
	if len(note.Topics) == 0 || len(note.Topics) == len(stoppedTopics(m)) {
		return m
	}
	op.logf("Note: %s.", escape.OneLine(note.String()))
	return op.leaveAlone(m, note.Topics...)
}
