package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/quarantine"
)

// encodeRemoval packs a removal into the reason of a journal operation. The detail
// comes last because the journal shortens long reasons.
func encodeRemoval(r messages.Removal) string {
	return string(r.Reason) + "\x00" + r.Principal + "\x00" + r.Detail
}

func decodeRemoval(s string) messages.Removal {
	reason, rest, _ := strings.Cut(s, "\x00")
	principal, detail, _ := strings.Cut(rest, "\x00")
	return messages.Removal{Reason: messages.RemovalReason(reason), Principal: principal, Detail: detail}
}

// FollowLogStart raises the log start to the source's, at most to the log end. Records that
// the topic's current or recent retention settings would have kept are quarantined.
func (r *Replica) FollowLogStart(ctx context.Context, offset int64, why messages.Removal) error {
	offset = min(offset, r.end.Load())
	if r.quarantine == nil || offset <= r.logStart.Load() {
		return r.RaiseLogStart(ctx, offset)
	}
	why.Detail = cmp.Or(why.Detail, "the source removed records early")
	current, replaced := r.quarantine.Policies(r.tp.Topic)
	op := r.raiseOperation(offset, append(replaced, current), why)
	_, err := r.change(ctx, op)
	if err == nil {
		r.reportEarlyRemoval(op)
	}
	return err
}

// expireLocked applies local retention. A shorter retention that was copied from the source
// can take effect here first, for example after a failover. What the replaced settings
// would have kept then goes through the journal, so that every replica quarantines it.
func (r *Replica) expireLocked(ctx context.Context, p persistence.RetentionPolicy) (int, error) {
	var replaced []quarantine.Policy
	if r.quarantine != nil {
		_, replaced = r.quarantine.Policies(r.tp.Topic)
	}
	if len(replaced) == 0 {
		return r.log.ApplyRetention(ctx, p)
	}
	start, err := r.log.PlanRetention(ctx, p)
	if err != nil {
		return 0, err
	}
	op := r.raiseOperation(start, replaced, messages.Removal{Reason: messages.RemovalSourceDeleted, Detail: "retention was shortened while the topic was mirrored"})
	if op.Generation = r.order.State().Generation; op.Reason != "" {
		if _, err := r.proposeLocked(ctx, op); err != nil {
			return 0, err
		}
		r.reportEarlyRemoval(op)
	}
	return r.log.ApplyRetention(ctx, p)
}

// raiseOperation builds a RaiseLogStart that quarantines what one of the policies would keep.
func (r *Replica) raiseOperation(offset int64, policies []quarantine.Policy, why messages.Removal) journal.Operation {
	op := journal.Operation{Kind: journal.OpRaiseLogStart, Offset: offset}
	if first := r.quarantine.firstKept(r.log, offset, why.SourceEnd, policies); first < offset {
		op.Base, op.End, op.Reason = first, r.quarantine.clock.Now().UnixMilli(), encodeRemoval(why)
	}
	return op
}

func (r *Replica) reportEarlyRemoval(op journal.Operation) {
	if op.Reason == "" {
		return
	}
	r.quarantine.earlyOffsets.Add(op.Offset - op.Base)
	r.logger.Warn("the source removed records early: DeleteRecords, shorter retention or a changed cleanup.policy",
		zap.String(messages.FieldTopic, r.tp.Topic), zap.Int32(messages.FieldPartition, r.tp.Partition),
		zap.String("why", fmt.Sprintf("offsets %d to %d had not expired", op.Base, op.Offset-1)))
}

// TruncationNeedsRecopy reports whether a truncation to offset would leave a log that
// lacks records, because the cleaner removed them on account of the truncated part.
// The caller must then remove the whole log. An unreadable log also needs a new copy.
func (r *Replica) TruncationNeedsRecopy(offset int64) bool {
	// The truncation may end lower than requested: at a batch boundary, or before a gap.
	return slices.ContainsFunc([]int64{offset, r.batchBoundary(offset)}, func(at int64) bool {
		depends, err := r.log.CleanerDependsOn(at)
		return depends || err != nil
	})
}

// cleanedTooFarLocked reports whether op is a truncation that this follower cannot apply,
// because its cleaner is further along than the leader's. It copies a peer's log instead.
func (s *replicatedOrderer) cleanedTooFarLocked(position int64, op journal.Operation) bool {
	if op.Kind != journal.OpTruncate || s.local.state.Node == s.shard.replicator.opts.Node {
		return false
	}
	if _, verdict := journal.Decide(s.local.state, position, op); verdict != journal.Accepted {
		return false
	}
	depends, err := s.local.log.CleanerDependsOn(op.Offset)
	return depends && err == nil // a failing disk also fails the truncation, which is then retried
}
