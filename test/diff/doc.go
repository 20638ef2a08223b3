// Package diff is a differential test against Apache Kafka. It sends the same valid and invalid
// requests to a Kafka broker and a Kagami node, in every API version that both support, and
// compares the responses field by field. Addresses, IDs and timestamps are normalized, and error
// messages are compared only for presence.
//
// Start with script.go, which lists the requests (type step). A side is the connection to one of
// the two clusters. Intended differences are listed with their reasons in known*.go, from which
// the compatibility reference page is generated. The test fails on an unlisted difference, and on
// a listed one that no longer occurs.
//
// The comparisons need Java and the integration build tag.
package diff
