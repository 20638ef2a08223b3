package diff

func groupDifferences() []knownDifference {
	return []knownDifference{
		{
			key: 10, step: "coordinator lookup*", path: "ErrorMessage", kafka: "a message", kagami: "empty",
			reason: "Kagami returns no error message on success.",
		},
		{
			key: 10, step: "malformed: oversized array length", path: "*",
			reason: "Kagami treats null in a non-nullable array as empty. Kafka closes the connection.",
		},
		{
			key: 32, step: "*a group", path: "Resources[*].Configs[\"consumer.assignor.offload.enable\"]",
			kagami: absent, reason: "Kagami always computes assignments inline.",
		},
	}
}

func shareDifferences() []knownDifference {
	const (
		noHint     = "Without a leader hint, Kagami returns -1, as in Fetch. Kafka returns 0, which is a valid node ID."
		unacquired = "A correct client sends such offsets after a leader change, so Kagami treats them like any " +
			"record that the member does not hold."
		inline = "Kagami always computes assignments inline and at once."
	)
	out := []knownDifference{
		{
			key: 32, step: "*a group", path: "Resources[*].Configs[\"share.assignment.interval.ms\"]",
			kagami: absent, reason: inline,
		},
		{
			key: 32, step: "*a group", path: "Resources[*].Configs[\"share.assignor.offload.enable\"]",
			kagami: absent, reason: inline,
		},
		{
			key: 32, step: "*a group", path: "Resources[*].Configs[\"share.renew.acknowledge.enable\"]", kagami: absent,
			reason: "Kagami always allows share consumers to renew their locks.",
		},
		{
			key: 32, step: "*a group", path: "*.ConfigSynonyms[\"share.*\"]", kagami: absent,
			reason: "Kagami lists a default as a synonym only if it comes from a broker config.",
		},
		{
			key: 90, step: "after the first fetch", path: "*.Partitions[0].*", kafka: "-1",
			reason: "Kagami stores the start offset at the first fetch, and Kafka at the first acknowledgement.",
		},
		{
			key: 90, step: "after acknowledgements", path: "*.StartOffset", kafka: "8", kagami: "10",
			reason: "Kafka stores the start offset from before the latest acknowledgement. The lag is the same.",
		},
	}
	for _, key := range []int16{78, 79} {
		out = append(out, knownDifference{
			key:    key,
			path:   "*.CurrentLeader.*",
			kafka:  "0",
			kagami: "-1",
			reason: noHint,
		})
		for _, step := range []string{"never acquired", "beyond the acquired records"} {
			out = append(out, knownDifference{
				key:    key,
				step:   step,
				path:   "*ErrorCode",
				kafka:  "42 INVALID_REQUEST",
				kagami: "121 INVALID_RECORD_STATE",
				reason: unacquired,
			})
		}
	}
	return out
}
