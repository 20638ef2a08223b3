package config

import (
	"errors"
	"maps"
	"slices"
)

// Node config keys.
const (
	NodeIDConfig             = "node.id"
	NumPartitions            = "num.partitions"
	DefaultReplicationFactor = "default.replication.factor"
	ReplicaLagMax            = "replica.lag.time.max.ms"

	QueuedRequestBytes  = "queued.max.request.bytes"
	QueuedResponseBytes = "kagami.queued.max.answer.bytes"
	PartitionsMax       = "kagami.max.partitions"
	CoordinatorBytesMax = "kagami.coordinator.max.bytes"
	AutoCreateTopics    = "auto.create.topics.enable"

	QuotaWindowNum  = "quota.window.num"
	QuotaWindowSize = "quota.window.size.seconds"

	QuarantineRetentionMs = "kagami.quarantine.retention.ms"
	QuarantineMaxBytes    = "kagami.quarantine.max.bytes"
	DiskMirrorReserve     = "kagami.disk.mirror.reserve.bytes"
	DiskProduceReserve    = "kagami.disk.produce.reserve.bytes"

	MirrorStateTopicPartitions = "mirror.state.topic.num.partitions"
	MirrorStateTopicRF         = "mirror.state.topic.replication.factor"
	MirrorStateAuditRetention  = "mirror.state.audit.retention.ms"
	MirrorNumReplicaFetchers   = "mirror.num.replica.fetchers"
	MirrorRefreshInterval      = "mirror.metadata.refresh.interval.ms"
	MirrorFetchBackoff         = "mirror.fetch.backoff.ms"
	MirrorFailedRetryInitial   = "mirror.failed.retry.initial.backoff.ms"
	MirrorFailedRetryMax       = "mirror.failed.retry.max.backoff.ms"
	MirrorFailedRetryAttempts  = "mirror.failed.retry.max.attempts"
	MirrorThrottledRate        = "mirror.replication.throttled.rate"

	ReplicaFetchWaitMax          = "replica.fetch.wait.max.ms"
	ReplicaFetchMinBytes         = "replica.fetch.min.bytes"
	ReplicaFetchResponseMaxBytes = "replica.fetch.response.max.bytes"
	ReplicaFetchMaxBytes         = "replica.fetch.max.bytes"
	ReplicaSocketTimeout         = "replica.socket.timeout.ms"
	ReplicaSocketReceiveBuffer   = "replica.socket.receive.buffer.bytes"

	MetadataSnapshotBytes = "metadata.log.max.record.bytes.between.snapshots"

	ClusterPeers          = "cluster.peers"
	ClusterListen         = "cluster.listen"
	ClusterAdvertised     = "cluster.advertised.listen"
	ReplicationListen     = "cluster.replication.listen"
	ReplicationAdvertised = "cluster.replication.advertised.listen"
	ClusterID             = "cluster.id"
	ClusterUser           = "cluster.user"
	ClusterPassword       = "cluster.password"
	ClusterOtherPassword  = "cluster.alternate.password"
	DNSCacheMs            = "kagami.dns.cache.ms"
	ClusterTLSCertificate = "cluster.tls.certificate.file"
	ClusterTLSKey         = "cluster.tls.key.file"
	ClusterTLSCA          = "cluster.tls.ca.file"
	ClusterAllowClear     = "cluster.allow.clear"
	NATSURL               = "nats.url"
	NATSUser              = "nats.user"
	NATSPassword          = "nats.password"
	NATSToken             = "nats.token"
	NATSCredentials       = "nats.credentials.file"
	NATSTLSCertificate    = "nats.tls.certificate.file"
	NATSTLSKey            = "nats.tls.key.file"
	NATSTLSCA             = "nats.tls.ca.file"
	NATSReplicas          = "nats.journal.replicas"
	ClusterHeartbeatMs    = "kagami.cluster.heartbeat.interval.ms"
	ClusterNodeTimeoutMs  = "kagami.cluster.node.timeout.ms"
	JournalSyncMs         = "kagami.journal.sync.interval.ms"
	JournalBytes          = "kagami.journal.max.bytes"
	JournalCheckpointMs   = "kagami.journal.checkpoint.interval.ms"
	JournalElectionMs     = "kagami.journal.election.timeout.ms"

	CleanerEnable   = "log.cleaner.enable"
	CleanerBackoff  = "log.cleaner.backoff.ms"
	CleanerMapBytes = "log.cleaner.dedupe.buffer.size"
	CleanerRate     = "log.cleaner.io.max.bytes.per.second"

	ScrubInterval = "kagami.scrub.interval.ms"
	ScrubRate     = "kagami.scrub.max.bytes.per.second"

	FetchWindowBytes   = "kagami.fetch.window.max.bytes"
	ReadyMaxLagRecords = "kagami.ready.max.lag.records"
	ReadyMaxLagMs      = "kagami.ready.max.lag.ms"
)

