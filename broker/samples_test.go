package broker

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// sampleRequest returns a valid request for any supported API. n makes resource names unique.
func sampleRequest(w *fakeNode, key, version int16, n int) kmsg.Request {
	topic := w.Image().Topic("t")
	name := fmt.Sprintf("new-%d", n)
	switch key {
	case 0:
		return produceRequest(version, 1, "t", topic.ID, 0, oneBatch("v"))
	case 1:
		req := fetchRequest(version, fetchPart{"t", topic.ID, 0, 0})
		return req
	case 2:
		req := kmsg.NewPtrListOffsetsRequest()
		req.Version = version
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Timestamp = -1
		req.Topics = []kmsg.ListOffsetsRequestTopic{{
			Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{p},
		}}
		return req
	case 3:
		req := kmsg.NewPtrMetadataRequest()
		req.Version = version
		req.Topics = []kmsg.MetadataRequestTopic{{Topic: new("t")}}
		return req
	case 10:
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.Version = version
		req.CoordinatorKey = "m"
		req.CoordinatorKeys = []string{"m"}
		req.CoordinatorType = 3
		return req
	case 8, 9, 11, 12, 13, 14, 15, 16, 42, 47, 68, 69:
		return sampleGroupRequest(w, key, version, n)
	case 18:
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version = version
		req.ClientSoftwareName = "tests"
		req.ClientSoftwareVersion = "1.0"
		return req
	case 19:
		req := kmsg.NewPtrCreateTopicsRequest()
		req.Version = version
		req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 1, ReplicationFactor: 1}}
		return req
	case 20:
		w.createTopic(name, 1, nil)
		req := kmsg.NewPtrDeleteTopicsRequest()
		req.Version = version
		req.TopicNames = []string{name}
		req.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &name}}
		return req
	case 21:
		req := kmsg.NewPtrDeleteRecordsRequest()
		req.Version = version
		req.Topics = []kmsg.DeleteRecordsRequestTopic{{
			Topic: "t", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 0}},
		}}
		return req
	case 22:
		req := kmsg.NewPtrInitProducerIDRequest()
		req.Version = version
		return req
	case 23:
		req := kmsg.NewPtrOffsetForLeaderEpochRequest()
		req.Version = version
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		req.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{
			Topic: "t", Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{p},
		}}
		return req
	case 32:
		req := kmsg.NewPtrDescribeConfigsRequest()
		req.Version = version
		req.IncludeSynonyms = true
		req.IncludeDocumentation = true
		req.Resources = []kmsg.DescribeConfigsRequestResource{
			{ResourceType: 2, ResourceName: "t"}, {ResourceType: 4, ResourceName: "1"},
			{ResourceType: 64, ResourceName: "m"},
		}
		return req
	case 33:
		req := kmsg.NewPtrAlterConfigsRequest()
		req.Version = version
		req.Resources = []kmsg.AlterConfigsRequestResource{{
			ResourceType: 2, ResourceName: "t",
			Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: new("-1")}},
		}}
		return req
	case 37:
		req := kmsg.NewPtrCreatePartitionsRequest()
		req.Version = version
		req.Topics = []kmsg.CreatePartitionsRequestTopic{{
			Topic: "grow", Count: int32(len(w.Image().Topic("grow").Partitions)) + 1,
		}}
		return req
	case 44:
		req := kmsg.NewPtrIncrementalAlterConfigsRequest()
		req.Version = version
		req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: 64, ResourceName: "m", Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{
				Name: "bootstrap.servers", Value: new("127.0.0.1:2"),
			}},
		}}
		return req
	case 60:
		req := kmsg.NewPtrDescribeClusterRequest()
		req.Version = version
		return req
	case 64:
		req := kmsg.NewPtrUnregisterBrokerRequest()
		req.Version = version
		req.BrokerID = 99
		return req
	case 75:
		req := kmsg.NewPtrDescribeTopicPartitionsRequest()
		req.Topics = []kmsg.DescribeTopicPartitionsRequestTopic{{Topic: "t"}}
		return req
	}
	if req := sampleTxnRequest(key, version); req != nil {
		return req
	}
	if req := sampleSecurityRequest(key); req != nil {
		return req
	}
	if req := sampleAdminRequest(key); req != nil {
		return req
	}
	return sampleMirrorRequest(key)
}

