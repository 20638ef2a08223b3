// Package reconcile brings the replicas of a node in line with the cluster metadata.
//
// A [Reconciler] receives metadata images, decides what they mean for this node and in which order
// the work is done, and has [Replicas] carry it out. Each of its three goroutines has a file:
//
//	open.go        opens and deletes replicas, and never waits for the journal
//	leadership.go  then claims leadership through the journal, and notifies subscribers
//	stops.go       lets a failover overtake the other two
//
// The package does not choose leaders, and touches neither the logs nor the journal itself.
package reconcile
