package diff

// generalDifferences returns the known differences that apply to every API.
func generalDifferences() []knownDifference {
	return []knownDifference{
		{
			key: anyKey, path: "*ErrorMessage", kafka: "null", kagami: "a message",
			reason: "Kagami adds an error message where Kafka returns only a code.",
		},
		{
			key: anyKey, path: "*ErrorMessage", kafka: "empty", kagami: "null",
			reason: "Kagami returns no error message on success.",
		},
	}
}

func topicDifferences() []knownDifference {
	return []knownDifference{
		{
			key: 19, step: "validate only", path: "*.TopicID", kafka: "some id", kagami: "none",
			reason: "No topic was created, so Kagami returns no ID. Kafka returns a random one.",
		},
		{
			key: 19, step: "names that collide as metrics", path: "*",
			reason: "Kafka checks for `.` and `_` collisions only against existing topics. " +
				"Kagami also checks within the request.",
		},
		{
			key: 19, path: "*.Configs[\"mirror.*\"]", kafka: absent,
			reason: "Kagami adds the cluster mirroring configs (KIP-1279).",
		},
		{
			key: 19, path: "*.Configs[\"flush.ms\"].Value",
			reason: "By default, Kagami flushes logs to disk once per second.",
		},
		{
			key: 19, path: "*.Configs[\"min.insync.replicas\"].Source", kafka: "3", kagami: "5",
			reason: "Kafka sets a cluster-wide value when it enables eligible leader replicas (KIP-966), " +
				"which Kagami does not have.",
		},
		{
			key: 75, path: "*.AuthorizedOperations", kafka: "3576", kagami: "-2147483648",
			reason: "Kagami reports no authorized operations for a topic that does not exist.",
		},
		{
			key: 3, step: "null name without id", path: "*",
			reason: "Kagami fails only the topic that has neither name nor ID. Kafka fails the whole request.",
		},
	}
}

func produceDifferences() []knownDifference {
	return []knownDifference{
		{key: 0, step: "null records", path: "*", reason: "Kagami returns a partition error. Kafka never responds."},
		{
			key: 0, step: "trailing bytes", path: "*",
			reason: "Kagami rejects trailing bytes because they may be a truncated batch. Kafka drops them silently.",
		},
		{
			key: 0, step: "unknown codec", path: "*",
			reason: "Kagami returns a specific error. Kafka returns UNKNOWN_SERVER_ERROR.",
		},
		{
			key: 0, step: "invalid gzip data", path: "*.ErrorCode", kafka: "-1 UNKNOWN_SERVER_ERROR",
			kagami: "2 CORRUPT_MESSAGE", reason: "Kagami reports a batch that cannot be decompressed as corrupt.",
		},
		{
			key: 0, step: "duplicate partition", path: "*",
			reason: "Kagami stores and acknowledges both batches. Kafka stores only the last.",
		},
		{
			key: 0, step: "old version", path: "*",
			reason: "Both advertise versions 0 to 2. Kagami returns an error per partition, " +
				"and Kafka closes the connection.",
		},
		{
			key: 22, step: "id without epoch", path: "*", optional: true,
			reason: "Without a transactional ID, Kagami ignores the previous producer ID and epoch.",
		},
		{
			key: 22, step: "epoch without id", path: "*", optional: true,
			reason: "Without a transactional ID, Kagami ignores the previous producer ID and epoch.",
		},
	}
}

func fetchDifferences() []knownDifference {
	return []knownDifference{
		{
			key: 1, step: "unknown isolation", path: "*",
			reason: "Kagami treats an unknown isolation level as read_uncommitted. " +
				"Kafka fails with UNKNOWN_SERVER_ERROR.",
		},
		{
			key: 1, step: "diverged epoch", path: "*",
			reason: "For an epoch newer than any in the log, Kagami returns the log's latest epoch and end offset. " +
				"Such epochs are legitimate: until a mirror topic is stopped, its leader epoch is higher than the " +
				"epochs of its batches.",
		},
		{
			key: 1, step: "as a replica, using ReplicaState", path: "Brokers[*]", kafka: absent,
			reason: "Kagami includes the leader's address with every leader hint.",
		},
		{
			key: 23, step: "future epoch", path: "*",
			reason: "As in Fetch, Kagami returns the log's latest epoch and end offset.",
		},
		{
			key: 2, step: "latest of an empty partition", path: "*.LeaderEpoch", kafka: "0", kagami: "-1",
			reason: "Kagami takes the epoch from stored batches, and an empty partition has none.",
		},
	}
}
