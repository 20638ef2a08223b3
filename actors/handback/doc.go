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
// All state is in the metadata log. A step compares that state with the target's and makes the next
// change, so it can be repeated after a crash or on another node.
package handback
