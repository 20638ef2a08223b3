// Package group runs the consumer group coordinator on top of __consumer_offsets. [Coordinator]
// routes each request to the actor of the group's __consumer_offsets partition (shard.go). That
// actor passes the request to the state machine in fsm/group and stores the resulting records.
// offset_sync.go commits the offsets that mirrors copy from their sources.
package group
