package wire

import (
	"maps"
	"slices"
)

// API keys of KIP-1279. Kafka has not assigned final numbers, so these are the KIP prototype's
// numbers plus 2000, which cannot collide with released Kafka APIs.
const (
	KeyCreateClusterMirror    int16 = 2094
	KeyStartMirrorTopics      int16 = 2095
	KeyStopMirrorTopics       int16 = 2096
	KeyListClusterMirrors     int16 = 2098
	KeyDescribeClusterMirrors int16 = 2099
	KeyReadMirrorStates       int16 = 2100
	KeyWriteMirrorStates      int16 = 2101
	KeyPauseMirrorTopics      int16 = 2102
	KeyResumeMirrorTopics     int16 = 2103
	KeyDeleteClusterMirror    int16 = 2104
	KeyBumpLeaderEpochs       int16 = 2105
	KeyRecoverMirrorTopics    int16 = 2106

	// Kagami's tools use these additional APIs, which are not in the KIP.
	KeyReadMetadataLog int16 = 2190
	KeyPlanMirrorStart int16 = 2191
	KeyListQuarantine  int16 = 2192
	KeyReadQuarantine  int16 = 2193
	KeyDropQuarantine  int16 = 2194

	KeyApplyClusterMirror int16 = 2195
	KeyCheckMirrorSource  int16 = 2196
	KeyManageTarget       int16 = 2197
	KeyPlanRewind         int16 = 2198
	KeyRelayToSource      int16 = 2199
)

var keyNames = map[int16]string{
	KeyCreateClusterMirror:    "CreateClusterMirror",
	KeyStartMirrorTopics:      "StartMirrorTopics",
	KeyStopMirrorTopics:       "StopMirrorTopics",
	KeyListClusterMirrors:     "ListClusterMirrors",
	KeyDescribeClusterMirrors: "DescribeClusterMirrors",
	KeyReadMirrorStates:       "ReadMirrorStates",
	KeyWriteMirrorStates:      "WriteMirrorStates",
	KeyPauseMirrorTopics:      "PauseMirrorTopics",
	KeyResumeMirrorTopics:     "ResumeMirrorTopics",
	KeyDeleteClusterMirror:    "DeleteClusterMirror",
	KeyBumpLeaderEpochs:       "BumpLeaderEpochs",
	KeyRecoverMirrorTopics:    "RecoverMirrorTopics",
	KeyReadMetadataLog:        "ReadMetadataLog",
	KeyPlanMirrorStart:        "PlanMirrorStart",
	KeyListQuarantine:         "ListQuarantine",
	KeyReadQuarantine:         "ReadQuarantine",
	KeyDropQuarantine:         "DropQuarantine",
	KeyApplyClusterMirror:     "ApplyClusterMirror",
	KeyCheckMirrorSource:      "CheckMirrorSource",
	KeyManageTarget:           "ManageTarget",
	KeyPlanRewind:             "PlanRewind",
	KeyRelayToSource:          "RelayToSource",
}

// Keys returns this package's API keys in ascending order. All have only version 0.
func Keys() []int16 { return slices.Sorted(maps.Keys(keyNames)) }

// KeyName returns the name of one of [Keys], or "" for any other key.
func KeyName(key int16) string { return keyNames[key] }

// RaiseMaxVersions adds this package's API keys to a kgo version table. kgo does not send requests
// that are missing from its table.
//
//	v := kversion.Stable()
//	wire.RaiseMaxVersions(v)
//	kgo.NewClient(kgo.MaxVersions(v), ...)
func RaiseMaxVersions(table interface{ SetMaxKeyVersion(key, version int16) }) {
	for _, key := range Keys() {
		table.SetMaxKeyVersion(key, RequestForKey(key).MaxVersion())
	}
}

// Error codes of KIP-1279, offset by 2000 like the API keys. None is retriable.
const (
	CodeReadOnlyTopic                    int16 = 2134
	CodeInvalidClusterMirrorName         int16 = 2135
	CodeClusterMirrorAlreadyExists       int16 = 2136
	CodeUnknownClusterMirror             int16 = 2137
	CodeTopicAlreadyInClusterMirror      int16 = 2138
	CodeTopicNotInClusterMirror          int16 = 2139
	CodeMirrorTopicAlreadyPaused         int16 = 2140
	CodeMirrorTopicNotPaused             int16 = 2141
	CodeMirrorTopicBeingStopped          int16 = 2142
	CodeClusterMirrorNotEmpty            int16 = 2143
	CodeClusterMirrorAuthorizationFailed int16 = 2144
	CodeInvalidClusterMirrorStates       int16 = 2145
)

// KIP-1279's FindCoordinator key type and __mirror_state record types.
const (
	CoordinatorTypeClusterMirror int8  = 3
	RecordTypeLastMirrorEpochs   int16 = 1
	RecordTypePartitionState     int16 = 2
)

// The types of Kagami's own records in __mirror_state.
const (
	RecordTypeConsistentPoint int16 = 100
	RecordTypeRestorePoint    int16 = 101
	RecordTypeAuditEvent      int16 = 102
)

// TagCopied is a tagged field that marks what a mirror has copied: an ACL in a DescribeAcls response, a value in a
// DescribeClientQuotas response, and a group's config in a DescribeConfigs response. Its content has the IDs of the
// clusters whose deletion of the item would be followed, separated by spaces, and may be empty. Kafka's clients ignore
// it.
const TagCopied uint32 = 2000

// Header keys of __mirror_state records. The headers record why a partition changed state and who
// requested it, for auditing.
const (
	HeaderCause      = "cause"
	HeaderPrincipal  = "principal"
	HeaderRequestID  = "request-id"
	HeaderError      = "error"
	HeaderTruncation = "cut" // describes a truncation as "records=N bytes=N from=N to=N"
	HeaderGap        = "gap" // describes offsets that were never mirrored, as "from=N to=N at=MILLIS"
)
