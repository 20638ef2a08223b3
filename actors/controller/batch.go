package controller

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"

	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// The controller combines queued commands into one append to the metadata log, up to these limits.
// Each command remains a separate record batch.
const (
	appendCommandsMax = 64
	appendRecordsMax  = 20_000
)

// commandBatch is a group of commands that are decided in order, against one image, and appended
// together. The actor sets the first four fields, and decide the others.
type commandBatch struct {
	commands []*submission
	base     *metadata.Image
	env      environment
	epoch    int32

	replies  []pendingReply
	changes  []metadata.Change
	left     []*submission // the commands that did not fit
	panicked error         // set if the worker that ran decide panicked
}

// decide turns the commands into replies and metadata changes. It touches no state of the actor.
func (b *commandBatch) decide(ctx context.Context) {
	img := b.base
	records := 0
	for i, s := range b.commands {
		if records >= appendRecordsMax || ctx.Err() != nil {
			b.left = b.commands[i:]
			return
		}
		select {
		case <-s.abandoned:
			continue // skip the command, because its caller has stopped waiting for the result
		default:
		}
		b.env.who = s.who
		d, next := decideAndApply(img, s.cmd, b.env)
		reply := pendingReply{to: s, outcome: d.outcome, change: -1}
		if len(d.records) > 0 {
			img = next
			reply.change = len(b.changes)
			records += len(d.records)
			b.changes = append(b.changes, metadata.Change{Records: d.records, Requester: s.who, Claim: b.epoch})
		}
		b.replies = append(b.replies, reply)
	}
}

// decideAndApply returns a command's decision, with its secrets encrypted and its audit events, and the resulting
// image.
func decideAndApply(img *metadata.Image, cmd messages.Command, env environment) (decision, *metadata.Image) {
	d := decide(img, cmd, env)
	if len(d.records) == 0 {
		return d, img
	}
	var err error
	if d.records, err = encryptSecrets(img, d.records, env); err != nil {
		return rejectCommand(err), img
	}
	if err := checkRecordBytes(d.records); err != nil {
		return rejectCommand(err), img
	}
	delta, err := img.Apply(img.Offset()+1, d.records)
	if err != nil {
		return rejectCommand(invariant.Violated("command %T produced records that cannot be applied: %v",
			cmd, err)), img
	}
	if !isUrgent(cmd) {
		if err := checkUsage(delta); err != nil {
			return rejectCommand(err), img
		}
	}
	events := auditRecords(cmd, d, delta, env)
	if delta, err = delta.New.Apply(delta.New.Offset()+1, events); err != nil {
		return rejectCommand(invariant.Violated("the audit events of command %T cannot be applied: %v", cmd, err)), img
	}
	d.records = append(d.records, events...)
	return d, delta.New
}

// processPending starts to decide the queued commands. The actor decides urgent commands itself. It
// leaves the others to a worker, so that no request, however expensive, delays a failover.
func (a *controllerActor) processPending() {
	if a.state == stateStandby && a.c.opts.Peers != nil {
		a.rejectPending()
	}
	for a.state == stateActive {
		b := a.takeBatch(true)
		if b == nil {
			break
		}
		b.decide(a.base())
		a.commitBatch(b)
	}
	if a.state != stateActive || a.deciding != nil {
		return
	}
	b := a.takeBatch(false)
	if b == nil {
		return
	}
	a.deciding = b
	ctx := a.running()
	root := a.c.root
	self := a.self
	a.workers.Go(func() {
		defer func() {
			if p := recover(); p != nil {
				b.panicked = fmt.Errorf("decide commands: %v\n%s", p, debug.Stack())
			}
			root.Send(self, b)
		}()
		b.decide(ctx)
	})
}

// takeBatch removes the oldest urgent commands, or the oldest other ones, from the queue. It returns
// nil if there are none.
func (a *controllerActor) takeBatch(urgent bool) *commandBatch {
	matches := func(s *submission) bool { return isUrgent(s.cmd) == urgent }
	if !slices.ContainsFunc(a.pending, matches) {
		return nil
	}
	b := &commandBatch{
		base: a.c.opts.Store.Image(), epoch: a.epoch,
		env: environment{
			node:    a.c.opts.Node,
			live:    a.c.opts.Live(),
			static:  a.c.opts.Static,
			newID:   a.c.newID,
			secrets: a.c.opts.Secrets,
		},
	}
	b.env.nowMillis = a.c.opts.Clock.Now().UnixMilli()
	a.pending = slices.DeleteFunc(a.pending, func(s *submission) bool {
		take := matches(s) && len(b.commands) < appendCommandsMax
		if take {
			b.commands = append(b.commands, s)
		}
		return take
	})
	return b
}

// onDecided handles the batch that the worker has decided.
func (a *controllerActor) onDecided(b *commandBatch) {
	if b.panicked != nil {
		panic(b.panicked) // the supervisor logs it and restarts the actor
	}
	a.deciding = nil
	a.commitBatch(b)
	a.processPending()
}

// commitBatch appends the changes of a decided batch, or responds at once if it has none. If the
// metadata has changed since the batch was decided, it queues the commands again.
func (a *controllerActor) commitBatch(b *commandBatch) {
	switch {
	case len(b.changes) == 0:
		for _, r := range b.replies {
			r.outcome.Offset = b.base.Offset()
			r.to.reply <- r.outcome
		}
	case a.state != stateActive || a.c.opts.Store.Image().Offset() != b.base.Offset():
		b.left = b.commands
	default:
		a.state = stateAppending
		a.inFlight = b.replies
		a.startAppend(appendJob{changes: b.changes})
	}
	a.pending = slices.Concat(b.left, a.pending)
}
