package diff

func groupDifferences() []knownDifference {
	return []knownDifference{
		{key: 10, step: "coordinator lookup*", path: "ErrorMessage", kafka: "a message", kagami: "empty", reason: "Kagami returns no error message on success."},
		{key: 10, step: "malformed: oversized array length", path: "*", reason: "Kagami treats null in a non-nullable array as empty. Kafka closes the connection."},
		{key: 32, step: "*a group", path: "Resources[*].Configs[\"consumer.assignor.offload.enable\"]", kagami: absent, reason: "Kagami always computes assignments inline."},
	}
}
