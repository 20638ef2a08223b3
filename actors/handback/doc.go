// Package handback copies topics into an unmodified Apache Kafka cluster with unchanged offsets. See
// docs/design/handback.md, and package messages for the terms target, guest and host.
//
// Every node has a [Service], which handles operators' requests. On the controller's node it also
// runs the unfinished handbacks. Each has a job actor, which moves the handback through its phases,
// and one actor per partition, which runs the partition's state machine.
//
//	plan.go             what a handback would do, and why it must not start
//	differences.go      the decisions about what differs between the clusters (configs.go, acls.go)
//	job.go              the steps of the phases
//	abort.go            the end of an abort, and its report
//	partition.go        the steps of the partition states
//	guest.go, serve.go  the registration with the target, and the responses to its brokers
//	verify.go           the comparison of the copy with the local log
//	groups.go           group offsets
//	local.go            what other nodes do for a handback
//
// A mirror's standing target (docs/design/target.md) uses the same guest. Its job actor runs a feed instead of
// phases and partition actors.
//
//	feed.go             one pass over the target: its topics and configs, and the guest
//	feed_partitions.go  how the guest takes, leads and leaves a partition
//	feed_compare.go     where a log of the target differs from the local one
//	feed_serve.go       how far the partitions are served, and the responses to the target's brokers
//	feed_groups.go      the rounds that copy group offsets and measure the window
//	feed_access.go      ACLs, quotas and users
//	feed_release.go     the handover after a stop, and the end of the target
//	feed_plan.go        why a target must not be added
//	feed_status.go      the target's part of the mirror's status
//
// All state is in the metadata log. A step compares that state with the target's and makes the next
// change, so it can be repeated after a crash or on another node.
package handback
