package controller

import (
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// describeCommand says in e which command an operator has sent, unless that is not about mirrors. e must have its
// changes, and image is the metadata after them.
func describeCommand(e *messages.AuditEvent, cmd messages.Command, image *metadata.Image) {
	switch c := cmd.(type) {
	case messages.CreateMirror:
		e.Action = messages.ActionCreate
	case messages.ApplyMirror:
		e.Action = messages.ActionApply
	case messages.DeleteMirror:
		e.Action = messages.ActionDelete
	case messages.AlterConfigs:
		e.Action = alterAction(e.Changes[0])
	case messages.DeleteTopics:
		e.Action = messages.ActionTopicDelete
	case messages.StartMirrorTopics:
		e.Action = messages.ActionStart
		e.Refused = c.Refused
		e.Accepted = listIf(c.Force, "force")
	case messages.PauseMirrorTopics:
		e.Action = messages.ActionPause
	case messages.ResumeMirrorTopics:
		e.Action = messages.ActionResume
	case messages.StopMirrorTopics:
		describeStopCommand(e, c)
	case messages.QuarantineTopics:
		e.Action = messages.ActionRetire
		e.Options = []string{"--quarantine"}
	case messages.UndoFailover:
		e.Action = messages.ActionUndo
	case messages.ReclaimTopics:
		e.Action = messages.ActionReclaim
	case messages.ReverseMirror, messages.MirrorReturned:
		e.Action = messages.ActionReverse
	case messages.StartTarget:
		e.Action = addAction(c.Target)
	case messages.ChangeTarget:
		describeTargetCommand(e, c, metadata.FindTarget(image, c.Mirror, c.ID).Target)
	}
	makesWritable := func(c messages.AuditChange) bool {
		return c.Kind == messages.AuditStop || c.Kind == messages.AuditReclaimed
	}
	hasMoved := func(c messages.AuditChange) bool { return makesWritable(c) && !image.Topic(c.Topic).Move.IsZero() }
	if slices.ContainsFunc(e.Changes, hasMoved) {
		e.Destination = destinationOf(image.Target(e.Mirror).Target)
	} else if slices.ContainsFunc(e.Changes, makesWritable) {
		e.Destination = &messages.Destination{ClusterID: image.ClusterID()}
	}
}

func destinationOf(t messages.Target) *messages.Destination {
	return &messages.Destination{ClusterID: t.ClusterID, Address: t.Address}
}

func listIf(condition bool, entry string) []string {
	if condition {
		return []string{entry}
	}
	return nil
}

// alterAction names a change of configs. Drills and waivers have no requests of their own.
func alterAction(c messages.AuditChange) messages.AuditAction {
	changesOnly := func(key string) bool {
		_, found := c.Configs[key]
		return found && len(c.Configs) == 1
	}
	switch {
	case c.Topic != "":
		return ""
	case changesOnly(config.MirrorLastDrill):
		return messages.ActionDrill
	case changesOnly(config.MirrorChecksWaived):
		return messages.ActionWaive
	}
	return messages.ActionAlter
}

func describeStopCommand(e *messages.AuditEvent, c messages.StopMirrorTopics) {
	e.Options = listIf(c.ToKagami, "--to=kagami")
	switch {
	case c.Rewind != nil:
		e.Action = messages.ActionRewind
		e.Options = append(e.Options, "--at="+timefmt.Time(time.UnixMilli(c.Rewind.At)))
		e.Accepted = listIf(c.Rewind.AcceptsLoss, "accept-data-loss")
	case c.Switchover:
		e.Action = messages.ActionSwitchover
	case c.Retire:
		e.Action = messages.ActionRetire
	case c.OffsetJump || c.Consistent:
		e.Action = messages.ActionFailover
		e.Options = append(e.Options, listIf(!c.Consistent, "--latest")...)
	default:
		e.Action = messages.ActionStop
	}
}

func addAction(t messages.Target) messages.AuditAction {
	if t.Return != nil {
		return messages.ActionReverse
	}
	return messages.ActionTargetAdd
}

func describeTargetCommand(e *messages.AuditEvent, c messages.ChangeTarget, t messages.Target) {
	switch {
	case c.Phase == messages.TargetRemoving || c.Phase == messages.TargetRemoved:
		e.Action = messages.ActionTargetRemove
		e.Accepted = listIf(c.Abandon, "force")
	case c.Return != nil && c.Return.SwitchOver:
		e.Action = messages.ActionSwitchover
		e.Destination = destinationOf(t)
	default: // a repeat with other options
		e.Action = addAction(t)
	}
}
