package custody

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/quarantine"
)

const (
	// reportPatience is the longest that a request waits for the controller to record its notice.
	reportPatience = time.Second
	recordTimeout  = 10 * time.Second
	noticesInEvent = 200
)

// Submit sends a command to the controller.
type Submit func(context.Context, messages.Requester, messages.Command) messages.Outcome

// Reporter brings the notices of this node's quarantine to the audit. It is safe for concurrent use.
type Reporter struct {
	keeper  *Keeper
	submit  Submit
	flushes chan chan struct{} // each element is closed after a pass
}

// StartReporter reports notices until stop is called.
func (k *Keeper) StartReporter(ctx context.Context, submit Submit) (_ *Reporter, stop func()) {
	r := &Reporter{keeper: k, submit: submit, flushes: make(chan chan struct{})}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var worker sync.WaitGroup
	worker.Go(func() { r.run(ctx) })
	return r, func() {
		cancel()
		worker.Wait()
	}
}

// Flush waits until the present notices have been recorded, but for at most a second.
func (r *Reporter) Flush(ctx context.Context) {
	ctx, cancel := context.WithTimeoutCause(ctx, reportPatience, messages.ErrTimedOut)
	defer cancel()
	done := make(chan struct{})
	select {
	case r.flushes <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

func (r *Reporter) run(ctx context.Context) {
	cfg := r.keeper.cfg
	for {
		var done chan struct{}
		select {
		case <-ctx.Done():
			return
		case done = <-r.flushes:
		case <-cfg.Store.Noticed():
			done = make(chan struct{})
		}
		for err := r.report(ctx); err != nil; err = r.report(ctx) {
			cfg.Log.Debug("cannot record removals for the audit; will retry", zap.Error(err))
			r.refuseFlushes(ctx)
			if ctx.Err() != nil {
				return
			}
		}
		close(done)
	}
}

// refuseFlushes waits for the next attempt. Flushes return at once meanwhile, because a failover can depend on many.
func (r *Reporter) refuseFlushes(ctx context.Context) {
	ctx, cancel := context.WithTimeoutCause(ctx, surveyInterval, messages.ErrTimedOut)
	defer cancel()
	for {
		select {
		case done := <-r.flushes:
			close(done)
		case <-ctx.Done():
			return
		}
	}
}

// report makes one pass over the notices. Those that arrive meanwhile share the events of the next.
func (r *Reporter) report(ctx context.Context) (failure error) {
	due := r.keeper.cfg.Store.Notices()
	if slices.ContainsFunc(due, endsOneCopy) {
		c, _ := r.keeper.survey(ctx) // a node that does not respond cannot serve its copy either
		var outlived []quarantine.Notice
		due, outlived = c.splitOutlived(due)
		failure = r.forget(outlived)
	}
	failed := map[string]bool{} // by mirror, whose later notices must wait
	for _, group := range groupNotices(due) {
		if mirror := group[0].Mirror; !failed[mirror] {
			err := r.record(ctx, group)
			failed[mirror] = err != nil
			failure = cmp.Or(failure, err)
		}
	}
	return failure
}

func (r *Reporter) record(ctx context.Context, group []quarantine.Notice) error {
	ctx, cancel := context.WithTimeoutCause(ctx, recordTimeout, messages.ErrTimedOut)
	defer cancel()
	cmd := messages.RecordAuditEvents{Mirror: group[0].Mirror, Events: []messages.AuditEvent{eventOf(group)}}
	if err := r.submit(ctx, messages.Requester{}, cmd).Err; err != nil {
		return err
	}
	return r.forget(group)
}

func (r *Reporter) forget(notices []quarantine.Notice) (err error) {
	for _, n := range notices {
		err = cmp.Or(err, r.keeper.cfg.Store.Forget(n))
	}
	return err
}

// endsOneCopy reports whether each node decides about its own copy of the entry.
func endsOneCopy(n quarantine.Notice) bool {
	return n.Fate == messages.EntryExpired || n.Fate == messages.EntryEvicted
}

// splitOutlived separates the notices about the end of a copy that is not the entry's last. The node that has the last
// one reports the end.
func (c census) splitOutlived(notices []quarantine.Notice) (due, outlived []quarantine.Notice) {
	held := map[string]bool{}
	for _, inventory := range c.inventories {
		for _, item := range inventory.Items {
			held[item.ID] = true
		}
	}
	for _, n := range notices {
		if endsOneCopy(n) && held[n.ID] {
			outlived = append(outlived, n)
		} else {
			due = append(due, n)
		}
	}
	return due, outlived
}

// groupNotices returns the runs of notices that can share an event.
func groupNotices(notices []quarantine.Notice) (groups [][]quarantine.Notice) {
	start := 0
	for i, n := range notices {
		first := notices[start]
		hasSameCause := n.Mirror == first.Mirror && n.By == first.By && n.Fate == first.Fate
		if !hasSameCause || n.AtMillis-first.AtMillis > time.Second.Milliseconds() || i-start == noticesInEvent {
			groups = append(groups, notices[start:i])
			start = i
		}
	}
	if start < len(notices) {
		groups = append(groups, notices[start:])
	}
	return groups
}

// actionOf has the fates that are an operator's command.
var actionOf = map[messages.EntryFate]messages.AuditAction{
	messages.EntryDropped: messages.ActionDrop, messages.EntryRestored: messages.ActionRestore,
}

func eventOf(group []quarantine.Notice) messages.AuditEvent {
	first := group[0]
	e := messages.AuditEvent{AtMillis: first.AtMillis, By: first.By, Action: actionOf[first.Fate]}
	for _, n := range group {
		e.Changes = append(e.Changes, messages.AuditChange{Kind: messages.AuditRemoved, Removed: &n.RemovedRecords})
	}
	return e
}
