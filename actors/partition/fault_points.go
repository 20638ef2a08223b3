package partition

import (
	"fmt"
	"strings"

	"kagami/fsm"
	"kagami/internal/invariant"
	"kagami/messages"
)

// outputFaultPoint marks a fault point, at which crash tests can kill the process, around an output
// of the state machine. An example name is "partition.RunStep(abort).before". place is "before",
// "begun" (the job has started) or "after". For a state write, "after" comes just before the actor
// receives the response.
func outputFaultPoint(o fsm.Output, place string) {
	if invariant.FaultPoints && o != nil {
		invariant.Reached("partition." + outputName(o) + "." + place)
	}
}

func outputName(o fsm.Output) string {
	name := strings.TrimPrefix(fmt.Sprintf("%T", o), "fsm.")
	switch o := o.(type) {
	case fsm.RunStep:
		return name + "(" + o.Step.String() + ")"
	case fsm.PersistWrite:
		return name + "(" + stateWriteName(o.Write) + ")"
	default:
		return name
	}
}

// stateWriteName returns the name by which crash tests identify a state write: the new state, "LME"
// if the write only stores the last mirror epoch, and "note" otherwise.
func stateWriteName(w fsm.Write) string {
	switch {
	case w.State != messages.StateUnknown:
		return w.State.String()
	case w.LastMirrorEpoch != messages.NoEpoch:
		return "LME"
	default:
		return "note"
	}
}
