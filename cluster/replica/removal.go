package replica

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/quarantine"
)

// encodeRemoval encodes why and by whom records are removed, for the Reason field of a journal
// operation. The free-form detail comes last, because the journal cuts off the end of a long
// Reason.
func encodeRemoval(r messages.Removal) string {
	reason := string(r.Reason)
	if r.LostFrom != 0 {
		reason += "@" + strconv.FormatInt(r.LostFrom, 10)
	}
	return reason + "\x00" + r.Principal + "\x00" + r.Detail
}

func decodeRemoval(s string) messages.Removal {
	reason, rest, _ := strings.Cut(s, "\x00")
	principal, detail, _ := strings.Cut(rest, "\x00")
	reason, lostFrom, _ := strings.Cut(reason, "@")
	r := messages.Removal{Reason: messages.RemovalReason(reason), Principal: principal, Detail: detail}
	r.LostFrom, _ = strconv.ParseInt(lostFrom, 10, 64) // 0 if there is none
	return r
}

// DeleteRecords raises the log start offset at a user's request. The audit of the topic's mirror records that, unless
// the topic is purged routinely. mirror is empty if the topic has none.
func (r *Replica) DeleteRecords(ctx context.Context, offset int64, mirror string, by messages.Requester) error {
	if r.quarantine == nil || mirror == "" || purgedRoutinely(r.tp.Topic) {
		return r.RaiseLogStart(ctx, offset)
	}
	notice := r.quarantine.Describe(r.log, quarantine.Request{
		Info: persistence.Info{TopicPartition: r.tp, Key: r.key}, To: offset, Mirror: mirror,
		Removal: messages.Removal{Reason: messages.RemovalDeleteRecords},
		Scope:   fmt.Sprint("delete ", r.State().LeaderEpoch, offset),
	})
	notice.By = by
	if err := r.RaiseLogStart(ctx, offset); err != nil {
		return err
	}
	r.quarantine.Note(notice)
	return nil
}

// RetainFrom returns [ReplicasOptions.RetainFrom] for this partition.
func (r *Replica) RetainFrom() int64 {
	if r.retainFrom == nil {
		return math.MaxInt64
	}
	return r.retainFrom(r.tp)
}

// WindowFrom returns [ReplicasOptions.WindowFrom] for this partition.
func (r *Replica) WindowFrom() int64 {
	if r.windowFrom == nil || r.State().Mode == messages.ModeWritable {
		return math.MaxInt64
	}
	return r.windowFrom(r.tp)
}

// causeWithin is how soon a source acts on a shorter retention. Later removals show that the setting was meant.
const causeWithin = time.Hour

// FirstUnexpired returns the first offset below offset that the topic's retention would have kept, or offset. That
// includes settings that have just been shortened. before is when that happened, and otherwise the present. Routine
// purges count as expired.
func (r *Replica) FirstUnexpired(offset, sourceEnd int64) (first int64, before time.Time) {
	if r.quarantine == nil || purgedRoutinely(r.tp.Topic) {
		return offset, before
	}
	now := r.quarantine.clock.Now()
	policies, before := r.quarantine.PoliciesSince(r.tp.Topic, now.Add(-causeWithin))
	end := r.State().End
	if first = r.quarantine.firstRetainedOffset(r.log, min(offset, end), sourceEnd, policies); first == end &&
		r.log.LogStart() < end {
		first = offset // the records that were not copied may have expired too
	}
	return first, cmp.Or(before, now)
}

// QuarantinedRemovals counts the offsets in the quarantine entries that the source's removals have added to since a
// time.
func (r *Replica) QuarantinedRemovals(since time.Time) (offsets int64, expireAt time.Time) {
	if r.quarantine == nil {
		return 0, expireAt
	}
	return r.quarantine.Removals(r.key, since)
}

// FollowLogStart raises the log start offset to that of the source partition, but not beyond the
// log end. Records that the topic's current or recent retention settings would have kept are
// quarantined, unless the topic is purged routinely.
func (r *Replica) FollowLogStart(ctx context.Context, offset int64, why messages.Removal) error {
	offset = min(offset, r.State().End)
	if r.quarantine == nil || offset <= r.State().LogStart || purgedRoutinely(r.tp.Topic) {
		return r.RaiseLogStart(ctx, offset)
	}
	why.Detail = cmp.Or(why.Detail, "the source removed records early")
	current, replaced := r.quarantine.Policies(r.tp.Topic)
	op := r.quarantine.newRaiseLogStart(r.log, offset, append(replaced, current), why)
	_, err := r.proposeAndNotify(ctx, op)
	if err == nil {
		r.quarantine.reportEarlyRemoval(r.tp, op)
	}
	return err
}

