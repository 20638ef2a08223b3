package messages

// PlannedStart is what a start would do to one partition; nothing has happened.
type PlannedStart struct {
	Topic       string
	Partition   int32
	LogEnd      int64 // log end here; NoOffset = there is no such partition yet
	CutTo       int64 // log end after all cuts of the start; NoOffset = not known
	Records     int64 // that go, control records included; -1 = not known
	DataRecords int64 // Records without control records; not sent to clients
	Bytes       int64 // of their batches; -1 = not known
	LME         int32 // last mirror epoch that the source has; NoEpoch = none
	Reason      string
	Unknown     bool // Reason says why the plan isn't known
	Refused     bool // Reason says why the topic wouldn't start
}

// StartCheck is the verdict on starting one topic.
type StartCheck struct {
	Err error // why the topic must not start
	// RemovedRecords is how many data records the start removes; -1 if that is not known.
	RemovedRecords int64
	// LastEpochs are this cluster's own last mirror epochs. They tell a failback from a
	// start in the wrong direction.
	LastEpochs Epochs
}

// RecoverMirrorTopics retries the FAILED partitions of topics.
type RecoverMirrorTopics struct {
	By     Requester
	Mirror string
	Topics []string
	// Force allows the retry to remove local records in order to follow the source.
	Force bool
}
