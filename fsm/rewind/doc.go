// Package rewind holds a mirror's history of restore points, and decides what follows from it: which records the
// window needs, what a rewind would do, and whether the source has removed records by mistake. See
// docs/design/rewind.md.
//
// Start with [History]. Its owner turns an [Observation] into a [Point], and stores the records that the history
// returns. The package does no I/O, and all of its times are Unix milliseconds.
package rewind
