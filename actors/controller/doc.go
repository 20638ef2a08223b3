// Package controller is the only writer of the cluster's metadata log. It validates commands such
// as CreateTopics or StartMirrorTopics and stores each one as an atomic batch of records.
//
// Every node runs a [Controller]. One of them is active (see [Candidacy]) and the others forward
// commands to it. Start with decide.go, the pure function from an image and a command to records,
// which dispatches to one file per subject. actor.go orders the commands and appends their
// records.
package controller
