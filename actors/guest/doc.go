// Package guest lets Kagami join an unmodified Apache Kafka cluster as a broker, the guest. A return and a mirror's
// target both use it. See package messages for the terms target, guest and host.
//
// Every node has a [Service], which reads this cluster's logs and group offsets for a guest on any node. A [Broker] is
// one guest: its registration, its heartbeats and its listener. A [Plan] checks whether a guest can join a cluster.
//
// The package does not decide what the guest leads or serves. Its callers do, through [Partitions].
package guest
