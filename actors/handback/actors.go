package handback

import (
	"context"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fsm/handback"
	"kagami/messages"
)

// A step that has to wait is repeated after a delay that doubles from delayMin. While writes are
// fenced, the delay stays short.
const (
	delayMin, delayMax = 20 * time.Millisecond, time.Second
	delayMaxFenced     = 100 * time.Millisecond
)

// errPending means that a step is waiting for something that normally happens by itself. It is not
// reported as a problem.
var errPending = errors.New("in progress")

// Messages that the job actor and the partition actors receive.
type (
	phaseChanged struct{}
	// stepDue is a timer message that starts the next step. number identifies the step after which the
	// timer was set, so that an outdated timer is ignored.
	stepDue struct{ number int }
	// stepDone reports the end of a step. If err is nil, the next step starts at once.
	stepDone struct{ err error }
	// eventRaised reports that a partition's step has ended with an event.
	eventRaised messages.HandbackChange
)

// stepper runs an actor's blocking work in a worker goroutine, one function (a step) at a time.
type stepper struct {
	*run
	// newContext returns the context of a step.
	newContext func() (context.Context, context.CancelFunc)
	cancelStep context.CancelFunc // nil between steps
	number     int
	delay      time.Duration
	lastError  string
}

func newStepper(ctx context.Context, r *run) stepper {
	return stepper{run: r, newContext: func() (context.Context, context.CancelFunc) { return context.WithCancel(ctx) }}
}

// start runs step and sends its result to the actor.
func (s *stepper) start(c actor.Context, step func(context.Context) any) {
	ctx, cancel := s.newContext()
	s.cancelStep = cancel
	s.number++
	self := c.Self()
	s.workers.Go(func() {
		defer cancel()
		result := step(ctx)
		if done, ok := result.(stepDone); ok && done.err != nil && ctx.Err() != nil {
			result = stepDone{err: errPending} // the step was interrupted, which is not a problem
		}
		s.System.Root.Send(self, result)
	})
}

// receive handles the messages that schedule steps. It reports whether the next step should start
// now.
func (s *stepper) receive(c actor.Context) (due bool) {
	switch m := c.Message().(type) {
	case *actor.Started:
		return true
	case *actor.Stopping, *actor.Restarting, phaseChanged:
		s.delay = 0
		if s.cancelStep != nil {
			s.cancelStep()
		}
		return m == phaseChanged{} && s.cancelStep == nil
	case stepDue:
		return m.number == s.number && s.cancelStep == nil
	case stepDone:
		s.cancelStep = nil
		if m.err == nil {
			s.delay = 0
			return true
		}
		limit := delayMax
		if phase := s.handback().Phase; phase == messages.HandbackDraining || phase == messages.HandbackReleasing {
			limit = delayMaxFenced
		}
		s.delay = min(max(2*s.delay, delayMin), limit)
		if m.err.Error() != s.lastError {
			s.delay, s.lastError = delayMin, m.err.Error()
		}
		actors.SendAfter(c, s.Clock, s.delay, stepDue{number: s.number})
	}
	return false
}

// reportable returns err unless it only says that a step is waiting normally.
func reportable(err error) error {
	if errors.Is(err, errPending) {
		return nil
	}
	return err
}

// jobActor moves a handback through its phases. The partition actors are its children.
type jobActor struct {
	stepper
	newPartition func(messages.TopicPartition) actor.Actor
	// startSession starts the temporary broker. It uses the context of the whole handback, so that the
	// broker keeps running after the calling step has returned.
	startSession func() error
	warnedAt     time.Time
}

func newJobActor(ctx context.Context, r *run) *jobActor {
	return &jobActor{
		stepper:      newStepper(ctx, r),
		startSession: func() error { return r.startSession(ctx) },
		newPartition: func(tp messages.TopicPartition) actor.Actor {
			return &partitionActor{stepper: newStepper(ctx, r), tp: tp, machine: handback.NewPartition(messages.PartitionPlanned)}
		},
	}
}

// Receive implements actor.Actor.
func (a *jobActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		for tp := range a.parts {
			c.Spawn(actors.Props(a.Clock, a.log, func() actor.Actor { return a.newPartition(tp) }))
		}
	case phaseChanged:
		a.log.Info("handback changed its phase", zap.String("phase", string(a.handback().Phase)))
		for _, child := range c.Children() {
			c.Send(child, m)
		}
	case stepDone:
		err := reportable(m.err)
		setText(&a.problem, err)
		if now := a.Clock.Now(); err != nil && now.Sub(a.warnedAt) > 30*time.Second {
			a.warnedAt = now
			a.log.Warn("handback cannot proceed yet; retrying", zap.Error(err))
		}
	}
	if a.receive(c) {
		a.start(c, func(ctx context.Context) any { return stepDone{err: a.stepJob(ctx, a.startSession)} })
	}
}

// partitionActor runs the state machine of one partition. A step does the work of the current state
// and ends with an event. The actor stores the resulting state before it starts the next step.
type partitionActor struct {
	stepper
	tp      messages.TopicPartition
	machine *handback.Machine[messages.HandbackState]
}

// Receive implements actor.Actor.
func (a *partitionActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case eventRaised:
		a.persist(c, messages.HandbackChange(m))
	case stepDone:
		a.parts[a.tp].noteStep(m.err)
	}
	if !a.receive(c) {
		return
	}
	// Take the state from the metadata log. A write that timed out may have been stored nevertheless.
	h := a.handback()
	p := h.Partitions[a.tp]
	a.machine.Set(p.State)
	if p.State.Ended() || h.Phase.Ended() {
		return
	}
	a.start(c, func(ctx context.Context) any {
		event, err := a.stepPartition(ctx, h, &p)
		if err != nil {
			return stepDone{err: err}
		}
		return eventRaised{Event: event, To: p}
	})
}

func (a *partitionActor) persist(c actor.Context, change messages.HandbackChange) {
	var refused error
	change.From = a.machine.State()
	change.To.State, refused = a.machine.Propose(change.Event)
	a.start(c, func(ctx context.Context) any {
		if refused != nil {
			return stepDone{err: refused}
		}
		actors.FaultPoint("handback", string(change.To.State), "before")
		if err := a.store.do(ctx, change); err != nil {
			return stepDone{err: err}
		}
		actors.FaultPoint("handback", string(change.To.State), "after")
		if change.Event == handback.Fail {
			a.log.Error("a partition of the handback failed; abort the handback", zap.Stringer(messages.FieldPartition, a.tp), zap.String("reason", change.To.Error))
		}
		a.logs.notify()
		return stepDone{}
	})
}
