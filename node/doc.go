// Package node assembles and runs one Kagami node. It connects storage, the cluster journal,
// the actors, the Kafka broker and the admin server.
//
// [LoadConfig] validates a [Config], and [Start] turns it into a running [Node]. Begin
// reading at Start, which lists the startup steps in order. A node without cluster.peers or
// nats.url is a single-node cluster and skips most of cluster.go.
//
// The package also holds what needs a view of several components: in-sync status
// (replica_status.go), the input to leader elections (leader_placement.go), controlled
// shutdown (shutdown.go), metrics and admin queries.
package node
