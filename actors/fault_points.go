package actors

import (
	"kagami/internal/invariant"
	"kagami/messages/txns"
)

// MarkerName returns "COMMIT" or "ABORT" for use in fault point names.
func MarkerName(m txns.Marker) string {
	if m.Commit {
		return "COMMIT"
	}
	return "ABORT"
}

// FaultPoint names the fault point before or after an effect of a coordinator or of
// the controller.
func FaultPoint(actor, effect, place string) {
	if invariant.FaultPoints {
		invariant.Reached(actor + "." + effect + "." + place)
	}
}
