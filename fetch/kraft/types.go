package kraft

import "kagami/messages/targets"

// The values that this client reads and sends. Package targets defines them, so that state machines can use them
// without importing a client.
type (
	// Assignment is [targets.Assignment].
	Assignment = targets.Assignment
	// Broker is [targets.Broker].
	Broker = targets.Broker
	// Endpoint is [targets.Endpoint].
	Endpoint = targets.Endpoint
	// Group is [targets.Group].
	Group = targets.Group
	// GroupOffset is [targets.GroupOffset].
	GroupOffset = targets.GroupOffset
	// ISRChange is [targets.ISRChange].
	ISRChange = targets.ISRChange
	// LogEnd is [targets.LogEnd].
	LogEnd = targets.LogEnd
	// Original is [targets.Original].
	Original = targets.Original
	// Partition is [targets.Partition].
	Partition = targets.Partition
	// Registration is [targets.Registration].
	Registration = targets.Registration
	// Replica is [targets.Replica].
	Replica = targets.Replica
	// Snapshot is [targets.Snapshot].
	Snapshot = targets.Snapshot
	// Topic is [targets.Topic].
	Topic = targets.Topic
)
