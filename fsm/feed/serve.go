package feed

import (
	"slices"
	"time"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

// LocalLog is what a partition's leader on this cluster reports.
type LocalLog struct {
	Start, End int64
	Generation int64 // changes with the leader, and with a truncation
	Writable   bool  `json:",omitempty"` // the partition's stop is complete
	// CompleteAt is the Unix time in milliseconds before which the log has all of the source's records, or 0.
	CompleteAt int64 `json:",omitempty"`
}

// Log is a local log, and how much of it the target may get.
type Log struct {
	LocalLog
	Limit  int64 // the target gets the records below this offset
	Frozen bool  // the current limit is unknown, so Limit is an earlier one or the log start
	Final  bool  // the limit is the end of a log that has moved to the target
	// Progress marks a topic in mirror.progress.topics, whose records wait for those of the other topics.
	Progress bool
	Err      error // if set, why the other fields are out of date
}

// Logs is one reading of the mirror's partitions. It must not be modified.
type Logs struct {
	Began time.Time
	Of    map[messages.TopicPartition]Log // lacks the partitions that have not responded yet
}

// SetLogs replaces the local logs with a reading that began after the previous one had ended.
func (f *Feed) SetLogs(logs *Logs) { f.logs = logs }

// Limiter computes how far the logs of one reading are served. A log is served only up to the consistent point, so that
// a failover never has to remove records from the target.
type Limiter struct {
	Earlier *Logs
	// Stored must have been read after the logs, so that it has every stop and removal that they reflect.
	Stored *metadata.Target
	// Point is the consistent point, which was read before the logs. PointErr is set if that read failed.
	Point    cut.Ends
	PointErr error
}

// Limit returns the local log of a partition of t together with its limit. t must be as recent as l.Stored.
func (l Limiter) Limit(t *metadata.Topic, partition int32, local LocalLog) Log {
	log := Log{LocalLog: local, Limit: local.End}
	end, hasPoint := l.Point[t.Name].Partitions[partition]
	mayBeStopping := !t.IsMirrored() || log.Writable || !l.Stored.Feeds()

	switch {
	case l.Stored.Moves(t) && log.Writable:
		log.Final = true
	case mayBeStopping, l.PointErr != nil:
		log.Limit = l.Earlier.Of[messages.TopicPartition{Topic: t.Name, Partition: partition}].Limit
		log.Frozen = true
	case hasPoint:
		log.Limit = end
		log.CompleteAt = min(log.CompleteAt, l.Point[t.Name].At)
	}

	log.Limit = max(log.Start, min(log.Limit, log.End))
	return log
}

// limit returns the offset below which the partition is served.
func (part *partition) limit(log Log) int64 {
	switch {
	case !log.Progress:
		return log.Limit
	case part.released.generation != log.Generation:
		return log.Start
	}
	return max(log.Start, min(part.released.offset, log.Limit))
}

// Offsets describes a partition that the guest serves, and fails with [messages.ErrNotLeader] for any other.
func (f *Feed) Offsets(view *targets.Snapshot, tp messages.TopicPartition) (messages.GuestOffsets, error) {
	there := view.Partitions[tp]
	log, known := f.logs.Of[tp]
	part := f.partitions[partitionKey{there.TopicID, there.Partition}]
	if !known || part == nil || !part.leads(there) {
		return messages.GuestOffsets{}, messages.ErrNotLeader
	}
	return messages.GuestOffsets{
		Start:         log.Start,
		End:           log.Limit,
		HighWatermark: max(log.Start, part.leader.HighWatermark()),
		LeaderEpoch:   there.LeaderEpoch,
	}, nil
}

// Response is the result of [Feed.Fetch].
type Response struct {
	messages.FollowerRead
	// OutOfRange makes the follower restart its log at the local log start.
	OutOfRange bool
	// Read, if set, asks for batches. They may be sent if [Feed.Served] accepts them.
	Read *Read
}

// Read names the local batches from Offset up to End, in a generation of the log.
type Read struct {
	Stored                  messages.TargetPartition
	Offset, End, Generation int64
	Final                   bool // writes are paused until the target has these batches
	part                    *partition
}

// Fetch notes how far a broker's log reaches, and decides the response. It fails with [messages.ErrNotLeader].
func (f *Feed) Fetch(
	req messages.FollowerFetch, view *targets.Snapshot, target *metadata.Target, at time.Time,
) (Response, error) {
	tp := messages.TopicPartition{Topic: view.Names[req.TopicID], Partition: req.Partition}
	there := view.Partitions[tp]
	stored := target.Partitions[tp]
	part := f.partitions[partitionKey{req.TopicID, req.Partition}]
	log, known := f.logs.Of[tp]
	if !known || part == nil || there.TopicID != req.TopicID {
		return Response{}, messages.ErrNotLeader
	}

	// The target's controller, the stored lineage and this feed must all be in the request's leader epoch.
	leadsInEpoch := there.LeaderEpoch == req.LeaderEpoch && stored.Epoch() == req.LeaderEpoch && part.leads(there)
	// A request from before a broker's restart says nothing about the log that it has now.
	isFromReplica := slices.Contains(there.Replicas, req.Broker) && view.Brokers[req.Broker].Epoch == req.BrokerEpoch
	if !leadsInEpoch || !isFromReplica {
		return Response{}, messages.ErrNotLeader
	}

	position := Position{Offset: req.Offset, LastEpoch: req.LastEpoch}
	if epoch, end, diverges := Diverges(stored.Lineage, position, log.Start); diverges {
		truncation := messages.FollowerRead{Truncate: true, DivergingEpoch: epoch, TruncateTo: end}
		return Response{FollowerRead: truncation}, nil
	}

	part.leader.Fetched(req.Broker, req.Offset, part.isrOf(there, view), at)
	var r Response
	r.HighWatermark = part.leader.HighWatermark()
	if part.logStart > stored.KeepBelow {
		r.LogStart = min(part.logStart, r.HighWatermark, req.Offset)
	}

	lacksOlder := req.Offset < stored.KeepBelow && part.logStart <= stored.KeepBelow
	switch limit := part.limit(log); {
	case !part.isIntact(log): // the next decision checks the local log
	case lacksOlder && target.Return != nil && len(without(part.isr.Members, req.Broker)) > 0:
		// This broker has lost older records that only the other brokers have. It gets nothing now, and catches up from
		// those brokers after the return.
	case req.Offset < log.Start:
		r.OutOfRange = true
	case part.withheld:
	case req.Offset < limit && (req.MaxBytes > 0 || req.AtLeastOne):
		r.Read = &Read{
			Stored:     stored,
			Offset:     req.Offset,
			End:        limit,
			Generation: log.Generation,
			Final:      log.Final,
			part:       part,
		}
	}
	return r, nil
}

// Served records the result of a [Read]. last is the last batch as the target stores it, or nil. Served returns false
// if the batches must not be sent, because the read failed or the prefix has since been checked against a later
// generation of the log.
func (f *Feed) Served(r *Read, last *batch.Header, err error) bool {
	part := r.part
	part.readErr = err

	isSameLog := part.prefix != nil && part.prefix.generation == r.Generation
	wasComparedAgain := part.comparedIn != messages.NoEpoch
	if err != nil || !isSameLog || wasComparedAgain {
		return false
	}

	if last != nil && last.LastOffset() >= part.prefix.end {
		part.prefix = &Prefix{end: last.LastOffset() + 1, last: last, generation: r.Generation}
	}
	return true
}
