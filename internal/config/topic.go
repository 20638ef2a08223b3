package config

import "kagami/messages"

// Topic config keys.
const (
	MirrorName = messages.MirrorNameConfig

	// MirrorConfigsPending is set from the start of mirroring until the source's topic configs have
	// been copied. While it is set, retention and compaction do not run on the topic.
	MirrorConfigsPending = "mirror.configs.pending"

	// MirrorWriteFence makes a topic reject produce requests. Its value names the reason.
	MirrorWriteFence = "mirror.write.fence"

	MirrorSupportUncleanElection = "mirror.support.unclean.leader.election"
	MirrorThrottledReplicas      = "mirror.replication.throttled.replicas"

	CleanupPolicy          = "cleanup.policy"
	CompressionType        = "compression.type"
	RetentionMs            = "retention.ms"
	RetentionBytes         = "retention.bytes"
	SegmentBytes           = "segment.bytes"
	SegmentMs              = "segment.ms"
	SegmentIndexBytes      = "segment.index.bytes"
	FlushMessages          = "flush.messages"
	FlushMs                = "flush.ms"
	IndexIntervalBytes     = "index.interval.bytes"
	MaxMessageBytes        = "max.message.bytes"
	MaxDecompressedBytes   = "max.decompressed.message.bytes"
	MessageTimestampType   = "message.timestamp.type"
	MessageTimestampBefore = "message.timestamp.before.max.ms"
	MessageTimestampAfter  = "message.timestamp.after.max.ms"
	MinInsyncReplicas      = "min.insync.replicas"
	DeleteRetentionMs      = "delete.retention.ms"
	MinCompactionLagMs     = "min.compaction.lag.ms"
	MaxCompactionLagMs     = "max.compaction.lag.ms"
	MinCleanableDirtyRatio = "min.cleanable.dirty.ratio"
	FileDeleteDelayMs      = "file.delete.delay.ms"
	RemoteStorageEnable    = "remote.storage.enable"
)

var topicSet = newSet("topic", notAbove(MinCompactionLagMs, MaxCompactionLagMs),
	topicLogDefs(), topicCleanupDefs(), topicTieredStorageDefs(),
	topicMirrorDefs())

// Topic returns the set of topic configs.
func Topic() *Set { return topicSet }

func synonyms(names ...string) []Synonym {
	out := make([]Synonym, len(names))
	for i, n := range names {
		out[i].Name = n
	}
	return out
}

func msAndHoursSynonyms(ms, hours string) []Synonym {
	return []Synonym{{Name: ms}, {Name: hours, Factor: 3_600_000}}
}

