package fetch

import "kagami/messages/sources"

// The values that this client reads. Package sources defines them, so that state machines can use them without
// importing a client.
type (
	// Broker is [sources.Broker].
	Broker = sources.Broker
	// Cluster is [sources.Cluster].
	Cluster = sources.Cluster
	// ISRShortfall is [sources.ISRShortfall].
	ISRShortfall = sources.ISRShortfall
	// Leader is [sources.Leader].
	Leader = sources.Leader
	// RoundEnd is [sources.RoundEnd].
	RoundEnd = sources.RoundEnd
	// Settings is [sources.Settings].
	Settings = sources.Settings
	// SourcePartition is [sources.Partition].
	SourcePartition = sources.Partition
	// SourceTopic is [sources.Topic].
	SourceTopic = sources.Topic
)
