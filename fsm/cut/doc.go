// Package cut computes a mirror's consistent point: a state that the source could have had after a
// crash, in which every transaction is either complete or absent. docs/design/consistent-point.md explains
// the algorithm.
//
// A [Tracker] takes the source's transaction records and offset commits, reports about the copies and
// sweeps of end offsets, and returns the latest [Point]. [Point.Next] decides whether that replaces the
// stored one. At a failover, a [Rollback] returns each partition to the stored point.
//
// The package has no I/O, clock or goroutines, and reads no data record. Times are Unix milliseconds of the
// caller's clock.
package cut
