package diff

func configDifferences() []knownDifference {
	return []knownDifference{
		{
			key: 32, step: "a broker", path: "*",
			reason: "Kagami has its own set of broker configs; see the configuration reference.",
		},
		{
			key: 32, step: "selected broker configs", path: "*[\"node.id\"].ConfigSynonyms[*]", kafka: absent,
			reason: "node.id has a default in Kagami.",
		},
		{
			key: 32, step: "selected broker configs", path: "*[\"num.partitions\"].ReadOnly", kafka: "true",
			kagami: "false",
			reason: "Kagami allows num.partitions and default.replication.factor to change at run time.",
		},
		{
			key: 32, step: "cluster-wide broker defaults", path: "*[\"min.insync.replicas\"]", kagami: absent,
			reason: "Kafka sets a cluster-wide value when it enables eligible leader replicas (KIP-966), " +
				"which Kagami does not have.",
		},
		{
			key: 32, path: "*[\"min.insync.replicas\"]*",
			reason: "Kafka sets a cluster-wide value when it enables eligible leader replicas (KIP-966), " +
				"which Kagami does not have.",
		},
		{
			key: 32, path: "*.Configs[\"mirror.*\"]", kafka: absent,
			reason: "Kagami adds the cluster mirroring configs (KIP-1279).",
		},
		{key: 32, path: "*.Configs[\"flush.ms\"]*", reason: "By default, Kagami flushes logs to disk once per second."},
		{
			key: 32, path: "*.ErrorMessage", kafka: "empty", kagami: "a message",
			reason: "Kagami adds an error message where Kafka returns only a code.",
		},

		{
			key: 32, step: "loggers", path: "*",
			reason: "Kagami has a single logger, root. Kafka exposes its Log4j loggers.",
		},
		{
			key: 32, step: "*a group", path: "Resources[*].Configs[\"errors.deadletterqueue.*", kagami: absent,
			reason: "Dead-letter queues for share groups (KIP-1191) are not supported.",
		},
		{
			key: 32, step: "*a group", path: "Resources[*].Configs[\"streams.*", kagami: absent,
			reason: "Streams groups (KIP-1071) are not supported.",
		},
		{
			key: 44, step: "client metrics, *", path: "*.ErrorCode", kafka: "42 INVALID_REQUEST",
			kagami: "40 INVALID_CONFIG", reason: "Kagami returns INVALID_CONFIG for every resource type.",
		},
		{
			key: 49, step: "duplicate entity type", path: "*",
			reason: "Kagami rejects the ambiguous entity. Kafka uses the last name.",
		},
		{
			key: 48, path: "Entries[\"b\" \"user\"]", kagami: absent,
			reason: "Only Kafka stored the ambiguous entity of the previous row.",
		},
		{
			key: 43, step: "all partitions", path: "Topics[*]*", kagami: absent, optional: true,
			reason: "The Kafka broker has topics that the script did not create on both clusters.",
		},
		{
			key: 57, path: "Results[*].ErrorMessage", kafka: "a message", kagami: "null",
			reason: "Kagami returns no error message on success.",
		},

		{
			key: 44, step: "unknown operation", path: "*.ErrorCode", kafka: "-1 UNKNOWN_SERVER_ERROR",
			kagami: "42 INVALID_REQUEST",
			reason: "Kagami returns a specific error. Kafka returns UNKNOWN_SERVER_ERROR.",
		},
		{
			key: 44, step: "read-only broker config", path: "*.ErrorCode", kafka: "42 INVALID_REQUEST",
			kagami: "40 INVALID_CONFIG", reason: "Kagami returns INVALID_CONFIG for every resource type.",
		},
		{
			key: 44, step: "bad broker value", path: "*.ErrorCode", kafka: "42 INVALID_REQUEST",
			kagami: "40 INVALID_CONFIG", reason: "Kagami returns INVALID_CONFIG for every resource type.",
		},
		{
			key: 44, step: "per-broker config as a cluster default", path: "*.ErrorCode", kafka: "42 INVALID_REQUEST",
			kagami: "40 INVALID_CONFIG", reason: "Kagami returns INVALID_CONFIG for every resource type.",
		},
		{
			key: 44, step: "unknown broker config", path: "*", kafka: "0", kagami: "40 INVALID_CONFIG",
			reason: "Kafka stores unknown configs for plugins. " +
				"Kagami has no plugins, so an unknown name is probably a typo.",
		},
	}
}
