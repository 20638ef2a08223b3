package cut

import (
	"iter"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

// Batches yields whole batches in order, and stops after an error.
type Batches = iter.Seq2[[]byte, error]

// Log is a partition that is being stopped and accepts no more mirrored batches. Each change is atomic and
// durable, and removed records go to the quarantine.
type Log interface {
	// Bounds returns the log start, the end of the mirrored batches and the log end.
	Bounds() (start, mirrored, end int64)
	// Read yields the batches of the offsets [from, to).
	Read(from, to int64) Batches
	// Truncate removes the batches from offset on. RestartAt removes all, and continues at offset.
	Truncate(offset int64) error
	RestartAt(offset int64) error
	// AppendMirrored appends batches with their offsets. Append gives them new ones, under the current epoch.
	AppendMirrored(batches []byte) error
	Append(batches []byte) error
	// BeforeGap yields the earlier log that was quarantined at a gap, provided that it reached at least up to end. It
	// begins with the batch that contains from, if that log has such a batch. It yields nothing if there is no such
	// log.
	BeforeGap(from, end int64) Batches
	// RolledBack yields the batches that Truncate and RestartAt have removed during this stop.
	RolledBack() Batches
}

// appendBytesMax is the size at which a rollback appends the batches that it has collected.
const appendBytesMax = 256 << 10

// Rollback returns one partition to a consistent point. After a crash, all of it is repeated.
//
// A stop calls [Rollback.Truncate], stores the last mirror epoch and bumps the leader epoch. To a later
// failback, the rollback thus looks like lag. It then calls [Rollback.RestorePlain], and ends the open
// transactions as [Rollback.Commits] says.
type Rollback struct {
	Partition
	// Until is set in a rewind. Nothing from this offset on is kept, whether it is transactional or not.
	Until *int64
	// Overrun means that the source's log start has passed End, and that the log has kept the records before that gap.
	Overrun bool
	Log     Log
}

// Truncate removes the first COMMIT marker that is not part of the point, and everything after it. If the
// log has restarted at a gap since the point, it puts the earlier log back instead.
func (r Rollback) Truncate() error {
	start, mirrored, end := r.Log.Bounds()
	limit := mirrored
	switch {
	case r.Until != nil:
		limit = min(mirrored, *r.Until)
	case r.Overrun && start <= r.End:
		limit = min(mirrored, r.End)
	case (start > r.End || mirrored < r.End) && end == mirrored:
		if restored, err := r.undoGap(); restored || err != nil {
			return err
		}
	}
	for b, err := range r.Log.Read(max(start, r.End), limit) {
		if err != nil {
			return err
		}
		h, _ := batch.ParseHeader(b)
		if control, err := batch.ParseControl(b); err == nil && control.Type == batch.ControlCommit {
			return r.Log.Truncate(h.BaseOffset)
		}
	}
	if limit < mirrored {
		return r.Log.Truncate(limit)
	}
	return nil
}

// undoGap restores the earlier log from the quarantine up to the point, and returns false if that log is no longer
// available. It restores the log from its start, because the point has no offsets for the groups that have been idle,
// or whose first commit is not part of the point.
func (r Rollback) undoGap() (bool, error) {
	start, mirrored, _ := r.Log.Bounds()
	from := int64(0)
	restart := start > r.End
	if !restart {
		from = mirrored // an earlier attempt was interrupted
	}
	found := false
	out := collector{flush: r.Log.AppendMirrored}
	for b, err := range r.Log.BeforeGap(from, r.End) {
		h, _ := batch.ParseHeader(b)
		if err == nil && restart && !found {
			err = r.Log.RestartAt(min(h.BaseOffset, r.End))
		}
		found = true
		if err == nil && h.BaseOffset >= r.End {
			break
		}
		if err == nil {
			err = out.add(b)
		}
		if err != nil {
			return false, err
		}
	}
	if !found && restart && r.isProcessed() {
		return true, r.Log.RestartAt(r.End)
	}
	return found, out.finish()
}

// isProcessed reports whether the point's transactions and groups need no record below its end.
func (p Partition) isProcessed() bool {
	from := p.Stable
	for _, o := range p.Offsets {
		from = min(from, o.Value)
	}
	return from == p.End
}

// RestorePlain appends the removed batches that were not transactional again, so that their producers lose
// nothing. Their producer IDs are retired, like those that precede MIRROR_PID_RESET.
func (r Rollback) RestorePlain() error {
	_, mirrored, end := r.Log.Bounds()
	done := 0 // the batches that an earlier attempt has already appended
	for b, err := range r.Log.Read(mirrored, end) {
		if err != nil {
			return err
		}
		if isPlain(b) {
			done++
		}
	}
	out := collector{flush: r.Log.Append}
	for b, err := range r.Log.RolledBack() {
		if h, _ := batch.ParseHeader(b); r.Until != nil && h.BaseOffset >= *r.Until && err == nil {
			break
		}
		if err == nil && isPlain(b) {
			done--
			if done < 0 {
				err = out.add(batch.WithRetiredProducer(b))
			}
		}
		if err != nil {
			return err
		}
	}
	return out.finish()
}

func isPlain(b []byte) bool {
	h, err := batch.ParseHeader(b)
	return err == nil && !h.IsControl() && !h.IsTransactional() && h.Records > 0
}

// Commits reports whether the open transaction of a producer gets a COMMIT marker instead of an ABORT.
func (r Rollback) Commits(producer int64) bool {
	start, mirrored, _ := r.Log.Bounds()
	return start <= r.End && r.End <= mirrored && slices.Contains(r.Commit, producer)
}

// Of returns the entry of a partition, if the point has one for the stop at the given time.
func (p Point) Of(tp messages.TopicPartition, stoppedAt int64) (Partition, bool) {
	entry, ok := p[tp.Topic].Partitions[tp.Partition]
	return entry, ok && stoppedAt != 0 && p[tp.Topic].StoppedAt == stoppedAt
}

// collector combines batches into appends.
type collector struct {
	flush   func([]byte) error
	batches []byte
}

func (c *collector) add(b []byte) error {
	if len(c.batches)+len(b) > appendBytesMax {
		if err := c.finish(); err != nil {
			return err
		}
	}
	c.batches = append(c.batches, b...)
	return nil
}

func (c *collector) finish() error {
	batches := c.batches
	c.batches = nil
	if len(batches) == 0 {
		return nil
	}
	return c.flush(batches)
}
