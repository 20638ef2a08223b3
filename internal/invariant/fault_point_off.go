//go:build !faultpoints || !unix

package invariant

// FaultPoints reports whether fault points are enabled. It is a constant so that the compiler can
// remove code that only builds their names.
const FaultPoints = false

// Reached marks a fault point. It does nothing without the faultpoints build tag.
func Reached(string) {}
