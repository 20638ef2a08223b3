// Package scripted tests a Kagami process against a scripted source (test/kafka/stub). It covers
// situations that a real broker cannot produce on demand, such as corrupt batches, diverging logs
// and hanging requests. The tests need the integration build tag. Start reading at
// fixture_test.go.
//
// Tests run in parallel with separate sources, mirrors and topics. They share one node unless they
// restart it or need different properties.
package scripted
