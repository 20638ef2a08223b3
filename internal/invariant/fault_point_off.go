//go:build !faultpoints || !unix

package invariant

// FaultPoints reports whether fault points, the places where tests can kill or pause the process,
// are enabled. It is a constant so that the compiler can remove the code that formats their names
// when they are disabled.
const FaultPoints = false

// Reached marks a point at which tests can kill or pause the process. It does nothing without the
// faultpoints build tag.
func Reached(string) {}
