package mirrorservice

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// eventCopyDelay lets the work of a command go before the copy of its events. It is also the pause before a retry.
	eventCopyDelay = time.Second
	// eventCopyBytesMax limits one append, behind which partitions may wait to store their states.
	eventCopyBytesMax = 256 << 10
	eventCopyTimeout  = 30 * time.Second
)

// copyEvents moves audit events from the metadata to __mirror_state, until the returned function is called.
func (n *Node) copyEvents(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	due := make(chan struct{}, 1)
	wakeIfWaiting := func(image *metadata.Image) {
		if len(image.WaitingEvents()) > 0 {
			wakeup.Send(due)
		}
	}
	unsubscribe := n.config.Store.Subscribe(func(d metadata.Delta) { wakeIfWaiting(d.New) })
	var worker sync.WaitGroup
	worker.Go(func() {
		copied := map[string]int64{}
		for wakeup.Receive(ctx, due) && n.config.Clock.Sleep(ctx, eventCopyDelay) == nil {
			for mirror, events := range n.waitingEvents() {
				if err := n.copyEventsOf(ctx, events, copied); err != nil {
					n.config.Log.Debug("audit events still wait for their copy",
						zap.String(messages.FieldMirror, mirror), zap.Error(err))
				}
			}
			wakeIfWaiting(n.config.Store.Image())
		}
	})
	return func() {
		unsubscribe()
		cancel()
		worker.Wait()
	}
}

// waitingEvents returns the events that this node has to copy, by mirror.
func (n *Node) waitingEvents() map[string][]metadata.StoredEvent {
	byMirror := map[string][]metadata.StoredEvent{}
	for _, e := range n.config.Store.Image().WaitingEvents() {
		if n.Coordinators.Coordinates(e.Mirror) {
			byMirror[e.Mirror] = append(byMirror[e.Mirror], e)
		}
	}
	return byMirror
}

// copyEventsOf copies and releases the events of one mirror. copied has the last ID that is stored but not released, by
// mirror, so that the retries do not fill the log while there is no controller.
func (n *Node) copyEventsOf(ctx context.Context, events []metadata.StoredEvent, copied map[string]int64) error {
	ctx, cancel := context.WithTimeoutCause(ctx, eventCopyTimeout, messages.ErrTimedOut)
	defer cancel()
	last := events[len(events)-1]
	var portion []metadata.StoredEvent
	size := 0
	for _, e := range events {
		if e.ID <= copied[e.Mirror] {
			continue
		}
		portion = append(portion, e)
		size += len(e.JSON)
		if size < eventCopyBytesMax && e.ID != last.ID {
			continue
		}
		if err := n.Coordinators.WriteEvents(ctx, e.Mirror, portion); err != nil {
			return err
		}
		copied[e.Mirror] = e.ID
		portion = nil
		size = 0
	}
	release := messages.ReleaseAuditEvents{Mirror: last.Mirror, Through: last.ID}
	err := n.config.Controller.Submit(ctx, messages.NodeRequester(n.config.Node, "audit"), release).Err
	if err == nil {
		delete(copied, last.Mirror)
	}
	return err
}
