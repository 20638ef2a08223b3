package broker

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// API keys that the connection code treats specially.
const (
	keyProduce     int16 = 0
	keyFetch       int16 = 1
	keyJoinGroup   int16 = 11
	keySyncGroup   int16 = 14
	keyAPIVersions int16 = 18
	keyShareFetch  int16 = 78

	keySASLHandshake    int16 = 17
	keySASLAuthenticate int16 = 36
)

// api describes one supported API: its key, version range and handler.
type api struct {
	key      int16
	name     string
	min, max int16
	handle   func(*Server, context.Context, *request) reply
	// checkBody, if set, validates a body before decoding, so that a forged length cannot cause a huge
	// allocation.
	checkBody func(body []byte, version int16) error
}

func (a *api) newRequest(version int16) kmsg.Request {
	if a.key == kmsg.CreateTopics.Int16() && version >= createTopicsMirrorInfo {
		return &createTopicsRequest{}
	}
	if req := wire.RequestForKey(a.key); req != nil {
		return req
	}
	return kmsg.RequestForKey(a.key)
}

// apis returns every supported API in key order. A request for any other key closes the
// connection.
func apis() []api { return append(dataAPIs(), adminAndMirrorAPIs()...) }

// servedAPIs returns apis, with KIP-1279's versions of Fetch and CreateTopics if they are enabled.
// They are off by default, because Apache Kafka may assign the same version numbers to other
// changes. A client that has those changes would then send requests that this server misreads.
func (c Config) servedAPIs() []api {
	all := apis()
	if !c.UnstableVersions {
		return all
	}
	for i := range all {
		switch all[i].key {
		case keyFetch:
			all[i].max = fetchMirrorEpoch
		case kmsg.CreateTopics.Int16():
			all[i].max = createTopicsMirrorInfo
		}
	}
	return all
}

// dataAPIs returns the APIs with keys 0 to 28, which serve producers, consumers and topics.
func dataAPIs() []api {
	return []api{
		{0, "Produce", 0, 13, (*Server).handleProduce, checkProduceArrayLengths},
		{1, "Fetch", 4, 18, (*Server).handleFetch, nil},
		{2, "ListOffsets", 1, 11, (*Server).handleListOffsets, nil},
		{3, "Metadata", 0, 13, (*Server).handleMetadata, nil},
		{8, "OffsetCommit", 2, 10, (*Server).handleOffsetCommit, nil},
		{9, "OffsetFetch", 1, 10, (*Server).handleOffsetFetch, nil},
		{10, "FindCoordinator", 0, 7, (*Server).handleFindCoordinator, nil},
		{11, "JoinGroup", 0, 9, (*Server).handleJoinGroup, nil},
		{12, "Heartbeat", 0, 4, (*Server).handleHeartbeat, nil},
		{13, "LeaveGroup", 0, 5, (*Server).handleLeaveGroup, nil},
		{14, "SyncGroup", 0, 5, (*Server).handleSyncGroup, nil},
		{15, "DescribeGroups", 0, 6, (*Server).handleDescribeGroups, nil},
		{16, "ListGroups", 0, 5, (*Server).handleListGroups, nil},
		{17, "SaslHandshake", 0, 1, (*Server).handleSASLHandshake, nil},
		{18, "ApiVersions", 0, apiVersionsMax, (*Server).handleAPIVersions, nil},
		{19, "CreateTopics", 2, 7, (*Server).handleCreateTopics, nil},
		{20, "DeleteTopics", 1, 6, (*Server).handleDeleteTopics, nil},
		{21, "DeleteRecords", 0, 2, (*Server).handleDeleteRecords, nil},
		{22, "InitProducerId", 0, 5, (*Server).handleInitProducerID, nil},
		{23, "OffsetForLeaderEpoch", 2, 4, (*Server).handleOffsetForLeaderEpoch, nil},
		{24, "AddPartitionsToTxn", 0, 5, (*Server).handleAddPartitionsToTxn, nil},
		{25, "AddOffsetsToTxn", 0, 4, (*Server).handleAddOffsetsToTxn, nil},
		{26, "EndTxn", 0, 5, (*Server).handleEndTxn, nil},
		{27, "WriteTxnMarkers", 1, 2, (*Server).handleWriteTxnMarkers, nil},
		{28, "TxnOffsetCommit", 0, 6, (*Server).handleTxnOffsetCommit, nil},
	}
}

