// Package invariant provides assertions and fault injection that depend on build tags.
//
// [Violated] reports a state that should be impossible. It panics under -race or -tags invariants,
// so that tests fail at once. Otherwise it returns an error, so that a production node keeps
// running.
//
// [Reached] marks a fault point, at which tests can kill or pause a process built with -tags
// faultpoints. In other builds it does nothing.
package invariant

import "fmt"

// Violated returns an error that describes a broken invariant. In builds with -race or -tags
// invariants, it panics instead.
func Violated(format string, args ...any) error {
	err := fmt.Errorf("invariant violated: "+format, args...)
	if panics {
		panic(err)
	}
	return err
}
