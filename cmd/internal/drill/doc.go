// Package drill rehearses a failover on a temporary copy of a standby cluster, which keeps mirroring.
//
// [Prepare] starts a node in this process, which mirrors the standby with the operator's credentials and then
// fails over (copy.go). The node has only a private listener until the standby's ACLs are in force. It then
// restarts with the listener for applications (settings.go). [Copy.Finish] completes the [Report].
package drill