// repartitionTopic matches the names that Kafka Streams gives to its repartition topics. Those of a
// foreign-key join end like join-subscription-response-topic, or like
// KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic if the join has no name.
var repartitionTopic = regexp.MustCompile(`-repartition$|(?i:-subscription-(registration|response))(-\d{10})?-topic$`)

// purgedRoutinely reports whether the topic's application deletes records as soon as it has processed
// them. Such a removal is no accident, and reporting it would hide those that are.
func purgedRoutinely(topic string) bool { return repartitionTopic.MatchString(topic) }

// expireLocked deletes the segments that retention has expired. If a shorter retention was recently
// copied from the source, some of the records would have survived under the previous settings.
// Those records are removed by a journal operation, so that every replica quarantines them.
func (r *Replica) expireLocked(ctx context.Context, p persistence.RetentionPolicy) (int, error) {
	var replaced []quarantine.Policy
	if r.quarantine != nil {
		_, replaced = r.quarantine.Policies(r.tp.Topic)
	}
	if len(replaced) == 0 && !r.replicated {
		return r.log.ApplyRetention(ctx, p)
	}
	start, err := r.log.PlanRetention(ctx, p)
	if err == nil && start > r.log.LogStart() {
		err = r.order.checkpointThrough(start)
	}
	if err != nil {
		return 0, err
	}
	p.HighWatermark = min(p.HighWatermark, start)
	if len(replaced) == 0 {
		return r.log.ApplyRetention(ctx, p)
	}
	op := r.quarantine.newRaiseLogStart(r.log, start, replaced, messages.Removal{
		Reason: messages.RemovalSourceDeleted,
		Detail: "retention was shortened while the topic was mirrored",
	})
	op.Generation = r.order.State().Generation
	if op.Reason != "" {
		if _, err := r.proposeLocked(ctx, op); err != nil {
			return 0, err
		}
		r.quarantine.reportEarlyRemoval(r.tp, op)
	}
	return r.log.ApplyRetention(ctx, p)
}

// newRaiseLogStart builds an operation that raises the log start to the given offset. If any of
// the retention policies would have kept some of the removed records, the operation tells the
// replicas to quarantine them.
func (q *nodeQuarantine) newRaiseLogStart(
	log persistence.Log, offset int64, policies []quarantine.Policy, why messages.Removal,
) journal.Operation {
	op := journal.Operation{Kind: journal.OpRaiseLogStart, Offset: offset}
	if first := q.firstRetainedOffset(log, offset, why.SourceEnd, policies); first < offset {
		op.Base = first
		op.End = q.clock.Now().UnixMilli()
		op.Reason = encodeRemoval(why)
	}
	return op
}

func (q *nodeQuarantine) reportEarlyRemoval(tp messages.TopicPartition, op journal.Operation) {
	if op.Reason == "" {
		return
	}
	q.earlyOffsets.Add(op.Offset - op.Base)
	q.log.Warn("removed unexpired records to match the source; likely causes are DeleteRecords, "+
		"shorter retention or a changed cleanup.policy on the source",
		zap.String(messages.FieldTopic, tp.Topic), zap.Int32(messages.FieldPartition, tp.Partition),
		zap.String("why", fmt.Sprintf("offsets %d to %d had not expired", op.Base, op.Offset-1)))
}

// TruncationNeedsRecopy reports whether truncating a compacted log to the given offset would lose
// data below that offset. For example, the cleaner may have removed a key's old value because of a
// newer value that the truncation would now remove. The caller must then discard the whole log and
// mirror it again. The result is also true if the log is unreadable.
func (r *Replica) TruncationNeedsRecopy(offset int64) bool {
	// Also check the offset at which the log would really end. It is lower if the requested offset
	// is inside a batch or follows offsets that compaction removed.
	return slices.ContainsFunc([]int64{offset, r.batchBoundary(offset)}, func(at int64) bool {
		depends, err := r.log.CleanerDependsOn(at)
		return depends || err != nil
	})
}

// cleanedTooFarLocked reports whether op is a truncation that this follower cannot apply because it
// has compacted further than the leader. The truncation would remove the latest values of keys
// whose older values the follower has already discarded. The follower must then copy a peer's log.
func (o *replicatedOrderer) cleanedTooFarLocked(position int64, op journal.Operation) bool {
	if op.Kind != journal.OpTruncate || o.local.state.Node == o.rep.opts.Node {
		return false
	}
	if _, verdict := journal.Decide(o.local.state, position, op); verdict != journal.Accepted {
		return false
	}
	depends, err := o.local.log.CleanerDependsOn(op.Offset)
	// If the log is unreadable, return false. The truncation then runs into the same disk error and
	// is retried.
	return depends && err == nil
}