var brokerSet = newSet("broker", notAbove(MirrorFailedRetryInitial, MirrorFailedRetryMax),
	brokerNodeDefs(), brokerNetDefs(), brokerListenerDefs(), brokerAccessDefs(), brokerLogDefs(), brokerTopicDefs(),
	brokerGroupDefs(), brokerShareDefs(), brokerTxnDefs(), brokerMirrorDefs(), brokerReplicaDefs(), brokerClusterDefs(),
	brokerKagamiDefs())

// ReplicaSelectorClass is the config that selects the replica from which a consumer reads
// (KIP-392). The value LeaderSelector disables follower fetching.
const (
	ReplicaSelectorClass = "replica.selector.class"
	LeaderSelector       = "org.apache.kafka.common.replica.LeaderSelector"
)

// Broker returns the node configs, which correspond to Kafka's broker configs.
func Broker() *Set { return brokerSet }

func brokerNodeDefs() []Def {
	return []Def{
		{
			Name: NodeIDConfig, Type: TypeInt, Default: new("1"), Change: ChangeRestart, check: atLeast(0),
			Doc: "ID of this node. It must be unique in the cluster and must never change.",
		},
		{
			Name: "broker.rack", Type: TypeString, Change: ChangeRestart,
			Doc: "Rack of this node. The replicas of partitions and of journal streams are spread over the racks. " +
				"Nodes without a rack count as one rack.",
		},
		{
			Name: ReplicaSelectorClass, Type: TypeString, Change: ChangeRestart,
			check: oneOf("", "org.apache.kafka.common.replica.RackAwareReplicaSelector", LeaderSelector),
			Doc: "Selects the replica that serves a consumer. Unlike in Kafka, the default is an in-sync replica " +
				"in the consumer's client.rack. With LeaderSelector, only leaders serve consumers.",
		},
		{
			Name: CordonedLogDirs, Type: TypeString, Change: ChangeDynamicOnly, check: oneOf("*"),
			Doc: "If set on a specific node, that node receives no new replicas and hands its journal streams to " +
				"other nodes. `kagami cluster drain` sets it.",
		},
		{
			Name: ReassignmentThrottledRate, Type: TypeLong, Default: new(maxLong), Change: ChangeDynamicOnly,
			check: atLeast(0),
			Doc: "Maximum rate, in bytes per second, at which a node copies the replicas that any reassignment " +
				"adds to it. `kagami cluster rebalance` and `drain` set it, and remove it when they finish.",
		},
		{
			Name: LeaderThrottledRate, Type: TypeLong, Default: new(maxLong), Change: ChangeDynamicOnly,
			check: atLeast(0),
			Doc: "Maximum rate, in bytes per second, at which reassignments copy from the replicas that this node " +
				"leads and that leader.replication.throttled.replicas lists.",
		},
		{
			Name: FollowerThrottledRate, Type: TypeLong, Default: new(maxLong), Change: ChangeDynamicOnly,
			check: atLeast(0),
			Doc: "Maximum rate, in bytes per second, at which reassignments copy to the replicas on this node that " +
				"follower.replication.throttled.replicas lists.",
		},
		{
			Name: "replica.alter.log.dirs.io.max.bytes.per.second", Type: TypeLong, Default: new(maxLong),
			Change: ChangeDynamicOnly, check: atLeast(0),
			Doc: "Ignored, because a node has one data directory. Accepted for kafka-reassign-partitions.",
		},
		{
			Name: "log.dirs", Type: TypeString, Default: new("data"), Change: ChangeRestart,
			Doc: "Directory in which this node stores its data. Unlike in Kafka, only one directory is supported.",
		},
		{
			Name: "listeners", Type: TypeList, Default: new("PLAINTEXT://localhost:9094"), Change: ChangeRestart,
			check: listenerList(), Doc: "Addresses on which this node accepts Kafka clients.",
		},
		{
			Name: "advertised.listeners", Type: TypeList, Change: ChangeRestart, check: listenerList(),
			Doc: "Addresses that clients should use to reach this node. Defaults to listeners.",
		},
		{
			Name: "listener.security.protocol.map", Type: TypeList,
			Default: new("PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL"),
			Change:  ChangeRestart, Doc: "Maps each listener name to its security protocol.",
		},
		{
			Name: InterBrokerListenerName, Type: TypeString, Change: ChangeRestart,
			Doc: "Must name one of the node's listeners if set, but has no other effect. " +
				"Nodes do not use Kafka listeners to reach each other.",
		},
		{
			Name: "unstable.api.versions.enable", Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Enables KIP-1279's Fetch v19 and CreateTopics v8. Apache Kafka may give these versions another " +
				"meaning, which would break newer clients. Mirroring works without them.",
		},
		{
			Name: "unstable.feature.versions.enable", Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Ignored. The mirror.version feature is available without it.",
		},
	}
}