func topicLogDefs() []Def {
	return []Def{
		{Name: CompressionType, Type: TypeString, Default: new("producer"), Synonyms: synonyms("compression.type"),
			check: oneOf("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"),
			Doc: "Codec in which produced batches are stored. The value producer keeps the producer's codec. " +
				"Mirrored batches are never recompressed."},
		{Name: "compression.gzip.level", Type: TypeInt, Default: new("-1"),
			Synonyms: synonyms("compression.gzip.level"), check: compressionLevels(1, 9),
			Doc: "Level used when compression.type is gzip."},
		{Name: "compression.lz4.level", Type: TypeInt, Default: new("9"), Synonyms: synonyms("compression.lz4.level"),
			check: between(1, 17),
			Doc:   "Level used when compression.type is lz4."},
		{Name: "compression.zstd.level", Type: TypeInt, Default: new("3"), Synonyms: synonyms("compression.zstd.level"),
			check: between(-131072, 22),
			Doc:   "Level used when compression.type is zstd."},
		{Name: FlushMessages, Type: TypeLong, Default: new(maxLong), Synonyms: synonyms("log.flush.interval.messages"),
			check: atLeast(1),
			Doc:   "If 1, every append is synced to disk before it is acknowledged. Other values have no effect."},
		{Name: FlushMs, Type: TypeLong, Default: new("1000"), Synonyms: synonyms("log.flush.interval.ms"),
			check: atLeast(0),
			Doc: "If 0, every append is synced to disk before it is acknowledged. With any other value, the log is " +
				"synced at the node's log.flush.interval.ms. If that is not set, a cluster of several nodes syncs it " +
				"at each checkpoint, because its journal holds the writes until then."},
		{Name: IndexIntervalBytes, Type: TypeInt, Default: new("4096"), Synonyms: synonyms("log.index.interval.bytes"),
			check: atLeast(0),
			Doc:   "Amount of log data between two entries of the offset index."},
		{Name: MaxMessageBytes, Type: TypeInt, Default: new("1048588"), Synonyms: synonyms("message.max.bytes"),
			check: atLeast(0),
			Doc:   "Maximum size of a batch from a producer. Not enforced on mirrored batches."},
		{Name: MaxDecompressedBytes, Type: TypeInt, Default: new("2147483639"),
			Synonyms: synonyms(MaxDecompressedBytes), check: atLeast(1),
			Doc: "Maximum decompressed size of a record in a producer's compressed batch. " +
				"The entire batch is limited to 128 MiB. Not enforced on mirrored batches."},
		{Name: "errors.deadletterqueue.group.enable", Type: TypeBoolean, Default: new("false"),
			Doc: "Ignored. Accepted for compatibility with Kafka."},
		{Name: MessageTimestampType, Type: TypeString, Default: new("CreateTime"),
			Synonyms: synonyms("log.message.timestamp.type"),
			check:    oneOf("CreateTime", "LogAppendTime"),
			Doc: "Whether records keep the producer's timestamp or receive the broker's. " +
				"Mirrored batches always keep their timestamps."},
		{Name: MessageTimestampBefore, Type: TypeLong, Default: new(maxLong),
			Synonyms: synonyms("log.message.timestamp.before.max.ms"), check: atLeast(0),
			Doc: "How far a producer's timestamp may be in the past. Not enforced on mirrored batches."},
		{Name: MessageTimestampAfter, Type: TypeLong, Default: new("3600000"),
			Synonyms: synonyms("log.message.timestamp.after.max.ms"), check: atLeast(0),
			Doc: "How far a producer's timestamp may be in the future. Not enforced on mirrored batches."},
		{Name: MinInsyncReplicas, Type: TypeInt, Default: new("1"), Synonyms: synonyms("min.insync.replicas"),
			check: atLeast(1),
			Doc: "Number of in-sync replicas required for writes with acks=all, and for a mirror partition to " +
				"complete LOG_TRUNCATION. Never copied from the source."},
		{Name: "preallocate", Type: TypeBoolean, Default: new("false"), Synonyms: synonyms("log.preallocate"),
			Doc: "Ignored. Accepted for compatibility with Kafka."},
		{Name: SegmentBytes, Type: TypeInt, Default: new("1073741824"), Synonyms: synonyms("log.segment.bytes"),
			check: atLeast(14),
			Doc:   "Size at which the log starts a new segment."},
		{Name: SegmentIndexBytes, Type: TypeInt, Default: new("10485760"),
			Synonyms: synonyms("log.index.size.max.bytes"), check: atLeast(4),
			Doc: "Index size at which the log starts a new segment."},
		{Name: "segment.jitter.ms", Type: TypeLong, Default: new("0"),
			Synonyms: msAndHoursSynonyms("log.roll.jitter.ms", "log.roll.jitter.hours"), check: atLeast(0),
			Doc: "Ignored. Accepted for compatibility with Kafka."},
		{Name: SegmentMs, Type: TypeLong, Default: new("604800000"),
			Synonyms: msAndHoursSynonyms("log.roll.ms", "log.roll.hours"), check: atLeast(1),
			Doc: "Span of record timestamps after which the log starts a new segment."},
		{Name: "unclean.leader.election.enable", Type: TypeBoolean, Default: new("false"),
			Synonyms: synonyms("unclean.leader.election.enable"),
			Doc: "Ignored. Only an operator can start an unclean election. " +
				"By default it is not copied from the source."},
		{Name: LeaderThrottledReplicas, Type: TypeList, Default: new(""), check: throttledReplicas(),
			Doc: "Replicas from which reassignments copy at no more than leader.replication.throttled.rate. " +
				"Never copied from the source."},
		{Name: FollowerThrottledReplicas, Type: TypeList, Default: new(""), check: throttledReplicas(),
			Doc: "Replicas to which reassignments copy at no more than follower.replication.throttled.rate. " +
				"Never copied from the source."},
	}
}

