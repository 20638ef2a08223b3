package cluster

import (
	"context"

	"kagami/cluster/journal"
	"kagami/messages"
)

// encodeRemoval packs a removal into the reason of a journal operation. The detail
// comes last because the journal shortens long reasons.
func encodeRemoval(r messages.Removal) string {
	return string(r.Reason) + "\x00" + r.Principal + "\x00" + r.Detail
}

// FollowLogStart raises the log start to the source's, at most to the log end.
func (r *Replica) FollowLogStart(ctx context.Context, offset int64, why messages.Removal) error {
	if offset <= r.logStart.Load() {
		return nil
	}
	_, err := r.change(ctx, journal.Operation{Kind: journal.OpRaiseLogStart, Offset: offset, Reason: encodeRemoval(why)})
	return err
}

// TruncationNeedsRecopy reports whether a truncation to offset would leave a log that
// lacks records, because the cleaner removed them on account of the truncated part.
// The caller must then remove the whole log. An unreadable log also needs a new copy.
func (r *Replica) TruncationNeedsRecopy(offset int64) bool {
	depends, err := r.log.CleanerDependsOn(r.wholeBatches(offset))
	return depends || err != nil
}
