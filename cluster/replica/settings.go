package replica

import (
	"slices"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// topicSettings holds the log settings derived from a topic's effective configs.
type topicSettings struct {
	log             persistence.Config
	deletes         bool  // true if cleanup.policy includes "delete"
	retentionMillis int64 // -1 means unlimited
	retentionBytes  int64 // -1 means unlimited
	compacts        bool  // true if cleanup.policy includes "compact"
	compaction      CompactionSettings
	pending         bool // the source's settings are not copied yet, so retention and compaction are suspended
	handsOver       bool // a target is copying the topic, so retention and compaction are suspended
}

func (s topicSettings) hasRetentionLimit() bool {
	return !s.pending && !s.handsOver && s.deletes && (s.retentionMillis >= 0 || s.retentionBytes >= 0)
}

// mayExpire reports whether retention could delete anything from a log of this size.
func (s topicSettings) mayExpire(sizeBytes int64) bool {
	return sizeBytes > 0 && (s.retentionMillis >= 0 || sizeBytes > s.retentionBytes)
}

const producerExpiry = "producer.id.expiration.ms"

// settingsOf derives a topic's log settings from its configs, with the broker configs in node as
// defaults. Every append is fsynced if the topic is internal, or has flush.messages=1 or
// flush.ms=0.
func settingsOf(t *metadata.Topic, node map[string]string) topicSettings {
	v := config.TopicValues(t.Configs, node)
	s := topicSettings{
		log: persistence.Config{
			SegmentBytes:       v.Int(config.SegmentBytes),
			SegmentMillis:      v.Int64(config.SegmentMs),
			IndexBytesMax:      v.Int(config.SegmentIndexBytes),
			IndexIntervalBytes: v.Int(config.IndexIntervalBytes),
			FlushAlways: messages.IsInternalTopic(t.Name) || v.Int64(config.FlushMessages) == 1 ||
				v.Int64(config.FlushMs) == 0,
			ProducerExpiryMs: config.BrokerValues(node, nil).Int64(producerExpiry),
		},
		deletes:         slices.Contains(v.List(config.CleanupPolicy), "delete"),
		retentionMillis: v.Int64(config.RetentionMs),
		pending:         v.Bool(config.MirrorConfigsPending),
		// Until the stop, a target pins compaction instead.
		handsOver:      t.Returning != "" || (t.Fed && !t.IsMirrored()),
		retentionBytes: v.Int64(config.RetentionBytes),
	}
	s.setCompaction(t.Name, v, node)
	s.compaction.Mirrored = t.IsMirrored()
	return s
}

// settings derives a topic's log settings from its configs. In a multi-node cluster it disables the
// fsync per append. The fsync would be wasted there, because recovery truncates the log to its
// checkpoint and replays the journal.
func (o *ReplicasOptions) settings(t *metadata.Topic, node map[string]string) topicSettings {
	s := settingsOf(t, node)
	s.log.FlushAlways = s.log.FlushAlways && o.Replicator == nil
	s.log.Replicated = o.Replicator != nil && !slices.ContainsFunc(t.Partitions, func(p metadata.Partition) bool {
		return len(p.Replicas) < 2
	})
	return s
}

func (o *ReplicasOptions) nodeConfig(img *metadata.Image) map[string]string {
	return config.BrokerMap(img.BrokerConfig(o.Node), o.Static)
}
