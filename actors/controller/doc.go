// Package controller is the only writer of the cluster's metadata log. It validates commands such
// as CreateTopics or StartMirrorTopics and stores each one as an atomic batch of records.
//
// Every node runs a [Controller]. One of them is active (see [Candidacy]) and the others forward
// commands to it. Start with decide.go, which turns the current metadata and a command into records
// without side effects. It passes the command to the planner of its subject, such as the one in
// topics.go. The planners write to a shared draft, and functions that only read take the image.
// actor.go orders the commands and appends their records.
package controller
