package diff

import "strconv"

func versionDifferences() []knownDifference {
	out := []knownDifference{
		{
			key: 18, path: "ApiKeys[2*]", kafka: absent,
			reason: "Kagami adds the cluster mirroring APIs (KIP-1279) and APIs for its own tools.",
		},
		{
			key: 18, path: "ApiKeys[10].MaxVersion", kafka: "6", kagami: "7",
			reason: "FindCoordinator v7 locates mirror coordinators (KIP-1279).",
		},
		{key: 18, path: "SupportedFeatures[*]*", reason: "Kagami lists only the features that it implements."},
		{key: 18, path: "FinalizedFeatures[*]*", reason: "Kagami lists only the features that it implements."},
	}
	for _, group := range []struct {
		why  string
		keys []int
	}{
		{"KRaft quorum APIs. Kagami does not use KRaft.", []int{55, 80, 81, 94}},
		{"client telemetry (KIP-714).", []int{71, 72}},
		{"share coordinator APIs (KIP-932), which only Kafka's brokers send to each other.", []int{83, 84, 85, 86, 87}},
		{"streams groups (KIP-1071).", []int{88, 89, 93}},
	} {
		for _, key := range group.keys {
			out = append(out, knownDifference{
				key:      18,
				path:     "ApiKeys[" + strconv.Itoa(key) + "]*",
				optional: true,
				kagami:   absent,
				reason:   "Not supported: " + group.why,
			})
		}
	}
	return out
}
