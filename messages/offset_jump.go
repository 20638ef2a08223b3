package messages

import "time"

const (
	// jumpMarginMin is the least number of offsets that the source is assumed to have used unseen.
	jumpMarginMin = 10_000
	// jumpMin has room for the jump's two batches and a hole.
	jumpMin = 3
	// jumpMax keeps a jump well within the 32-bit offsets of a segment's index.
	jumpMax = 1<<30 - 1
)

// OffsetJump is the range of offsets [From, To) that a failover leaves unused, because the source may have
// given them to records that were not copied. An application that has stored such an offset outside Kafka would
// otherwise skip new records. The range begins with an empty batch and ends with MIRROR_PID_RESET. The zero value means
// no jump.
type OffsetJump struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// Size returns the number of unused offsets.
func (j OffsetJump) Size() int64 { return j.To - j.From }

// PlanJump returns the jump of a stop at the given time that begins at offset from. It ends beyond the highest
// source offset seen, by twice what the peak rate would have written since then.
func (p Progress) PlanJump(from int64, now time.Time) OffsetJump {
	unseen := 0.0
	if p.SeenAt != 0 {
		unseen = 2 * float64(p.PeakRate) * now.Sub(time.UnixMilli(p.SeenAt)).Minutes()
	}
	if p.StoppedAt != 0 { // the source may have continued from what clients have written here since
		p.End = from
	}
	to := max(p.SourceOffset, p.End, p.CopiedEnd, p.Replacement.HeldEnd) +
		int64(min(max(unseen, jumpMarginMin), jumpMax))
	return OffsetJump{From: from, To: from + min(max(jumpMin, to-from), jumpMax)}
}

// Distance returns the number of offsets in [from, to) that are not part of the jump.
func (j OffsetJump) Distance(from, to int64) int64 {
	return to - from - max(0, min(to, j.To)-max(from, j.From))
}
