// Package scripted tests a Kagami node against a scripted source (test/kafka/stub). It covers
// situations that a real broker cannot produce on demand, such as corrupt batches, diverging logs
// and hanging requests. Start reading at fixture_test.go.
//
// Each test has a process, a node and a source of its own, and runs on virtual time (test/virtual).
// The node has the default timers unless the test names others.
package scripted
