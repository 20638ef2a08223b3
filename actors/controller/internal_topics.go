package controller

import (
	"strconv"

	"kagami/internal/config"
	"kagami/messages"
)

// internalTopics lists the coordinators' topics, each with the names of the node settings for its
// partition count, replication factor and segment size. All are compacted, including
// __share_group_state, which Apache Kafka does not compact.
var internalTopics = map[string]struct{ partitionsKey, replicasKey, segmentBytesKey, compression string }{
	messages.MirrorStateTopic: {config.MirrorStateTopicPartitions, config.MirrorStateTopicRF, "", "producer"},
	messages.ConsumerOffsetsTopic: {
		config.OffsetsTopicPartitions, config.OffsetsTopicRF, config.OffsetsTopicSegmentBytes, "producer",
	},
	messages.TransactionStateTopic: {
		config.TransactionTopicPartitions, config.TransactionTopicRF,
		config.TransactionTopicSegmentBytes, "uncompressed",
	},
	messages.ShareGroupStateTopic: {
		config.ShareStateTopicPartitions, config.ShareStateTopicRF, config.ShareStateTopicSegmentBytes, "producer",
	},
}

// internalTopic returns the definition of one of the internalTopics. The replication factor is
// capped at the number of live nodes; the controller adds the missing replicas as nodes join.
func (ra *replicaAssigner) internalTopic(name string) messages.NewTopic {
	v := ra.settings()
	spec := internalTopics[name]
	configs := map[string]*string{config.CleanupPolicy: new("compact"), config.CompressionType: &spec.compression}
	if name == messages.MirrorStateTopic {
		configs[config.RetentionMs] = new("-1")
		// Allow large messages, because a single record holds the last mirror epochs of all partitions
		// of a mirror.
		configs[config.MaxMessageBytes] = new(strconv.Itoa(16 << 20))
		// A coordinator replays the active segment in full, and consistent points fill it steadily.
		configs[config.SegmentBytes] = new(strconv.Itoa(min(32<<20, v.Int("log.segment.bytes"))))
	} else {
		configs[config.SegmentBytes] = new(strconv.Itoa(v.Int(spec.segmentBytesKey)))
	}
	return messages.NewTopic{
		Name: name, Partitions: int32(v.Int(spec.partitionsKey)),
		ReplicationFactor: int16(min(v.Int(spec.replicasKey), len(ra.layout().Eligible))), Configs: configs,
	}
}
