// Package client is the Go admin client for Kafka Cluster Mirroring (KIP-1279), built on franz-go.
// A Client connects only to the destination cluster, never to the source.
//
// Create a [Client] with [New]. [Client.CreateClusterMirror] registers a source cluster,
// [Client.StartMirrorTopics] starts mirroring topics, [Client.DescribeClusterMirrors] reports
// their state and lag, and [Client.StopMirrorTopics] fails them over. To fail back, start the same
// topics on the original cluster with a mirror in the opposite direction.
//
// [Client.Status] says what a failover would lose. Package [kagami/client/failover] runs a complete
// failover or switchover, and waits until the topics are writable. Package [kagami/fsm/protection]
// defines the levels and the findings in their results.
//
// Local records that mirroring truncates are kept in a quarantine. See [Client.ListQuarantine] to
// inspect and restore them.
//
// [AdminServer.Query] inspects the live state of the actors through a node's admin server.
//
// # Errors
//
// Errors from the server are [*wire.Error] values. Use errors.Is to compare them with the
// sentinels in package messages, such as [messages.ErrUnknownMirror]. Methods that return
// [TopicResults] can fail for individual topics, so check both the returned error and
// [TopicResults.Err].
package client
