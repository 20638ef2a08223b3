package messages

// PlannedStart is the result of a dry run of a start request for one partition. Nodes exchange
// it as JSON, so the encoded field names must not change.
type PlannedStart struct {
	Topic           string
	Partition       int32
	LogEnd          int64 // local log end, or NoOffset if the partition does not exist yet
	TruncateTo      int64 `json:"CutTo"` // log end after truncation, or NoOffset if unknown
	Records         int64 // records to remove, including control records; -1 if unknown
	DataRecords     int64 // records to remove, excluding control records; not sent to clients
	Bytes           int64 // bytes to remove; -1 if unknown
	LastMirrorEpoch int32 `json:"LME"` // last epoch that the source mirrored from this cluster, or NoEpoch
	Reason          string
	Unknown         bool // the effect could not be determined; see Reason
	Refused         bool // the start would be rejected; see Reason
}

// StartCheck is the result of checking whether mirroring of a topic may start.
type StartCheck struct {
	Err error // why the topic must not start
	// RemovedRecords is how many data records the start removes; -1 if that is not known.
	RemovedRecords int64
	// LastEpochs holds the last leader epoch that this cluster previously mirrored into each
	// partition. It helps to distinguish a failback from a start in the wrong direction.
	LastEpochs Epochs
	// StartOffsets is the value for [MirrorTopic].
	StartOffsets StartOffsets
}

// RecoverMirrorTopics retries the FAILED partitions of topics.
type RecoverMirrorTopics struct {
	By     Requester
	Mirror string
	Topics []string
	// Force allows the retry to truncate local records that the source does not have.
	Force bool
}
