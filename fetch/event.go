package fetch

// Event tells a partition's owner (the caller of [Worker.Add]) what happened while fetching it. All
// event types are defined in this file. Ordinary progress is tracked in [Lag] and produces no
// events.
type Event interface{ event() }

// FirstSuccess reports that records were appended to the partition, or that it was found to be
// caught up, for the first time since it was added to the worker. The receiver then resets its
// retry counter and revokes any permission to remove records that an operator gave with --force.
type FirstSuccess struct{}

// BatchEpochAboveLocal reports a batch whose epoch is above the local leader epoch. The worker has
// discarded the response and removed the partition, which enters EPOCH_FENCING.
type BatchEpochAboveLocal struct {
	BatchEpoch  int32
	LeaderEpoch int32 // local leader epoch
}

// BatchEpochAboveSource reports a batch whose epoch is above the known source leader epoch. The
// worker has stopped fetching the partition. The receiver must refresh the source's metadata.
type BatchEpochAboveSource struct {
	BatchEpoch  int32
	SourceEpoch int32
}

// NearEpoch reports that the local leader epoch is less than epochBumpMargin ahead of the source's,
// and should therefore be bumped. Mirroring continues. The event is sent once per epoch.
type NearEpoch struct {
	BatchEpoch  int32 // epoch of an appended batch, or NoEpoch
	SourceEpoch int32 // new epoch of the re-elected source leader, or NoEpoch
	LeaderEpoch int32
}

// SourceLeaderMoved reports a new leader on the source. The worker has stopped fetching the
// partition, and the receiver should add the partition to the worker for the new leader.
type SourceLeaderMoved struct {
	Leader Leader
}

// LeaderUnknown reports that the source broker is no longer the leader and did not name a new one.
// The worker has stopped fetching the partition. The receiver must refresh the source's metadata.
type LeaderUnknown struct {
	Err error
}

// RefreshWanted reports an error that suggests stale source metadata. The partition stays on the
// worker and backs off. The event is sent once per run of consecutive errors.
type RefreshWanted struct {
	Err error
}

// Failed reports that the worker has removed the partition because of an error.
type Failed struct {
	Err error
}

// GapSkipped reports that the source deleted offsets [From, To) before they were mirrored. The
// local log has been emptied and now begins at To.
type GapSkipped struct {
	From, To int64
	// Fresh is set if the local log was new. Mirroring then simply begins at the source's log
	// start, which is not a loss.
	Fresh      bool
	Truncation Truncation
}

// Truncated reports that the local log was truncated to match the source.
type Truncated struct {
	Truncation Truncation
	Reason     string
}

func (FirstSuccess) event()          {}
func (BatchEpochAboveLocal) event()  {}
func (BatchEpochAboveSource) event() {}
func (NearEpoch) event()             {}
func (SourceLeaderMoved) event()     {}
func (LeaderUnknown) event()         {}
func (RefreshWanted) event()         {}
func (Failed) event()                {}
func (GapSkipped) event()            {}
func (Truncated) event()             {}