func topicCleanupDefs() []Def {
	return []Def{
		{Name: CleanupPolicy, Type: TypeList, Default: new("delete"), Synonyms: synonyms("log.cleanup.policy"),
			check: someOf("compact", "delete"),
			Doc: "With delete, segments are removed when they exceed the retention limits. " +
				"With compact, only the latest record of each key is kept. An empty list keeps all records."},
		{Name: RetentionMs, Type: TypeLong, Default: new("604800000"), check: atLeast(-1),
			Synonyms: []Synonym{
				{Name: "log.retention.ms"}, {Name: "log.retention.minutes", Factor: 60_000},
				{Name: "log.retention.hours", Factor: 3_600_000},
			},
			Doc: "Age after which a segment is deleted. -1 means no limit."},
		{Name: RetentionBytes, Type: TypeLong, Default: new("-1"), Synonyms: synonyms("log.retention.bytes"),
			check: atLeast(-1),
			Doc:   "Partition size above which the oldest segments are deleted. -1 means no limit."},
		{Name: DeleteRetentionMs, Type: TypeLong, Default: new("86400000"),
			Synonyms: synonyms("log.cleaner.delete.retention.ms"), check: atLeast(0),
			Doc: "How long compaction keeps tombstones and obsolete transaction markers."},
		{Name: MinCompactionLagMs, Type: TypeLong, Default: new("0"),
			Synonyms: synonyms("log.cleaner.min.compaction.lag.ms"), check: atLeast(0),
			Doc: "Minimum age of a record before compaction may remove it."},
		{Name: MaxCompactionLagMs, Type: TypeLong, Default: new(maxLong),
			Synonyms: synonyms("log.cleaner.max.compaction.lag.ms"), check: atLeast(1),
			Doc: "Age of the oldest uncompacted segment at which compaction runs regardless of " +
				"min.cleanable.dirty.ratio."},
		{Name: MinCleanableDirtyRatio, Type: TypeDouble, Default: new("0.5"),
			Synonyms: synonyms("log.cleaner.min.cleanable.ratio"), check: between(0, 1),
			Doc: "Fraction of the log that must be uncompacted before compaction runs."},
		{Name: FileDeleteDelayMs, Type: TypeLong, Default: new("60000"),
			Synonyms: synonyms("log.segment.delete.delay.ms"), check: atLeast(0),
			Doc: "Ignored. The space of a deleted segment is freed as soon as its last reader finishes."},
	}
}

func topicTieredStorageDefs() []Def {
	const what = "tiered storage"
	return []Def{
		{
			Name: RemoteStorageEnable, Type: TypeBoolean, Default: new("false"),
			check: unsupportedFeature("false", what), Doc: "Must be false, because tiered storage is not supported.",
		},
		{
			Name: "remote.log.copy.disable", Type: TypeBoolean, Default: new("false"),
			check: unsupportedFeature("false", what), Doc: "Must be false, because tiered storage is not supported.",
		},
		{
			Name: "remote.log.delete.on.disable", Type: TypeBoolean, Default: new("false"),
			check: unsupportedFeature("false", what), Doc: "Must be false, because tiered storage is not supported.",
		},
		{
			Name: "remote.copy.lag.ms", Type: TypeLong, Default: new("0"), Synonyms: synonyms("log.remote.copy.lag.ms"),
			check: atLeast(-2), Doc: "Ignored, because tiered storage is not supported.",
		},
		{
			Name: "remote.copy.lag.bytes", Type: TypeLong, Default: new("-1"),
			Synonyms: synonyms("log.remote.copy.lag.bytes"), check: atLeast(-2),
			Doc: "Ignored, because tiered storage is not supported.",
		},
		{
			Name: "local.retention.ms", Type: TypeLong, Default: new("-2"),
			Synonyms: synonyms("log.local.retention.ms"), check: atLeast(-2),
			Doc: "Ignored, because tiered storage is not supported.",
		},
		{
			Name: "local.retention.bytes", Type: TypeLong, Default: new("-2"),
			Synonyms: synonyms("log.local.retention.bytes"), check: atLeast(-2),
			Doc: "Ignored, because tiered storage is not supported.",
		},
	}
}

func topicMirrorDefs() []Def {
	return []Def{
		{Name: MirrorName, Type: TypeString, Change: ChangeNever,
			Doc: "Mirror that the topic belongs to, with the suffix .paused or .stopped if it was paused or stopped. " +
				"Only mirror operations change it."},
		{Name: MirrorThrottledReplicas, Type: TypeList, Default: new(""), check: throttledReplicas(),
			Doc: "Replicas whose mirroring is limited by mirror.replication.throttled.rate. " +
				"Never copied from the source."},
		{Name: MirrorSupportUncleanElection, Type: TypeBoolean, Default: new("false"),
			Doc: "If true, a partition whose source has lost records truncates to match it and quarantines them, " +
				"instead of waiting for an operator. LOG_TRUNCATION then waits for all assigned replicas, " +
				"not only the ISR. Never copied from the source."},
		{Name: MirrorConfigsPending, Type: TypeBoolean, Default: new("false"),
			Doc: "Suspends retention and compaction. It is set from the start of mirroring until the source's topic " +
				"configs have been copied. If it remains after a failover, set cleanup.policy and the retention " +
				"limits, then delete it."},
		{Name: MirrorWriteFence, Type: TypeString,
			Doc: "If set, produce requests fail with POLICY_VIOLATION and this text. kagami switchover sets it on " +
				"the source. It is deleted when the topic starts or stops mirroring. Never copied from the source."},
	}
}
