package fsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/looplab/fsm"

	"kagami/messages"
)

// ErrRefused means that no transition accepts an event in the current state.
var ErrRefused = errors.New("transition refused")

// Change is a state change that a [Machine] has accepted.
type Change struct {
	From, To   messages.State
	Event      Event
	Transition *Transition
}

// Machine is the looplab/fsm state machine of one partition. It holds the state, accepts or refuses
// events and determines their target. The caller changes the state in three steps: it calls
// [Machine.Propose], persists the target, and calls [Machine.Commit].
//
// The underlying looplab FSM takes several kilobytes, so an idle partition can free that memory
// with [Machine.Release]. The next event rebuilds the FSM in the same state.
type Machine struct {
	active     *fsm.FSM       // The looplab machine. It is built on demand and is nil after Release.
	releasedIn messages.State // The partition's state, used only while there is no looplab machine.
}

// NewMachine returns a machine in state s, which is usually the persisted state.
func NewMachine(s messages.State) Machine { return Machine{releasedIn: s} }

// State returns the current state.
func (m *Machine) State() messages.State {
	if m.active == nil {
		return m.releasedIn
	}
	return parseState(m.active.Current())
}

// Propose fires an event and returns the change that it causes, or an error that wraps
// [ErrRefused]. The state does not change until [Machine.Commit].
//
// looplab allows one target per event and state, but an event such as EventRetry has
// several, selected by guards. Each transition is therefore registered under its own
// name, and Propose fires the event's transitions until the machine accepts one.
func (m *Machine) Propose(on Event, f Facts) (Change, error) {
	machine := m.ensureFSM()
	for i := range transitions {
		tr := &transitions[i]
		if !slices.Contains(tr.On, on) {
			continue
		}
		p := proposal{guard: tr.If, facts: f}
		var canceled fsm.CanceledError
		if err := machine.Event(uncancelled{}, tr.Name, &p); errors.As(err, &canceled) && canceled.Err == nil {
			return Change{From: m.State(), To: p.target, Event: on, Transition: tr}, nil
		}
	}
	return Change{}, fmt.Errorf("%w: %q in %s (desired %s)", ErrRefused, on, m.State(), f.Desired)
}

// Commit moves the machine to the target of a change that has been persisted.
func (m *Machine) Commit(c Change) { m.ensureFSM().SetState(c.To.String()) }

// Release frees the looplab machine and remembers only its state.
func (m *Machine) Release() { *m = NewMachine(m.State()) }

// ensureFSM returns the looplab machine, building it first if it was released.
func (m *Machine) ensureFSM() *fsm.FSM {
	if m.active == nil {
		m.active = fsm.NewFSM(m.releasedIn.String(), looplabEvents, fsm.Callbacks{"before_event": beforeEvent})
	}
	return m.active
}

// proposal is the argument of the beforeEvent callback, which checks guard against facts and sets
// target to the transition's target state.
type proposal struct {
	guard  Guard
	facts  Facts
	target messages.State
}

// beforeEvent runs when looplab has found the event valid in the current state. If the
// guard fails, it cancels the event with an error. Otherwise it records the target and
// cancels without an error, because the machine must not move until the target is
// persisted.
func beforeEvent(_ context.Context, e *fsm.Event) {
	p, ok := e.Args[0].(*proposal)
	if !ok || !p.guard.Holds(p.facts) {
		e.Cancel(ErrRefused)
		return
	}
	p.target = parseState(e.Dst)
	e.Cancel()
}

// looplabEvents is the transition table in looplab's format.
var looplabEvents = func() fsm.Events {
	out := make(fsm.Events, len(transitions))
	for i, tr := range transitions {
		out[i] = fsm.EventDesc{Name: tr.Name, Src: stateNames(tr.From), Dst: tr.To.String()}
	}
	return out
}()

func stateNames(list []messages.State) []string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = s.String()
	}
	return out
}

func parseState(name string) messages.State {
	for _, s := range messages.States() {
		if s.String() == name {
			return s
		}
	}
	return messages.StateUnknown
}

// uncancelled is a context that is never cancelled. Machine passes it with every event, because a
// cancelled context would leave looplab in mid-transition, rejecting all later events.
type uncancelled struct{}

func (uncancelled) Deadline() (time.Time, bool) { return time.Time{}, false }
func (uncancelled) Done() <-chan struct{}       { return nil }
func (uncancelled) Err() error                  { return nil }
func (uncancelled) Value(any) any               { return nil }
