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
	keyMetadata    int16 = 3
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
}

func (a *api) newRequest(version int16) kmsg.Request {
	req := wire.RequestForKey(a.key)
	if req == nil {
		req = kmsg.RequestForKey(a.key)
	}
	req.SetVersion(version)
	return req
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
		{0, "Produce", 0, 13, (*Server).handleProduce},
		{1, "Fetch", 4, 18, (*Server).handleFetch},
		{2, "ListOffsets", 1, 11, (*Server).handleListOffsets},
		{3, "Metadata", 0, 13, (*Server).handleMetadata},
		{8, "OffsetCommit", 2, 10, (*Server).handleOffsetCommit},
		{9, "OffsetFetch", 1, 10, (*Server).handleOffsetFetch},
		{10, "FindCoordinator", 0, 7, (*Server).handleFindCoordinator},
		{11, "JoinGroup", 0, 9, (*Server).handleJoinGroup},
		{12, "Heartbeat", 0, 4, (*Server).handleHeartbeat},
		{13, "LeaveGroup", 0, 5, (*Server).handleLeaveGroup},
		{14, "SyncGroup", 0, 5, (*Server).handleSyncGroup},
		{15, "DescribeGroups", 0, 6, (*Server).handleDescribeGroups},
		{16, "ListGroups", 0, 5, (*Server).handleListGroups},
		{17, "SaslHandshake", 0, 1, (*Server).handleSASLHandshake},
		{18, "ApiVersions", 0, apiVersionsMax, (*Server).handleAPIVersions},
		{19, "CreateTopics", 2, 7, (*Server).handleCreateTopics},
		{20, "DeleteTopics", 1, 6, (*Server).handleDeleteTopics},
		{21, "DeleteRecords", 0, 2, (*Server).handleDeleteRecords},
		{22, "InitProducerId", 0, 5, (*Server).handleInitProducerID},
		{23, "OffsetForLeaderEpoch", 2, 4, (*Server).handleOffsetForLeaderEpoch},
		{24, "AddPartitionsToTxn", 0, 5, (*Server).handleAddPartitionsToTxn},
		{25, "AddOffsetsToTxn", 0, 4, (*Server).handleAddOffsetsToTxn},
		{26, "EndTxn", 0, 5, (*Server).handleEndTxn},
		{27, "WriteTxnMarkers", 1, 2, (*Server).handleWriteTxnMarkers},
		{28, "TxnOffsetCommit", 0, 6, (*Server).handleTxnOffsetCommit},
	}
}

// adminAndMirrorAPIs returns the remaining Kafka APIs and the mirror APIs.
func adminAndMirrorAPIs() []api {
	return []api{
		{29, "DescribeAcls", 1, 3, (*Server).handleDescribeACLs},
		{30, "CreateAcls", 1, 3, (*Server).handleCreateACLs},
		{31, "DeleteAcls", 1, 3, (*Server).handleDeleteACLs},
		{32, "DescribeConfigs", 1, 4, (*Server).handleDescribeConfigs},
		{33, "AlterConfigs", 0, 2, (*Server).handleAlterConfigs},
		{34, "AlterReplicaLogDirs", 1, 2, (*Server).handleAlterReplicaLogDirs},
		{35, "DescribeLogDirs", 1, 5, (*Server).handleDescribeLogDirs},
		{36, "SaslAuthenticate", 0, 2, (*Server).handleSASLAuthenticate},
		{37, "CreatePartitions", 0, 3, (*Server).handleCreatePartitions},
		{38, "CreateDelegationToken", 1, 3, (*Server).handleDelegationTokens},
		{39, "RenewDelegationToken", 1, 2, (*Server).handleDelegationTokens},
		{40, "ExpireDelegationToken", 1, 2, (*Server).handleDelegationTokens},
		{41, "DescribeDelegationToken", 1, 3, (*Server).handleDelegationTokens},
		{42, "DeleteGroups", 0, 3, (*Server).handleDeleteGroups},
		{43, "ElectLeaders", 0, 2, (*Server).handleElectLeaders},
		{44, "IncrementalAlterConfigs", 0, 1, (*Server).handleIncrementalAlterConfigs},
		{45, "AlterPartitionReassignments", 0, 1, (*Server).handleAlterPartitionAssignments},
		{46, "ListPartitionReassignments", 0, 0, (*Server).handleListPartitionReassignments},
		{47, "OffsetDelete", 0, 0, (*Server).handleOffsetDelete},
		{48, "DescribeClientQuotas", 0, 1, (*Server).handleDescribeClientQuotas},
		{49, "AlterClientQuotas", 0, 1, (*Server).handleAlterClientQuotas},
		{50, "DescribeUserScramCredentials", 0, 0, (*Server).handleDescribeUserScramCredentials},
		{51, "AlterUserScramCredentials", 0, 0, (*Server).handleAlterUserScramCredentials},
		{57, "UpdateFeatures", 0, 2, (*Server).handleUpdateFeatures},
		{60, "DescribeCluster", 0, 2, (*Server).handleDescribeCluster},
		{61, "DescribeProducers", 0, 0, (*Server).handleDescribeProducers},
		{64, "UnregisterBroker", 0, 0, (*Server).handleUnregisterBroker},
		{65, "DescribeTransactions", 0, 0, (*Server).handleDescribeTransactions},
		{66, "ListTransactions", 0, 2, (*Server).handleListTransactions},
		{68, "ConsumerGroupHeartbeat", 0, 1, (*Server).handleConsumerGroupHeartbeat},
		{69, "ConsumerGroupDescribe", 0, 1, (*Server).handleConsumerGroupDescribe},
		{74, "ListConfigResources", 0, 1, (*Server).handleListConfigResources},
		{75, "DescribeTopicPartitions", 0, 0, (*Server).handleDescribeTopicPartitions},
		{76, "ShareGroupHeartbeat", 1, 1, (*Server).handleShareGroupHeartbeat},
		{77, "ShareGroupDescribe", 1, 1, (*Server).handleShareGroupDescribe},
		{keyShareFetch, "ShareFetch", 1, 2, (*Server).handleShareFetch},
		{79, "ShareAcknowledge", 1, 2, (*Server).handleShareAcknowledge},
		{90, "DescribeShareGroupOffsets", 0, 1, (*Server).handleDescribeShareGroupOffsets},
		{91, "AlterShareGroupOffsets", 0, 0, (*Server).handleAlterShareGroupOffsets},
		{92, "DeleteShareGroupOffsets", 0, 0, (*Server).handleDeleteShareGroupOffsets},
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
		mirrorAPI(wire.KeyApplyClusterMirror, (*Server).handleApplyClusterMirror),
		mirrorAPI(wire.KeyCheckMirrorSource, (*Server).handleCheckMirrorSource),
		mirrorAPI(wire.KeyManageTarget, (*Server).handleManageTarget),
		mirrorAPI(wire.KeyPlanRewind, (*Server).handlePlanRewind),
		mirrorAPI(wire.KeyRelayToSource, (*Server).handleRelayToSource),
	}
}

// mirrorAPI returns the table entry for a mirror API. Mirror APIs have only version 0. They are
// advertised even while the mirror.version feature is 0, which disables them.
func mirrorAPI(key int16, handle func(*Server, context.Context, *request) reply) api {
	return api{key, wire.KeyName(key), 0, 0, handle}
}