// adminAndMirrorAPIs returns the remaining Kafka APIs and the mirror APIs.
func adminAndMirrorAPIs() []api {
	return []api{
		{29, "DescribeAcls", 1, 3, (*Server).handleDescribeACLs, nil},
		{30, "CreateAcls", 1, 3, (*Server).handleCreateACLs, nil},
		{31, "DeleteAcls", 1, 3, (*Server).handleDeleteACLs, nil},
		{32, "DescribeConfigs", 1, 4, (*Server).handleDescribeConfigs, nil},
		{33, "AlterConfigs", 0, 2, (*Server).handleAlterConfigs, nil},
		{34, "AlterReplicaLogDirs", 1, 2, (*Server).handleAlterReplicaLogDirs, nil},
		{35, "DescribeLogDirs", 1, 5, (*Server).handleDescribeLogDirs, nil},
		{36, "SaslAuthenticate", 0, 2, (*Server).handleSASLAuthenticate, nil},
		{37, "CreatePartitions", 0, 3, (*Server).handleCreatePartitions, nil},
		{38, "CreateDelegationToken", 1, 3, (*Server).handleDelegationTokens, nil},
		{39, "RenewDelegationToken", 1, 2, (*Server).handleDelegationTokens, nil},
		{40, "ExpireDelegationToken", 1, 2, (*Server).handleDelegationTokens, nil},
		{41, "DescribeDelegationToken", 1, 3, (*Server).handleDelegationTokens, nil},
		{42, "DeleteGroups", 0, 3, (*Server).handleDeleteGroups, nil},
		{43, "ElectLeaders", 0, 2, (*Server).handleElectLeaders, nil},
		{44, "IncrementalAlterConfigs", 0, 1, (*Server).handleIncrementalAlterConfigs, nil},
		{45, "AlterPartitionReassignments", 0, 1, (*Server).handleAlterPartitionAssignments, nil},
		{46, "ListPartitionReassignments", 0, 0, (*Server).handleListPartitionReassignments, nil},
		{47, "OffsetDelete", 0, 0, (*Server).handleOffsetDelete, nil},
		{48, "DescribeClientQuotas", 0, 1, (*Server).handleDescribeClientQuotas, nil},
		{49, "AlterClientQuotas", 0, 1, (*Server).handleAlterClientQuotas, nil},
		{50, "DescribeUserScramCredentials", 0, 0, (*Server).handleDescribeUserScramCredentials, nil},
		{51, "AlterUserScramCredentials", 0, 0, (*Server).handleAlterUserScramCredentials, nil},
		{57, "UpdateFeatures", 0, 2, (*Server).handleUpdateFeatures, nil},
		{60, "DescribeCluster", 0, 2, (*Server).handleDescribeCluster, nil},
		{61, "DescribeProducers", 0, 0, (*Server).handleDescribeProducers, nil},
		{64, "UnregisterBroker", 0, 0, (*Server).handleUnregisterBroker, nil},
		{65, "DescribeTransactions", 0, 0, (*Server).handleDescribeTransactions, nil},
		{66, "ListTransactions", 0, 2, (*Server).handleListTransactions, nil},
		{68, "ConsumerGroupHeartbeat", 0, 1, (*Server).handleConsumerGroupHeartbeat, nil},
		{69, "ConsumerGroupDescribe", 0, 1, (*Server).handleConsumerGroupDescribe, nil},
		{74, "ListConfigResources", 0, 1, (*Server).handleListConfigResources, nil},
		{75, "DescribeTopicPartitions", 0, 0, (*Server).handleDescribeTopicPartitions, nil},
		{76, "ShareGroupHeartbeat", 1, 1, (*Server).handleShareGroupHeartbeat, nil},
		{77, "ShareGroupDescribe", 1, 1, (*Server).handleShareGroupDescribe, nil},
		{keyShareFetch, "ShareFetch", 1, 2, (*Server).handleShareFetch, nil},
		{79, "ShareAcknowledge", 1, 2, (*Server).handleShareAcknowledge, nil},
		{90, "DescribeShareGroupOffsets", 0, 1, (*Server).handleDescribeShareGroupOffsets, nil},
		{91, "AlterShareGroupOffsets", 0, 0, (*Server).handleAlterShareGroupOffsets, nil},
		{92, "DeleteShareGroupOffsets", 0, 0, (*Server).handleDeleteShareGroupOffsets, nil},
		mirrorAPI(wire.KeyCreateClusterMirror, (*Server).handleCreateClusterMirror),
		mirrorAPI(wire.KeyStartMirrorTopics, (*Server).handleStartMirrorTopics),
		mirrorAPI(wire.KeyStopMirrorTopics, (*Server).handleStopMirrorTopics),
		mirrorAPI(wire.KeyListClusterMirrors, (*Server).handleListClusterMirrors),
		mirrorAPI(wire.KeyDescribeClusterMirrors, (*Server).handleDescribeClusterMirrors),
		mirrorAPI(wire.KeyReadMirrorStates, (*Server).handleReadMirrorStates),
		mirrorAPI(wire.KeyWriteMirrorStates, (*Server).handleWriteMirrorStates),
		mirrorAPI(wire.KeyPauseMirrorTopics, (*Server).handlePauseMirrorTopics),
		mirrorAPI(wire.KeyResumeMirrorTopics, (*Server).handleResumeMirrorTopics),
		mirrorAPI(wire.KeyDeleteClusterMirror, (*Server).handleDeleteClusterMirror),
		mirrorAPI(wire.KeyBumpLeaderEpochs, (*Server).handleBumpLeaderEpochs),
		mirrorAPI(wire.KeyRecoverMirrorTopics, (*Server).handleRecoverMirrorTopics),
		mirrorAPI(wire.KeyReadMetadataLog, (*Server).handleReadMetadataLog),
		mirrorAPI(wire.KeyPlanMirrorStart, (*Server).handlePlanMirrorStart),
		mirrorAPI(wire.KeyListQuarantine, (*Server).handleListQuarantine),
		mirrorAPI(wire.KeyReadQuarantine, (*Server).handleReadQuarantine),
		mirrorAPI(wire.KeyDropQuarantine, (*Server).handleDropQuarantine),
		mirrorAPI(wire.KeyCheckMirrorSource, (*Server).handleCheckMirrorSource),
		mirrorAPI(wire.KeyHandback, (*Server).handleHandback),
	}
}

// mirrorAPI returns the table entry for a mirror API. Mirror APIs have only version 0. They are
// advertised even while the mirror.version feature is 0, which disables them.
func mirrorAPI(key int16, handle func(*Server, context.Context, *request) reply) api {
	return api{key, wire.KeyName(key), 0, 0, handle, nil}
}
