package messages

// RemovedRecords tells the audit about records that have left a partition on any cluster, or about what has happened
// to their quarantine entry. Every replica reports a removal, so a reader must count each ID once.
type RemovedRecords struct {
	// ID identifies the removal. If Quarantined is set, it is also the ID of the quarantine entry.
	ID          string        `json:"id"`
	Quarantined bool          `json:"quarantined"`
	Reason      RemovalReason `json:"reason"`
	// Requested means that the removal needed or followed an operator's request.
	Requested bool `json:"requested,omitempty"`
	// Cluster is the ID of the cluster that had the records. It is empty for this one.
	Cluster   string `json:"cluster,omitempty"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Namesake means that the records were in a topic that had only its name in common with the mirror's.
	Namesake bool `json:"namesake,omitempty"`
	// The records had offsets in [StartOffset, EndOffset).
	StartOffset int64 `json:"startOffset"`
	EndOffset   int64 `json:"endOffset"`
	// Records counts the committed records of applications, without those that the reason shows to be copies. If
	// AtLeast is set, the range was too long or too damaged to count them all.
	Records int64 `json:"records"`
	AtLeast bool  `json:"atLeast,omitempty"`
	// Fate is empty in the report of the removal itself.
	Fate EntryFate `json:"fate,omitempty"`
}

// TopicPartition returns the topic name and partition number.
func (r RemovedRecords) TopicPartition() TopicPartition {
	return TopicPartition{Topic: r.Topic, Partition: r.Partition}
}

// IsEmpty reports whether r only says that a partition of a deleted topic had no records.
func (r RemovedRecords) IsEmpty() bool { return r.StartOffset >= r.EndOffset && r.Records == 0 }

// EntryFate is something that happens to a quarantine entry. The values are stored.
type EntryFate string

// The fates of an entry. All but EntryRestored end it.
const (
	EntryDropped EntryFate = "dropped"
	EntryExpired EntryFate = "expired"
	EntryEvicted EntryFate = "evicted"
	EntryDeleted EntryFate = "deleted" // together with its topic
	// EntryRestored means that kagami quarantine restore has read the entry to its end.
	EntryRestored EntryFate = "restored"
)

// These reasons appear only in the audit, because the records are not quarantined.
const (
	// RemovalDeleteRecords is a DeleteRecords request to this cluster.
	RemovalDeleteRecords RemovalReason = "delete-records"
	// RemovalDeleteTopic is a DeleteTopics request to this cluster.
	RemovalDeleteTopic RemovalReason = "delete-topic"
)

// EndsTopic reports whether an operator removes a whole topic from this cluster for this reason.
func (r RemovalReason) EndsTopic() bool { return r == RemovalDeleteTopic || r == RemovalTopicRetired }

// The changes from which the audit computes what an incident has cost, and the outages of a target.
const (
	AuditRemoved AuditKind = "removed" // see [AuditChange].Removed
	// AuditCompared means that all partitions of a topic have been compared with the logs that the cluster with the ID
	// From had before it was fed, and that the records which only that cluster had have been reported.
	AuditCompared       AuditKind = "compared"
	AuditTargetLost     AuditKind = "target-lost"
	AuditTargetRegained AuditKind = "target-regained"
)

// The actions on a quarantine entry.
const (
	ActionDrop    AuditAction = "quarantine drop"
	ActionRestore AuditAction = "quarantine restore"
)