func sampleMirrorRequest(key int16) kmsg.Request {
	req := wire.RequestForKey(key)
	switch req := req.(type) {
	case *wire.CreateClusterMirrorRequest:
		req.MirrorName = "m2"
		req.Config = []wire.CreateClusterMirrorRequestClusterMirrorConfig{{
			Name: "bootstrap.servers", Value: new("127.0.0.1:9"),
		}}
	case *wire.StartMirrorTopicsRequest:
		req.MirrorName = "m"
		req.Topics = []wire.StartMirrorTopicsRequestTopicData{{
			TopicName: "copy", TopicID: messages.NewTopicID(), NumPartitions: 2,
		}}
	case *wire.StopMirrorTopicsRequest:
		req.MirrorName = "m"
		req.Topics = []wire.StopMirrorTopicsRequestTopicData{{TopicName: "copy"}}
	case *wire.PauseMirrorTopicsRequest:
		req.MirrorName = "m"
		req.Topics = []wire.PauseMirrorTopicsRequestTopicData{{TopicName: "copy"}}
	case *wire.ResumeMirrorTopicsRequest:
		req.MirrorName = "m"
		req.Topics = []wire.ResumeMirrorTopicsRequestTopicData{{TopicName: "copy"}}
	case *wire.RecoverMirrorTopicsRequest:
		req.MirrorName = "m"
		req.Topics = []wire.RecoverMirrorTopicsRequestTopicData{{TopicName: "copy"}}
	case *wire.DeleteClusterMirrorRequest:
		req.MirrorName = "m2"
	case *wire.ApplyClusterMirrorRequest:
		req.MirrorName = "m"
		req.Config = []wire.ApplyClusterMirrorRequestDeclaredConfig{{
			Name: "bootstrap.servers", Value: new("127.0.0.1:9"),
		}}
	case *wire.CheckMirrorSourceRequest:
		req.MirrorName = "m"
	case *wire.RelayToSourceRequest:
		req.MirrorName = "m"
		req.RequestKey = keyAPIVersions
		req.Request = []byte{0, 0}
	case *wire.PlanRewindRequest:
		req.MirrorName = "m"
		req.Request = []byte(`{"action":"offsets","group":"g"}`)
	case *wire.ManageTargetRequest:
		req.Request = []byte(`{"action":"plan","mirror":"m"}`)
	case *wire.PlanMirrorStartRequest:
		req.MirrorName = "m"
		req.IncludePatterns = []string{".*"}
	case *wire.ReadMirrorStatesRequest:
		req.MirrorName = "m"
		req.Topics = []wire.ReadMirrorStatesRequestTopicStates{{
			Name: "copy", Partitions: []wire.ReadMirrorStatesRequestPartitionRef{{PartitionIndex: 0}},
		}}
	case *wire.WriteMirrorStatesRequest:
		req.MirrorName = "m"
		p := wire.NewWriteMirrorStatesRequestPartitionStateData()
		p.State = int8(messages.StateMirroring)
		req.Topics = []wire.WriteMirrorStatesRequestTopicStates{{
			Name: "copy", Partitions: []wire.WriteMirrorStatesRequestPartitionStateData{p},
		}}
	}
	return req
}

