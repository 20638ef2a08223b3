// Package handback holds the decisions of a handback into Apache Kafka: the state machines of the
// whole job and of each partition, and the guest's response to a follower. It performs no I/O. See
// docs/design/handback.md.
package handback

import (
	"context"
	"errors"
	"fmt"

	"github.com/looplab/fsm"

	"kagami/messages"
)

// Events of the whole handback. An operator raises Start, Finish, Abort and Abandon.
const (
	Start    messages.HandbackEvent = "start"
	Prepared messages.HandbackEvent = "prepared"
	Finish   messages.HandbackEvent = "finish"
	Fence    messages.HandbackEvent = "fence"
	Release  messages.HandbackEvent = "release"
	Restored messages.HandbackEvent = "restored"
	Abort    messages.HandbackEvent = "abort"
	Abandon  messages.HandbackEvent = "abandon"
	// Moved finishes a standing target, all of whose topics have moved there.
	Moved messages.HandbackEvent = "moved"
)

// Events of a partition, in addition to Prepared, Fence and Abort.
const (
	TailSaved   messages.HandbackEvent = "tail-saved"
	TargetMoved messages.HandbackEvent = "target-moved"
	Joined      messages.HandbackEvent = "joined"
	Verified    messages.HandbackEvent = "verified"
	Returned    messages.HandbackEvent = "returned"
	Fail        messages.HandbackEvent = "fail"
)

// ErrRefused means that an event is not valid in the current state.
var ErrRefused = errors.New("handback transition refused")

func transition[S ~string](on messages.HandbackEvent, to S, from ...S) fsm.EventDesc {
	d := fsm.EventDesc{Name: string(on), Dst: string(to)}
	for _, s := range from {
		d.Src = append(d.Src, string(s))
	}
	return d
}

func jobTransitions() fsm.Events {
	running := []messages.HandbackPhase{
		messages.HandbackPreparing, messages.HandbackCopying, messages.HandbackVerifying, messages.HandbackDraining, messages.HandbackReleasing,
	}
	return fsm.Events{
		transition(Prepared, messages.HandbackCopying, messages.HandbackPreparing),
		transition(Finish, messages.HandbackVerifying, messages.HandbackCopying),
		transition(Fence, messages.HandbackDraining, messages.HandbackVerifying),
		transition(Release, messages.HandbackReleasing, messages.HandbackDraining),
		transition(Restored, messages.HandbackFinished, messages.HandbackReleasing),
		transition(Moved, messages.HandbackFinished, messages.HandbackCopying),
		transition(Abort, messages.HandbackAborting, running...),
		transition(Restored, messages.HandbackAborted, messages.HandbackAborting),
		transition(Abandon, messages.HandbackAborted, append(running, messages.HandbackAborting)...),
	}
}

func partitionTransitions() fsm.Events {
	// A partition in HANDING_OVER has a complete, verified copy. It neither fails nor aborts.
	working := []messages.HandbackState{
		messages.PartitionPlanned, messages.PartitionSavingTail, messages.PartitionJoining, messages.PartitionCopying, messages.PartitionDraining,
	}
	return fsm.Events{
		transition(Prepared, messages.PartitionSavingTail, messages.PartitionPlanned),
		transition(TailSaved, messages.PartitionJoining, messages.PartitionSavingTail),
		transition(TargetMoved, messages.PartitionSavingTail, messages.PartitionJoining),
		transition(Joined, messages.PartitionCopying, messages.PartitionJoining),
		transition(Fence, messages.PartitionDraining, messages.PartitionCopying),
		transition(Verified, messages.PartitionHandingOver, messages.PartitionDraining),
		transition(Returned, messages.PartitionHandedOver, messages.PartitionHandingOver),
		transition(Fail, messages.PartitionFailed, working...),
		transition(Abort, messages.PartitionAborting, append(working, messages.PartitionFailed)...),
		transition(Returned, messages.PartitionAborted, messages.PartitionAborting),
	}
}

// Machine is a looplab/fsm machine with states of type S. The caller proposes an event, persists
// the resulting state and then calls Set. A Machine is not safe for concurrent use.
type Machine[S ~string] struct {
	fsm    *fsm.FSM
	target S // set by the callback during Propose
}

// NewJob returns the machine of a whole handback.
func NewJob(phase messages.HandbackPhase) *Machine[messages.HandbackPhase] {
	return newMachine(phase, jobTransitions())
}

// NewPartition returns the machine of one partition.
func NewPartition(state messages.HandbackState) *Machine[messages.HandbackState] {
	return newMachine(state, partitionTransitions())
}

func newMachine[S ~string](state S, transitions fsm.Events) *Machine[S] {
	m := &Machine[S]{}
	m.fsm = fsm.NewFSM(string(state), transitions, fsm.Callbacks{"before_event": func(_ context.Context, e *fsm.Event) {
		m.target = S(e.Dst)
		e.Cancel() // the machine must not move until the new state is persisted
	}})
	return m
}

// State returns the current state.
func (m *Machine[S]) State() S { return S(m.fsm.Current()) }

// Propose returns the state to which an event leads, or an error that wraps [ErrRefused]. It does
// not change the state.
func (m *Machine[S]) Propose(on messages.HandbackEvent) (S, error) {
	err := m.fsm.Event(context.TODO(), string(on)) // a cancelled context would leave looplab in mid-transition
	if !errors.As(err, &fsm.CanceledError{}) {
		return m.State(), fmt.Errorf("%w: %q in %s", ErrRefused, on, m.State())
	}
	return m.target, nil
}

// Set moves the machine to a persisted state.
func (m *Machine[S]) Set(state S) { m.fsm.SetState(string(state)) }
