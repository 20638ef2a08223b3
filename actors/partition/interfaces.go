package partition

import (
	"context"

	"kagami/actors"
	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence"
)

// Replica is the replica that a partition actor works on.
// *cluster.Replica is one, and documents the errors.
type Replica interface {
	replicaReader
	replicaChanger
	replicaCopier
}

type replicaReader interface {
	Log() persistence.Log
	State() persistence.ReplicaState
	actors.Leadership
	// CountCuts, GapAtOpen and HasCuts take no lock.
	CountCuts(mirror string, stored persistence.Cut) (missing persistence.Cut)
	GapAtOpen(mirror string) (from, to int64, ok bool)
	HasCuts() bool
	TruncationNeedsRecopy(offset int64) bool
	// TakeFinished returns once what cuts removed that were refused for want of room
	// and have been finished since.
	TakeFinished() persistence.Cut
}

type replicaChanger interface {
	SetMode(ctx context.Context, mode messages.Mode) (int64, error)
	Truncate(ctx context.Context, offset int64, why messages.Removal) (persistence.Cut, error)
	AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error)
	ForgetCuts(ctx context.Context, mirror string) error
	SetAdmit(admit bool)
	SuspendCleanup() (resume func())
	// Flush makes everything appended durable.
	Flush(ctx context.Context) error
}

type replicaCopier interface {
	SetSourceLogStart(offset int64)
	AppendMirrorAt(ctx context.Context, generation, base int64, batches []byte) (persistence.AppendInfo, error)
	// RestartAt returns the generation that begins with it as well.
	RestartAt(ctx context.Context, offset int64, why messages.Removal) (persistence.Cut, int64, error)
	FollowLogStart(ctx context.Context, offset int64, why messages.Removal) error
}

// Source answers a partition's questions to its source. Calls of many
// partitions of a mirror are gathered by the implementation. Errors are those of
// package fetch.
type Source interface {
	// SourceMirrors describes the source's own mirrors, by a lookup that began after the call.
	SourceMirrors(ctx context.Context, mirror string) (fetch.Mirrors, error)
	// CommonPrefix is [fetch.Source.CommonPrefix] on the mirror's connection.
	CommonPrefix(ctx context.Context, mirror string, tp messages.TopicPartition, local fetch.LocalLog, limit int64) (fetch.Prefix, error)
	// SourceEpoch is the source leader epoch by a refresh that began after the call.
	SourceEpoch(ctx context.Context, mirror string, tp messages.TopicPartition) (int32, error)
	// SourceClusterID is the remembered id, "" if it was never learned.
	SourceClusterID(mirror string) string
	// Refresh asks for a refresh soon and doesn't wait.
	Refresh(mirror, reason string)
	// Suspect asks to find out soon whether the topic is at fault, with loop also
	// whether the source mirrors it (OP-35); the mirror's news say what came of it.
	// It doesn't wait.
	Suspect(mirror, topic string, loop bool)
}

// Fetchers puts partitions on fetchers and takes them off.
type Fetchers interface {
	// Fetch puts a partition on the fetcher of its source leader, or replaces it
	// there. leader overrides what is known of the source; nil = doesn't.
	Fetch(ctx context.Context, mirror string, a fetch.Assignment, leader *fetch.Leader) error
	// Unfetch returns when no append for the partition runs or can start. A mirror
	// that isn't there fetches nothing: nil.
	Unfetch(ctx context.Context, mirror string, tp messages.TopicPartition) error
}