// sampleGroupRequest returns a valid request for a group API.
func sampleGroupRequest(w *fakeNode, key, version int16, n int) kmsg.Request {
	id := w.Image().Topic("t").ID
	name := fmt.Sprintf("g-%d", n)
	var req kmsg.Request
	switch key {
	case 8:
		r := kmsg.NewPtrOffsetCommitRequest()
		r.Group = name
		r.Generation = -1
		r.Topics = []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", TopicID: id, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}},
		}}
		req = r
	case 9:
		r := kmsg.NewPtrOffsetFetchRequest()
		r.Group = name
		r.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}}
		r.Groups = []kmsg.OffsetFetchRequestGroup{{
			Group: name, Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", TopicID: id, Partitions: []int32{0}}},
		}}
		req = r
	case 11:
		r := kmsg.NewPtrJoinGroupRequest()
		r.Group = name
		r.SessionTimeoutMillis = 10000
		r.RebalanceTimeoutMillis = 10000
		r.ProtocolType = "consumer"
		r.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: []byte{0, 0, 0, 0, 0, 0}}}
		req = r
	case 12:
		r := kmsg.NewPtrHeartbeatRequest()
		r.Group = name
		req = r
	case 13:
		r := kmsg.NewPtrLeaveGroupRequest()
		r.Group = name
		r.Members = []kmsg.LeaveGroupRequestMember{{MemberID: "m"}}
		req = r
	case 14:
		r := kmsg.NewPtrSyncGroupRequest()
		r.Group = name
		r.ProtocolType = new("consumer")
		r.Protocol = new("range")
		req = r
	case 15:
		r := kmsg.NewPtrDescribeGroupsRequest()
		r.Groups = []string{name}
		req = r
	case 16:
		req = kmsg.NewPtrListGroupsRequest()
	case 42:
		r := kmsg.NewPtrDeleteGroupsRequest()
		r.Groups = []string{name}
		req = r
	case 68:
		r := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		r.Group = name
		r.MemberID = "m"
		r.RebalanceTimeoutMillis = 10000
		r.SubscribedTopicNames = []string{"t"}
		r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		req = r
	case 69:
		r := kmsg.NewPtrConsumerGroupDescribeRequest()
		r.Groups = []string{name}
		req = r
	default:
		r := kmsg.NewPtrOffsetDeleteRequest()
		r.Group = name
		r.Topics = []kmsg.OffsetDeleteRequestTopic{{
			Topic: "t", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}},
		}}
		req = r
	}
	req.SetVersion(version)
	return req
}

// sampleTxnRequest returns a valid request for a transaction API, or nil for other keys.
func sampleTxnRequest(key, version int16) kmsg.Request {
	switch key {
	case 24:
		req := kmsg.NewPtrAddPartitionsToTxnRequest()
		req.TransactionalID = "x"
		req.ProducerID = 1
		req.Topics = []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "t", Partitions: []int32{0}}}
		req.Transactions = []kmsg.AddPartitionsToTxnRequestTransaction{{
			TransactionalID: "x", ProducerID: 1, VerifyOnly: version%2 == 0,
			Topics: []kmsg.AddPartitionsToTxnRequestTransactionTopic{{Topic: "t", Partitions: []int32{0}}},
		}}
		return req
	case 25:
		req := kmsg.NewPtrAddOffsetsToTxnRequest()
		req.TransactionalID = "x"
		req.ProducerID = 1
		req.Group = "g"
		return req
	case 26:
		req := kmsg.NewPtrEndTxnRequest()
		req.TransactionalID = "x"
		req.ProducerID = 1
		return req
	case 27:
		req := kmsg.NewPtrWriteTxnMarkersRequest()
		req.Markers = []kmsg.WriteTxnMarkersRequestMarker{{
			ProducerID: 99, Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "t", Partitions: []int32{0}}},
		}}
		return req
	case 28:
		req := kmsg.NewPtrTxnOffsetCommitRequest()
		req.TransactionalID = "x"
		req.ProducerID = 1
		req.Group = "g"
		req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
			Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 1}},
		}}
		return req
	case 61:
		req := kmsg.NewPtrDescribeProducersRequest()
		req.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: "t", Partitions: []int32{0}}}
		return req
	case 65:
		req := kmsg.NewPtrDescribeTransactionsRequest()
		req.TransactionalIDs = []string{"x"}
		return req
	case 66:
		return kmsg.NewPtrListTransactionsRequest()
	}
	return nil
}

