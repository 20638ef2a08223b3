// Package source decides what follows from the observations of a mirror's source. See
// docs/design/protection.md.
//
// Every decision takes this cluster's metadata as a [Local]. A [State] takes the rounds, and yields the window as
// [Rounds] and the source's topics as a [Listing]. [Local.Plan] turns the source's description of some topics into
// actions, and [Local.Findings] says which topics are not being copied. Findings are computed on demand, so they always
// agree with the current metadata.
//
// The package has no clock, lock, goroutine or I/O. It uses package fetch only for its types and errors.
package source
