// Package testkit is how every test makes a Kafka client, waits for a condition, creates a topic
// and dates a record. Fix a cause of flaky tests here, so that it is fixed for all of them.
//
//   - [Client] returns a franz-go client that sees metadata changes promptly and waits for new topics.
//   - [Await] and [Eventually] wait for a condition, and fail the test after [Timeout].
//   - [CreateTopic] returns when the topic can be used through every broker.
//   - [Timestamp] is a record timestamp that retention does not delete.
//
// [NewClient], [Poll] and [AwaitTopic] return errors instead, for harnesses and background
// goroutines that cannot fail a test.
//
// The package imports only internal/network from this module, so the tests of any package can use it. The
// tests in test/arch reject clients and polling loops that bypass it.
package testkit