// sampleAdminRequest returns a valid request for an admin API, or nil for other keys.
func sampleAdminRequest(key int16) kmsg.Request {
	switch key {
	case 34:
		req := kmsg.NewPtrAlterReplicaLogDirsRequest()
		req.Dirs = []kmsg.AlterReplicaLogDirsRequestDir{{
			Dir: "/d", Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: "t", Partitions: []int32{0}}},
		}}
		return req
	case 35:
		return kmsg.NewPtrDescribeLogDirsRequest()
	case 43:
		req := kmsg.NewPtrElectLeadersRequest()
		req.Topics = []kmsg.ElectLeadersRequestTopic{{Topic: "t", Partitions: []int32{0}}}
		return req
	case 45:
		req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
		req.Topics = []kmsg.AlterPartitionAssignmentsRequestTopic{{
			Topic: "t", Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: []int32{1}}},
		}}
		return req
	case 46:
		return kmsg.NewPtrListPartitionReassignmentsRequest()
	case 48:
		req := kmsg.NewPtrDescribeClientQuotasRequest()
		req.Components = []kmsg.DescribeClientQuotasRequestComponent{{
			EntityType: "user", MatchType: kmsg.QuotasMatchTypeAny,
		}}
		return req
	case 49:
		req := kmsg.NewPtrAlterClientQuotasRequest()
		req.Entries = []kmsg.AlterClientQuotasRequestEntry{{
			Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: new("u")}},
			Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: messages.QuotaProduceRate, Value: 1e9}},
		}}
		return req
	case 57:
		req := kmsg.NewPtrUpdateFeaturesRequest()
		req.FeatureUpdates = []kmsg.UpdateFeaturesRequestFeatureUpdate{{
			Feature: messages.MirrorVersionFeature, MaxVersionLevel: 1, UpgradeType: 1,
		}}
		return req
	case 74:
		return kmsg.NewPtrListConfigResourcesRequest()
	case 77:
		req := kmsg.NewPtrShareGroupDescribeRequest()
		req.GroupIDs = []string{"s"}
		return req
	case 76:
		return &kmsg.ShareGroupHeartbeatRequest{GroupID: "members", MemberID: "m", SubscribedTopicNames: []string{"t"}}
	case 78:
		return &kmsg.ShareFetchRequest{GroupID: new("members"), MemberID: new("m")}
	case 79:
		return &kmsg.ShareAcknowledgeRequest{GroupID: new("members"), MemberID: new("m"), ShareSessionEpoch: 1}
	case 90:
		req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
		req.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "s"}}
		return req
	case 91:
		req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
		req.GroupID = "s"
		req.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{{
			Topic: "t", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 1}},
		}}
		return req
	case 92:
		req := kmsg.NewPtrDeleteShareGroupOffsetsRequest()
		req.GroupID = "s"
		req.Topics = []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: "t"}}
		return req
	default:
		return nil
	}
}

// sampleSecurityRequest returns a valid request for a security API, or nil for other keys.
func sampleSecurityRequest(key int16) kmsg.Request {
	switch key {
	case 17:
		req := kmsg.NewPtrSASLHandshakeRequest()
		req.Mechanism = "PLAIN"
		return req
	case 29:
		req := kmsg.NewPtrDescribeACLsRequest()
		req.ResourceType = 1
		req.ResourcePatternType = 1
		req.Operation = 1
		req.PermissionType = 1
		return req
	case 30:
		req := kmsg.NewPtrCreateACLsRequest()
		req.Creations = []kmsg.CreateACLsRequestCreation{{
			ResourceType: 2, ResourcePatternType: 3, ResourceName: "t", Principal: "User:a", Host: "*", Operation: 3,
			PermissionType: 3,
		}}
		return req
	case 31:
		req := kmsg.NewPtrDeleteACLsRequest()
		req.Filters = []kmsg.DeleteACLsRequestFilter{{
			ResourceType: 2, ResourcePatternType: 1, Operation: 1, PermissionType: 1,
		}}
		return req
	case 36:
		return kmsg.NewPtrSASLAuthenticateRequest()
	case 38:
		return kmsg.NewPtrCreateDelegationTokenRequest()
	case 39:
		return kmsg.NewPtrRenewDelegationTokenRequest()
	case 40:
		return kmsg.NewPtrExpireDelegationTokenRequest()
	case 41:
		return kmsg.NewPtrDescribeDelegationTokenRequest()
	case 50:
		return kmsg.NewPtrDescribeUserSCRAMCredentialsRequest()
	case 51:
		req := kmsg.NewPtrAlterUserSCRAMCredentialsRequest()
		req.Upsertions = []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
			Name: "u", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32),
		}}
		return req
	default:
		return nil
	}
}
