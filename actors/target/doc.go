// Package target feeds a mirror's standing target and its return, which are unmodified Apache Kafka clusters. See
// docs/design/target.md and docs/design/return.md.
//
// Every node has a [Service], which handles operators' requests, and [Targets], which holds what the node has last
// heard. On the controller's node, an actor runs each target. It observes both clusters, lets fsm/feed decide, and
// carries out the actions in workers. This package makes no decision about a running target.
//
//	plan.go     why a target must not be added
//	plan_*.go   the same for the topics that it has already, for a swap and for a return
//	reverse.go  which operation kagami reverse is
//	adopt.go    the quarantine of the records that only the target has
//	run.go      the actor, and what it observes
//	job.go      what is stored and served for a mirror's target
//	return*.go  the actions that only a return has
//	execute.go  the actions
//	serve.go    the responses to the target's brokers
//	users.go    the SCRAM users that the target lacks
//	report.go   the target's part of the mirror's status
//
// Package promote makes a target writable without Kagami.
package target
