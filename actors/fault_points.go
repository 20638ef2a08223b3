package actors

import (
	"kagami/internal/invariant"
	"kagami/messages/txns"
)

// MarkerName returns "COMMIT" or "ABORT" for use in the names of crash test locations (see
// [FaultPoint]).
func MarkerName(m txns.Marker) string {
	if m.Commit {
		return "COMMIT"
	}
	return "ABORT"
}

// FaultPoint marks a place in the code at which crash tests can kill or suspend the process. The
// point's name is the three arguments joined by dots. FaultPoint does nothing without the
// faultpoints build tag.
func FaultPoint(actor, effect, place string) {
	if invariant.FaultPoints {
		invariant.Reached(actor + "." + effect + "." + place)
	}
}
