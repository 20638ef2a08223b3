// Package handback copies topics into an unmodified Apache Kafka cluster with unchanged offsets. See
// docs/design/handback.md, and package messages for the terms target, guest and host.
//
// Every node has a [Service], which handles operators' requests. On the controller's node it also
// runs the unfinished handbacks. Each has a job actor, which moves the handback through its phases,
// and a feed like that of a mirror's target, which takes, serves, verifies and leaves the partitions.
//
//	plan.go             what a handback would do, and why it must not start
//	differences.go      the decisions about what differs between the clusters (configs.go, acls.go)
//	job.go              the steps of the phases
//	abort.go            the end of an abort, and its report
//	feed.go             what the feed sees of the handback
//	groups.go           group offsets
//	local.go            what other nodes do for a handback
//
// All state is in the metadata log. A step compares that state with the target's and makes the next
// change, so it can be repeated after a crash or on another node.
package handback
