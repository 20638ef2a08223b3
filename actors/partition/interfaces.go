package partition

import (
	"context"
	"iter"
	"time"

	"kagami/actors"
	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence"
)

// Replica is the local replica that a partition actor controls. The implementation in
// cluster/replica documents the methods and their errors.
type Replica interface {
	replicaReader
	replicaChanger
	replicaCopier
	replicaHistory
}

type replicaReader interface {
	Log() persistence.Log
	State() persistence.ReplicaState
	actors.Leadership
	// ReconcileTruncations, GapAtOpen and HasTruncations report the truncations and skipped source
	// offsets that the replica has recorded. They do not block, so the actor may call them from
	// Receive.
	ReconcileTruncations(mirror string, stored persistence.Truncation) (missing persistence.Truncation)
	GapAtOpen(mirror string) (from, to int64, ok bool)
	HasTruncations() bool
	TruncationNeedsRecopy(offset int64) bool
	Quarantined(
		from int64, match func(messages.QuarantineEntry) bool,
	) (messages.QuarantineEntry, iter.Seq2[[]byte, error])
	// TakeRetriedTruncations returns the truncations that failed on a full disk and have since
	// completed. Each is returned only once.
	TakeRetriedTruncations() persistence.Truncation
}

type replicaChanger interface {
	SetMode(ctx context.Context, mode messages.Mode) (int64, error)
	Truncate(ctx context.Context, offset int64, why messages.Removal) (persistence.Truncation, error)
	AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error)
	ResetTruncations(ctx context.Context, mirror string) error
	ReserveDisk(ctx context.Context, bytes int64, mirrored bool) error
	SetAdmit(admit bool)
	SuspendCleanup() (resume func())
	// Flush makes everything appended durable.
	Flush(ctx context.Context) error
}

type replicaCopier interface {
	SetSourceLogStart(offset int64)
	ExpiredBelow(sourceStart, sourceEnd int64) int64
	AppendMirrorAt(ctx context.Context, generation, base int64, batches []byte) (persistence.AppendInfo, error)
	// RestartAt empties the log and restarts it at the given offset. It also returns the replica's
	// new generation, which later calls of AppendMirrorAt must pass.
	RestartAt(ctx context.Context, offset int64, why messages.Removal) (persistence.Truncation, int64, error)
	RetainFrom() int64
	FollowLogStart(ctx context.Context, offset int64, why messages.Removal) error
}

type replicaHistory interface {
	WindowFrom() int64
	Expired() int64
	Cuts() []persistence.Cut
	FirstUnexpired(offset, sourceEnd int64) (first int64, before time.Time)
	QuarantinedRemovals(since time.Time) (offsets int64, expireAt time.Time)
}

// Source gives partitions access to the source cluster. The implementation combines concurrent
// calls for the same mirror and returns errors from package fetch.
type Source interface {
	// SourceMirrors describes the mirrors that are configured on the source cluster. The result
	// comes from a request that is sent after this call.
	SourceMirrors(ctx context.Context, mirror string) (fetch.Mirrors, error)
	// CommonPrefix finds the offset, at most limit, up to which the local log has the same records
	// as the source's (see [fetch.Source.CommonPrefix]).
	CommonPrefix(
		ctx context.Context, mirror string, tp messages.TopicPartition, local fetch.LocalLog, limit int64,
	) (fetch.Prefix, error)
	// SourceEpoch returns the source's leader epoch from a metadata refresh that starts after the
	// call.
	SourceEpoch(ctx context.Context, mirror string, tp messages.TopicPartition) (int32, error)
	// SourceClusterID returns the stored cluster id of the source, or "" if it is unknown.
	SourceClusterID(mirror string) string
	// Refresh requests a metadata refresh without waiting for it.
	Refresh(mirror, reason string)
	// Suspect asks the mirror to check whether the topic was deleted or recreated on the source
	// and, if loop is set, whether the source is itself mirroring it. The result arrives later
	// through [Manager.TopicFault] or [Manager.Refreshed].
	Suspect(mirror, topic string, loop bool)
}

// Fetchers starts and stops the fetching of partitions.
type Fetchers interface {
	// Fetch assigns a partition to the fetcher for its source leader, replacing any earlier
	// assignment. A non-nil leader overrides the cached metadata.
	Fetch(ctx context.Context, mirror string, a fetch.Assignment, leader *fetch.Leader) error
	// Unfetch returns once no append to the partition is running or can start. It succeeds if the
	// mirror does not exist.
	Unfetch(ctx context.Context, mirror string, tp messages.TopicPartition) error
}
