// Package handback holds the state machine of a handback into Apache Kafka. Its partitions are those of a feed in
// fsm/feed. It performs no I/O. See docs/design/handback.md.
package handback

import (
	"context"
	"errors"
	"fmt"

	"github.com/looplab/fsm"

	"kagami/messages"
)

// The events of a handback. An operator raises Start, Finish, Abort and Abandon.
const (
	Start       messages.HandbackEvent = "start"
	Prepared    messages.HandbackEvent = "prepared"
	Finish      messages.HandbackEvent = "finish"
	FenceWrites messages.HandbackEvent = "fence"
	Release     messages.HandbackEvent = "release"
	Restored    messages.HandbackEvent = "restored"
	Abort       messages.HandbackEvent = "abort"
	Abandon     messages.HandbackEvent = "abandon"
)

// ErrRefused means that an event is not valid in the current state.
var ErrRefused = errors.New("handback transition refused")

func transition(on messages.HandbackEvent, to messages.HandbackPhase, from ...messages.HandbackPhase) fsm.EventDesc {
	d := fsm.EventDesc{Name: string(on), Dst: string(to)}
	for _, s := range from {
		d.Src = append(d.Src, string(s))
	}
	return d
}

func transitions() fsm.Events {
	running := []messages.HandbackPhase{
		messages.HandbackPreparing, messages.HandbackCopying, messages.HandbackVerifying, messages.HandbackDraining, messages.HandbackReleasing,
	}
	return fsm.Events{
		transition(Prepared, messages.HandbackCopying, messages.HandbackPreparing),
		transition(Finish, messages.HandbackVerifying, messages.HandbackCopying),
		transition(FenceWrites, messages.HandbackDraining, messages.HandbackVerifying),
		transition(Release, messages.HandbackReleasing, messages.HandbackDraining),
		transition(Restored, messages.HandbackFinished, messages.HandbackReleasing),
		transition(Abort, messages.HandbackAborting, running...),
		transition(Restored, messages.HandbackAborted, messages.HandbackAborting),
		transition(Abandon, messages.HandbackAborted, append(running, messages.HandbackAborting)...),
	}
}

// Next returns the phase to which an event leads, or an error that wraps [ErrRefused].
func Next(phase messages.HandbackPhase, on messages.HandbackEvent) (messages.HandbackPhase, error) {
	machine := fsm.NewFSM(string(phase), transitions(), nil)
	if machine.Event(context.TODO(), string(on)) != nil { // a cancelled context would leave looplab in mid-transition
		return phase, fmt.Errorf("%w: %q in %s", ErrRefused, on, phase)
	}
	return messages.HandbackPhase(machine.Current()), nil
}