func brokerNetDefs() []Def {
	return []Def{
		{
			Name: "socket.request.max.bytes", Type: TypeInt, Default: new("104857600"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Maximum size of a request.",
		},
		{
			Name: QueuedRequestBytes, Type: TypeLong, Default: new("268435456"), Change: ChangeRestart,
			check: atLeast(-1),
			Doc: "Memory for in-flight requests larger than 16 KiB, shared by all connections and never less than " +
				"socket.request.max.bytes. The same amount is available for decoding and handling requests. " +
				"A connection that waits 5 seconds for memory is closed. -1 means no limit.",
		},
		{
			Name: QueuedResponseBytes, Type: TypeLong, Default: new("268435456"), Change: ChangeRestart,
			check: atLeast(-1),
			Doc: "Memory for responses waiting to be sent, shared by all connections. The records of a Fetch " +
				"response do not count, because they are sent directly from disk. -1 means no limit.",
		},
		{
			Name: PartitionsMax, Type: TypeInt, Default: new("80000"), check: atLeast(1),
			Doc: "Maximum number of partitions in the cluster, not counting internal topics. " +
				"Creating or mirroring more fails with POLICY_VIOLATION. " +
				"A node with little memory lowers the default, and the active controller's value applies.",
		},
		{
			Name: CoordinatorBytesMax, Type: TypeLong, Default: new("268435456"), check: atLeast(1),
			Doc: "Memory for the groups and offsets that a node coordinates, and separately for its transactional " +
				"IDs. Requests that need more fail with POLICY_VIOLATION.",
		},
		{
			Name: "connections.max.idle.ms", Type: TypeLong, Default: new("600000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Time after which an idle client connection is closed.",
		},
		{
			Name: "max.connections", Type: TypeInt, Default: new("10000"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Maximum number of client connections across all listeners.",
		},
		{
			Name: "max.connections.per.ip", Type: TypeInt, Default: new("2147483647"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Maximum number of client connections from one IP address.",
		},
		{
			Name: QuotaWindowNum, Type: TypeInt, Default: new("11"), Change: ChangeRestart, check: atLeast(2),
			Doc: "Number of windows over which client quotas are measured. " +
				"A client may use the unused quota of all but one window in a burst.",
		},
		{
			Name: QuotaWindowSize, Type: TypeInt, Default: new("1"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Length of one client quota window.",
		},
		{
			Name: "fetch.max.bytes", Type: TypeInt, Default: new("57671680"), Change: ChangeRestart,
			check: atLeast(1024),
			Doc:   "Maximum size of a Fetch response. The first batch is returned even if it is larger.",
		},
		{
			Name: "max.incremental.fetch.session.cache.slots", Type: TypeInt, Default: new("1000"),
			Change: ChangeRestart, check: atLeast(0),
			Doc: "Maximum number of incremental fetch sessions that this node keeps.",
		},
		{Name: AutoCreateTopics, Type: TypeBoolean, Default: new("false"),
			Doc: "Whether to create a missing topic when an authorized client requests it. A name that a mirror " +
				"selects is not created, unless all of that mirror's topics are stopped. Unlike in Kafka, this is " +
				"off by default, because a topic that is created by accident blocks a later mirror of that name."},
		{
			Name: "producer.id.expiration.ms", Type: TypeInt, Default: new("86400000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Time after which a partition discards the state of an idle producer.",
		},
	}
}

func brokerLogDefs() []Def {
	return []Def{
		{
			Name: "log.retention.check.interval.ms", Type: TypeLong, Default: new("300000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Interval between checks for segments that have exceeded their retention.",
		},
		{
			Name: CleanerEnable, Type: TypeBoolean, Default: new("true"), Change: ChangeRestart,
			Doc: "Whether this node compacts topics with cleanup.policy=compact.",
		},
		{
			Name: CleanerBackoff, Type: TypeLong, Default: new("15000"), check: atLeast(1),
			Doc: "Interval between checks for logs that need compaction.",
		},
		{
			Name: CleanerMapBytes, Type: TypeLong, Default: new("134217728"), check: atLeast(1 << 20),
			Doc: "Memory for the log cleaner's offset map, in bytes. A log with more keys than fit is compacted in " +
				"several passes.",
		},
		{
			Name: CleanerRate, Type: TypeDouble, Default: new("1.7976931348623157E308"), check: atLeast(1),
			Doc: "Limit on the combined read and write rate of the log cleaner.",
		},
		{
			Name: ScrubInterval, Type: TypeLong, Default: new("21600000"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Pause between two passes of the scrub, which verifies all segments on this node. " +
				"The first pass begins shortly after startup. 0 disables the scrub.",
		},
		{
			Name: ScrubRate, Type: TypeLong, Default: new("8388608"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Limit on the read rate of the scrub.",
		},
		{Name: MetadataSnapshotBytes, Type: TypeLong, Default: new("20971520"), Change: ChangeRestart,
			check: atLeast(1),
			Doc: "Amount of new metadata that triggers a snapshot. " +
				"A snapshot is also written every 10,000 records, " +
				"or less often above 40,000 partitions."},
		{
			Name: "log.retention.minutes", Type: TypeInt, check: atLeast(-1), Change: ChangeRestart,
			Doc: "Default for the topic config retention.ms, in minutes. Used if log.retention.ms is not set.",
		},
		{
			Name: "log.retention.hours", Type: TypeInt, Default: new("168"), check: atLeast(-1), Change: ChangeRestart,
			Doc: "Default for the topic config retention.ms, in hours. " +
				"Used if neither log.retention.ms nor log.retention.minutes is set.",
		},
		{
			Name: "log.roll.hours", Type: TypeInt, Default: new("168"), check: atLeast(1), Change: ChangeRestart,
			Doc: "Default for the topic config segment.ms, in hours. Used if log.roll.ms is not set.",
		},
		{
			Name: "log.roll.jitter.hours", Type: TypeInt, Default: new("0"), check: atLeast(0), Change: ChangeRestart,
			Doc: "Default for the topic config segment.jitter.ms, in hours. Used if log.roll.jitter.ms is not set.",
		},
		{
			Name: NumPartitions, Type: TypeInt, Default: new("1"), check: atLeast(1),
			Doc: "Number of partitions for topics that are created without a partition count.",
		},
		{
			Name: DefaultReplicationFactor, Type: TypeInt, Default: new("1"), check: between(1, 32767),
			Doc: "Replication factor for mirror topics, and for other topics that are created without one. With " +
				"cluster.peers or nats.url, the default is 3. In a smaller cluster, a topic gets one replica per node.",
		},
		{
			Name: ReplicaLagMax, Type: TypeLong, Default: new("30000"), check: atLeast(1),
			Doc: "How long a replica may lag behind its leader and still count as in sync. " +
				"Unlike in Kafka, it can be changed at run time.",
		},
	}
}

// brokerTopicDefs defines the node configs that serve as defaults for topic configs, such as
// log.retention.ms for retention.ms.
func brokerTopicDefs() []Def {
	var out []Def
	for _, name := range topicSet.names {
		d := topicSet.defs[name]
		if len(d.Synonyms) == 0 {
			continue
		}
		b := Def{
			Name:    d.Synonyms[0].Name,
			Type:    d.Type,
			Default: d.Default,
			check:   d.check,
			Doc:     "Default for the topic config " + name + ".",
		}
		if len(d.Synonyms) > 1 {
			// This config has no default of its own. It falls back to a config with a coarser unit,
			// as log.retention.ms falls back to log.retention.hours.
			b.Default = nil
		}
		out = append(out, b)
	}
	return out
}

func brokerMirrorDefs() []Def {
	return []Def{
		{
			Name: MirrorStateTopicPartitions, Type: TypeInt, Default: new("50"), Change: ChangeRestart,
			check: atLeast(1),
			Doc:   "Number of partitions of __mirror_state. It must not change after the topic is created.",
		},
		{
			Name: MirrorStateTopicRF, Type: TypeShort, Default: new("3"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Replication factor of __mirror_state. In a smaller cluster, the topic gains replicas as nodes join.",
		},
		{
			Name: MirrorStateAuditRetention, Type: TypeLong, Default: new("604800000"), check: atLeast(-1),
			Doc: "How long superseded records of __mirror_state are kept as an audit trail. -1 keeps them forever.",
		},
		{
			Name: DiskMirrorReserve, Type: TypeLong, Default: new("-1"), check: atLeast(-1),
			Doc: "Free disk space at which mirroring stops, so that applications have room to write after a " +
				"failover. -1 means 2% of the disk plus 128 MiB, but at most 45% of it. " +
				"It is at least kagami.disk.produce.reserve.bytes.",
		},
		{
			Name: DiskProduceReserve, Type: TypeLong, Default: new("-1"), check: atLeast(-1),
			Doc: "Free disk space at which a node stores no more records, so that offset commits, " +
				"deletions and failovers keep working. -1 means 0.5% of the disk plus 32 MiB, but at most 20% of it.",
		},
		{
			Name: QuarantineRetentionMs, Type: TypeLong, Default: new("604800000"), check: atLeast(0),
			Doc: "How long records that mirroring removed stay readable in the quarantine. " +
				"0 disables the quarantine and deletes its entries.",
		},
		{
			Name: QuarantineMaxBytes, Type: TypeLong, Default: new("-1"), check: atLeast(-1),
			Doc: "Disk space per node for quarantined records that the source deleted. The oldest are evicted first. " +
				"Records removed by truncation do not count. With -1, they are evicted only when disk space is low.",
		},
		{
			Name: MirrorNumReplicaFetchers, Type: TypeInt, Default: new("1"), check: atLeast(1),
			Doc: "Number of fetchers that a node runs for each mirror and source broker. " +
				"More fetchers copy more partitions in parallel.",
		},
		{
			Name: MirrorRefreshInterval, Type: TypeLong, Default: new("30000"), check: atLeast(0),
			Doc: "Interval between refreshes of a source's topics, configs and ACLs. 0 refreshes continuously, " +
				"at most once per second.",
		},
		{
			Name: MirrorFetchBackoff, Type: TypeLong, Default: new("1000"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Delay before a failed fetch from the source is retried.",
		},
		{
			Name: MirrorFailedRetryInitial, Type: TypeLong, Default: new("1000"), check: atLeast(1),
			Doc: "Base of the exponential backoff for retrying a FAILED partition. " +
				"The first retry waits twice this long.",
		},
		{
			Name: MirrorFailedRetryMax, Type: TypeLong, Default: new("300000"), check: atLeast(1),
			Doc: "Maximum delay between retries of a FAILED partition.",
		},
		{
			Name: MirrorFailedRetryAttempts, Type: TypeInt, Default: new("10"), check: atLeast(0),
			Doc: "Number of consecutive failures after which a partition stays FAILED until an operator recovers it. " +
				"0 retries forever.",
		},
		{
			Name: MirrorThrottledRate, Type: TypeLong, Default: new(maxLong), Change: ChangeDynamicOnly,
			check: atLeast(0),
			Doc: "Maximum rate, in bytes per second, at which a node mirrors the replicas listed in " +
				"mirror.replication.throttled.replicas. Values below 1 MB/s are not recommended.",
		},
		{
			Name: MirrorsFile, Type: TypeString, Change: ChangeRestart,
			Doc: "YAML file that declares mirrors, as for kagami apply. The node applies it at startup, " +
				"and when it or a file that it refers to changes. Errors are logged and never stop the node.",
		},
		{
			Name: "mirror.admin.listener.name", Type: TypeString, Change: ChangeRestart,
			Doc: "Must name one of the node's listeners if set, but has no other effect. " +
				"Nodes apply mirrored offsets, configs and ACLs without using a Kafka listener.",
		},
		{
			Name: "sasl.mechanism.mirror.admin.protocol", Type: TypeString, Change: ChangeRestart,
			Doc: "Ignored. Nodes apply mirrored offsets, configs and ACLs without using a Kafka listener.",
		},
	}
}

func brokerReplicaDefs() []Def {
	return []Def{
		{
			Name: ReplicaFetchWaitMax, Type: TypeInt, Default: new("500"), Change: ChangeRestart, check: atLeast(0),
			Doc: "How long the source may hold a mirror fetch while it waits for replica.fetch.min.bytes.",
		},
		{
			Name: ReplicaFetchMinBytes, Type: TypeInt, Default: new("1"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Amount of data that the source waits for before it responds to a mirror fetch.",
		},
		{
			Name: ReplicaFetchResponseMaxBytes, Type: TypeInt, Default: new("10485760"), Change: ChangeRestart,
			check: atLeast(0),
			Doc: "Maximum size of a mirror fetch response. On a thin link, responses are kept smaller, " +
				"so that each takes about 2 s. See also kagami.fetch.window.max.bytes.",
		},
		{
			Name: ReplicaFetchMaxBytes, Type: TypeInt, Default: new("1048576"), Change: ChangeRestart,
			check: atLeast(0),
			Doc: "Maximum amount of data per partition in a mirror fetch response. " +
				"The first batch is returned even if it is larger.",
		},
		{
			Name: ReplicaSocketTimeout, Type: TypeInt, Default: new("30000"), Change: ChangeRestart, check: atLeast(1),
			Doc: "How long a request to a source cluster may go without sending or receiving data. " +
				"A response that keeps arriving does not time out.",
		},
		{
			Name: ReplicaSocketReceiveBuffer, Type: TypeInt, Default: new("65536"), Change: ChangeRestart,
			check: atLeast(-1), Doc: "Ignored. The operating system sizes the receive buffers of mirror fetches.",
		},
	}
}

func brokerClusterDefs() []Def {
	return []Def{
		{
			Name: ClusterPeers, Type: TypeList, Change: ChangeRestart,
			Doc: "Nodes of the cluster as id@host:port, with their inter-node addresses. " +
				"The list may include this node. Leave it unset for a single-node cluster.",
		},
		{
			Name: ClusterListen, Type: TypeString, Change: ChangeRestart,
			Doc: "Address (host:port) on which this node accepts connections from other nodes. " +
				"Defaults to its entry in cluster.peers.",
		},
		{
			Name: ClusterAdvertised, Type: TypeString, Change: ChangeRestart,
			Doc: "Address (host:port) that other nodes should use to reach this node. Defaults to cluster.listen.",
		},
		{
			Name: ReplicationListen, Type: TypeString, Change: ChangeRestart,
			Doc: "Address (host:port) on which this node exchanges record batches with other nodes. " +
				"Defaults to a free port on the host of cluster.listen or, with nats.url, on the local address of " +
				"the connection to NATS. Set a fixed port if a firewall separates the nodes.",
		},
		{
			Name: ReplicationAdvertised, Type: TypeString, Change: ChangeRestart,
			Doc: "Address (host:port) that other nodes should use to reach cluster.replication.listen. " +
				"Port 0 stands for the bound port. Defaults to the bound port on the host by which other nodes know " +
				"this node, or on the host of cluster.replication.listen if that is a separate interface.",
		},
		{
			Name: ClusterID, Type: TypeString, Change: ChangeRestart,
			Doc: "ID of the cluster that this node must belong to. If unset, it comes from the data directory or " +
				"from the cluster being joined, and a new cluster generates one.",
		},
		{
			Name: ClusterUser, Type: TypeString, Change: ChangeRestart,
			Doc: "User name for authentication between nodes. It must be the same on all nodes.",
		},
		{Name: ClusterPassword, Type: TypePassword, Change: ChangeRestart, Doc: "Password for cluster.user."},
		{
			Name: ClusterOtherPassword, Type: TypePassword, Change: ChangeRestart,
			Doc: "Second password that this node accepts from other nodes, so that cluster.password can be changed " +
				"without an outage. The node never sends it.",
		},
		{
			Name: ClusterTLSCertificate, Type: TypeString, Change: ChangeRestart,
			Doc: "PEM file with this node's certificate for mutual TLS between nodes. " +
				"Requires cluster.tls.key.file and cluster.tls.ca.file.",
		},
		{
			Name: ClusterTLSKey, Type: TypeString, Change: ChangeRestart,
			Doc: "PEM file with the private key for cluster.tls.certificate.file.",
		},
		{
			Name: ClusterTLSCA, Type: TypeString, Change: ChangeRestart,
			Doc: "PEM file with the CA certificates used to verify other nodes.",
		},
		{
			Name: ClusterAllowClear, Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Allows unencrypted traffic between nodes on non-loopback addresses. " +
				"If false, such a node does not start without the cluster.tls.* settings.",
		},
		{
			Name: NATSURL, Type: TypeList, Change: ChangeRestart,
			Doc: "URLs (nats://host:port or tls://host:port) of an external NATS cluster to use instead of the " +
				"embedded servers and cluster.peers. It needs JetStream, a max_payload of at least 21 MiB, " +
				"and a separate account for each Kagami cluster.",
		},
		{Name: NATSUser, Type: TypeString, Change: ChangeRestart, Doc: "User name for the external NATS cluster."},
		{Name: NATSPassword, Type: TypePassword, Change: ChangeRestart, Doc: "Password for nats.user."},
		{
			Name: NATSToken, Type: TypePassword, Change: ChangeRestart,
			Doc: "Token for the external NATS cluster, as an alternative to nats.user.",
		},
		{
			Name: NATSCredentials, Type: TypeString, Change: ChangeRestart,
			Doc: "Credentials file (JWT and seed) for the external NATS cluster, as an alternative to nats.user.",
		},
		{
			Name: NATSTLSCertificate, Type: TypeString, Change: ChangeRestart,
			Doc: "PEM file with the client certificate for an external NATS cluster that requires mutual TLS.",
		},
		{
			Name: NATSTLSKey, Type: TypeString, Change: ChangeRestart,
			Doc: "PEM file with the private key for nats.tls.certificate.file.",
		},
		{
			Name: NATSTLSCA, Type: TypeString, Change: ChangeRestart,
			Doc: "PEM file with the CA certificates used to verify the external NATS servers. " +
				"Defaults to the system's trust store.",
		},
		{
			Name: NATSReplicas, Type: TypeInt, Default: new("3"), Change: ChangeRestart, check: between(1, 5),
			Doc: "Number of replicas (1, 3 or 5) of each journal stream on the external NATS cluster. " +
				"It does not affect existing streams.",
		},
		{
			Name: ClusterHeartbeatMs, Type: TypeLong, Default: new("250"), Change: ChangeRestart, check: atLeast(10),
			Doc: "Interval between the heartbeats that a node sends to its peers.",
		},
		{
			Name: ClusterNodeTimeoutMs, Type: TypeLong, Default: new("2500"), Change: ChangeRestart,
			check: atLeast(100),
			Doc: "Time without a heartbeat after which a node is considered dead. " +
				"A node that loses contact with the journal for this long stops leading its partitions.",
		},
		{
			Name: DNSCacheMs, Type: TypeLong, Default: new("0"), Change: ChangeRestart, check: between(0, 3600000),
			Doc: "How long after this node's start its host name can still resolve to an earlier address. " +
				"Set it if the address changes with a restart, as a pod's does. Until then the node is not ready, " +
				"and clients are sent to it only for partitions that no other node can lead. " +
				"If this is set, the process also keeps its address for 10 s after the node has stopped.",
		},
		{
			Name: JournalSyncMs, Type: TypeLong, Default: new("0"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Interval at which the journal, the replicated log that orders all writes, is synced to disk. " +
				"0 syncs every write before it is acknowledged. Any other value also skips the fsync of large " +
				"appends in the segments. A power failure on a majority of the nodes then loses the latest " +
				"acknowledged writes. With a long interval, it can also leave the journal unusable, " +
				"so that the cluster has to be rebuilt from its data directories.",
		},
		{
			Name: JournalBytes, Type: TypeLong, Default: new("8589934592"), Change: ChangeRestart,
			check: atLeast(1 << 20),
			Doc: "Maximum size of one journal shard. At three quarters of it, small appends of producers and " +
				"mirrors are retried until the shard is trimmed.",
		},
		{
			Name: JournalCheckpointMs, Type: TypeLong, Default: new("5000"), Change: ChangeRestart, check: atLeast(10),
			Doc: "Pause between checkpoints of a node's replicas. A checkpoint of many replicas takes up to six " +
				"times as long. The journal retains all writes since the last checkpoint.",
		},
		{
			Name: JournalElectionMs, Type: TypeLong, Default: new("1000"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Election timeout for journal streams. A silent leader is replaced after one to two times this " +
				"value. Use the same value, from 500 to 4000, on all nodes. " +
				"Low values can mistake a long pause for a failure. 0 uses the NATS default of 4 to 9 seconds.",
		},
	}
}

func brokerKagamiDefs() []Def {
	return []Def{
		{
			Name: AdminListen, Type: TypeString, Default: new("localhost:9644"), Change: ChangeRestart,
			Doc: "Address of the admin HTTP server, which serves health checks, metrics and the web console.",
		},
		{
			Name: "kagami.log.level", Type: TypeString, Default: new("info"), Change: ChangeRestart,
			check: oneOf("debug", "info", "warn", "error"), Doc: "Minimum level of the messages that the node logs.",
		},
		{
			Name: "kagami.log.format", Type: TypeString, Default: new("console"), Change: ChangeRestart,
			check: oneOf("console", "json"), Doc: "Format of the node's log messages.",
		},
		{
			Name: "kagami.pprof.enable", Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Whether the admin HTTP server exposes Go's pprof profiler.",
		},
		{
			Name: FetchWindowBytes, Type: TypeInt, Default: new("33554432"), Change: ChangeRestart,
			check: between(0, 268435456),
			Doc: "Size to which mirror fetches may grow, beyond replica.fetch.response.max.bytes and " +
				"replica.fetch.max.bytes, to fill a high-latency link. They grow when responses take at least 10 ms " +
				"to begin and that wait dominates the fetch time. A fetcher with several lagging partitions then " +
				"also keeps two requests in flight. Throttled partitions are excluded. 0 disables both.",
		},
		{
			Name: ReadyMaxLagRecords, Type: TypeLong, Default: new("10000"), check: atLeast(0),
			Doc: "Lag of a partition, in records, above which the partition is not protected and /healthz/mirrors " +
				"returns 503. It does not affect /readyz.",
		},
		{
			Name: ReadyMaxLagMs, Type: TypeLong, Default: new("30000"), check: atLeast(0),
			Doc: "Time since a partition was last caught up after which the partition is not protected and " +
				"/healthz/mirrors returns 503. That endpoint ignores paused and stopped partitions.",
		},
	}
}

// ValidateFile validates a node's properties file and reports all errors, each wrapping
// messages.ErrInvalidConfig. Unknown keys are not errors, because a file written for Kafka has many
// keys that Kagami does not use. They are returned in sorted order, so that the caller can log a
// warning. The exception is a near miss of a cluster or security setting.
func ValidateFile(static map[string]string) (unknown []string, err error) {
	known := make(map[string]string, len(static))
	handled, errs := checkListenerKeys(static)
	for _, name := range slices.Sorted(maps.Keys(static)) {
		switch d := brokerSet.Lookup(name); {
		case handled[name]:
		case d == nil:
			unknown = append(unknown, name)
			errs = append(errs, checkUnknownKey(name))
		case d.Change == ChangeDynamicOnly:
			errs = append(errs, d.errorf("it can only be set at run time, not in the properties file"))
		default:
			known[name] = static[name]
		}
	}
	return unknown, errors.Join(append(errs, brokerSet.Validate(known))...)
}
