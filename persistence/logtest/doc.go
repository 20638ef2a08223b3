// Package logtest supports tests that use a [persistence.Log].
//
// [NewLog] returns a log that needs no disk. [Build], [Script] and [Keyed] generate batches.
// [Compare] and [Compacted] check a log against a reference model. [Run] is the conformance suite,
// which package persistence runs on each file system.
package logtest
