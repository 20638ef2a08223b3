// Package node assembles and runs one Kagami node. It connects storage, the cluster journal,
// the actors, the Kafka broker and the admin server.
//
// [LoadConfig] validates a [Config], and [Start] turns it into a running [Node]. Begin
// reading at Start, which lists the startup steps in order. A node without cluster.peers or
// nats.url is a single-node cluster and skips most of cluster.go.
//
// The package only connects components. A rule belongs to the component that owns its subject.
package node
