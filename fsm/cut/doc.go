// Package cut computes a mirror's consistent point: a state that the source could have had after a
// crash, in which every transaction is either complete or absent. docs/design/consistent-point.md explains
// the algorithm.
//
// A [Tracker] takes the source's transaction records and offset commits, reports about the copies, and sweeps, and
// returns the latest [Point]. A sweep is one reading of the source's end offsets, and is identified by its time. It
// contains a record if the record's offset is below the end that it has read. [Point.Next] decides whether the result
// replaces the stored point. At a failover, a [Rollback] returns each partition to the stored point.
//
// The package has no I/O, clock or goroutines, and reads no data record. Times are Unix milliseconds of the
// caller's clock.
package cut
