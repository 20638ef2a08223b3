package handback

import (
	"context"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/messages"
)

// A step that has to wait is repeated after a delay that doubles from delayMin. While writes are
// fenced, the delay stays short.
const (
	delayMin, delayMax  = 20 * time.Millisecond, time.Second
	delayMaxWriteFenced = 50 * time.Millisecond
)

// errPending means that a step is waiting for something that normally happens by itself. It is not
// reported as a problem.
var errPending = errors.New("in progress")

// Messages that the job actor receives.
type (
	phaseChanged struct{}
	// stepDue is a timer message that starts the next step. number identifies the step after which the
	// timer was set, so that an outdated timer is ignored.
	stepDue struct{ number int }
	// stepDone reports the end of a step. If err is nil, the next step starts at once.
	stepDone struct{ err error }
)

// jobActor moves a handback through its phases. It runs its blocking work in a worker goroutine, one step at a time.
type jobActor struct {
	*run
	// newContext returns the context of a step.
	newContext func() (context.Context, context.CancelFunc)
	cancelStep context.CancelFunc // nil between steps
	number     int
	delay      time.Duration
	lastError  string
	warnedAt   time.Time
}

func newJobActor(ctx context.Context, r *run) *jobActor {
	return &jobActor{run: r, newContext: func() (context.Context, context.CancelFunc) { return context.WithCancel(ctx) }}
}

// Receive implements actor.Actor.
func (a *jobActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		a.startStep(c)
	case *actor.Stopping, *actor.Restarting:
		if a.cancelStep != nil {
			a.cancelStep()
		}
	case phaseChanged:
		a.log.Info("handback changed its phase", zap.String("phase", string(a.handback().Phase)))
		a.delay = 0
		if a.cancelStep != nil {
			a.cancelStep()
		} else {
			a.startStep(c)
		}
	case stepDue:
		if m.number == a.number && a.cancelStep == nil {
			a.startStep(c)
		}
	case stepDone:
		a.cancelStep = nil
		a.noteProblem(m.err)
		a.scheduleStep(c, m.err)
	}
}

func (a *jobActor) startStep(c actor.Context) {
	ctx, cancel := a.newContext()
	a.cancelStep = cancel
	a.number++
	self := c.Self()
	a.workers.Go(func() {
		defer cancel()
		err := a.stepJob(ctx)
		if err != nil && ctx.Err() != nil {
			err = errPending // the step was interrupted, which is not a problem
		}
		a.System.Root.Send(self, stepDone{err: err})
	})
}

func (a *jobActor) noteProblem(err error) {
	if errors.Is(err, errPending) {
		err = nil
	}
	if now := a.Clock.Now(); err != nil && now.Sub(a.warnedAt) > 30*time.Second {
		a.warnedAt = now
		a.log.Warn("handback cannot proceed yet; retrying", zap.Error(err))
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.problem = err
}

// scheduleStep follows a step that has ended with err.
func (a *jobActor) scheduleStep(c actor.Context, err error) {
	if err == nil {
		a.delay = 0
		a.startStep(c)
		return
	}
	limit := delayMax
	if phase := a.handback().Phase; phase == messages.HandbackDraining || phase == messages.HandbackReleasing {
		limit = delayMaxWriteFenced
	}
	a.delay = min(max(2*a.delay, delayMin), limit)
	if err.Error() != a.lastError {
		a.delay, a.lastError = delayMin, err.Error()
	}
	actors.SendAfter(c, a.Clock, a.delay, stepDue{number: a.number})
}
