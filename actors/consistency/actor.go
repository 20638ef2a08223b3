package consistency

import (
	"context"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
)

type (
	tick struct{ number int64 }
	// decideRequest asks for the final point of the stop that was requested at the time at. done is closed after the
	// step that serves the request.
	decideRequest struct {
		at   int64
		done chan<- struct{}
	}
	stepDone struct{ pause time.Duration }
)

var errSuperseded = errors.New("a failover is waiting")

// pointActor schedules the steps of one mirror. A step blocks, so it runs in a worker, which has the
// session to itself until it sends stepDone.
type pointActor struct {
	manager *Manager
	session *session
	ctx     context.Context //nolint:containedctx // canceled when the actor stops
	cancel  context.CancelFunc

	ticks     int64
	interrupt context.CancelCauseFunc // ends the running step's reads; nil if no step is running
	serving   []decideRequest         // the requests that the running step serves
	waiting   []decideRequest
}

// Receive implements [actor.Actor].
func (a *pointActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		a.startStep(c)
	case *actor.Stopping, *actor.Restarting:
		a.cancel()
	case tick:
		if m.number == a.ticks {
			a.startStep(c)
		}
	case decideRequest:
		a.waiting = append(a.waiting, m)
		switch {
		case a.interrupt == nil:
			a.startStep(c)
		case len(a.serving) == 0:
			a.interrupt(errSuperseded)
		}
	case stepDone:
		for _, r := range a.serving {
			close(r.done)
		}
		a.serving = nil
		a.interrupt = nil
		if len(a.waiting) > 0 {
			a.startStep(c)
		} else {
			actors.SendAfter(c, a.manager.config.Clock, m.pause, tick{a.ticks})
		}
	}
}

func (a *pointActor) startStep(c actor.Context) {
	reading, interrupt := context.WithCancelCause(a.ctx)
	a.ticks = a.ticks + 1
	a.interrupt = interrupt
	a.serving = a.waiting
	a.waiting = nil
	stops := map[int64]bool{}
	for _, r := range a.serving {
		stops[r.at] = true
	}
	root := c.ActorSystem().Root
	self := c.Self()
	a.manager.workers.Go(func() {
		defer interrupt(nil)
		root.Send(self, stepDone{a.session.step(a.ctx, reading, stops)})
	})
}
