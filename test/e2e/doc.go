// Package e2e tests Kagami as real processes, against Apache Kafka and third-party clients. The
// tests need the integration build tag. Throughout, A is the source cluster and B is the
// destination.
//
// The non-test files are a harness that other test packages use too. [Node] runs one server and
// [Cluster] runs several. [Side] reads raw batches from any cluster and [Compare] compares two
// sides, independently of `kagami verify`. Start reading at the fixture in main_test.go, then
// mirroring_test.go.
//
// Most tests run in parallel and share one Kafka cluster, so their topic names must be unique.
// Tests that saturate the CPU or depend on short intervals run serially.
package e2e
