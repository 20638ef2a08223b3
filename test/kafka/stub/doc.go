// Package stub is a scripted Kafka cluster for tests. It speaks the Kafka protocol on the default
// network of package network, and serves in-memory state that a test can change at any time.
//
// Start reading at [Cluster] and [State]. [Cluster.Update] changes the state, [Cluster.Intercept]
// and [Cluster.Edit] inject arbitrary responses, and [Cluster.Seen] lists the requests received.
// [Broker] injects connection faults.
package stub
