package feed

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/jumps"
)

// The limits of counting one range, which keep the plan for thousands of partitions short.
const (
	countBytes = 256 << 10 // of one read
	countReads = 16
)

// Counts says how many records an adoption affects. Each number is an upper bound.
type Counts struct {
	Own      int64 // only the host has them, or only the host has committed them
	NewestAt int64 // the timestamp of the host's last batch in Unix milliseconds, or 0 if Own is
	Older    int64 // the host has them below [Adoption.OlderEnd]
	ToSend   int64 // the host has to fetch them
}

// Keeps reports whether the host keeps its records below d.At.
func (d Divergence) Keeps() bool { return d.Related && d.Replaced == "" }

// Uncommitted returns the first offset of each transaction that begins below the point of divergence and that the local
// log aborts beyond it or leaves open. Its keys are producer IDs without [messages.ProducerMaskBits].
type Uncommitted func() (map[int64]int64, error)

// Count counts the records for the plan. a.Divergence must be set.
func (a *Adoption) Count(local LocalReader, host HostLog, uncommitted Uncommitted) (Counts, error) {
	sendFrom := a.Log.Start
	if a.Keeps() {
		sendFrom = a.At
	}

	older, err := host.count(a.Start, a.OlderEnd())
	if err != nil {
		return Counts{}, err
	}
	counts := Counts{Older: older.records, ToSend: countOffsets(sendFrom, a.Log.End, local)}

	counts.Own, err = a.countOwn(host, uncommitted)
	if err != nil || counts.Own == 0 {
		return counts, err
	}

	last, err := host.header(a.End - 1)
	counts.NewestAt = max(0, last.MaxTimestamp)
	return counts, err
}

// countOwn computes [Counts].Own. Markers alone are no loss, unless one commits records that the source has not.
func (a *Adoption) countOwn(host HostLog, uncommitted Uncommitted) (int64, error) {
	tail, err := host.count(a.CopiedEnd(), a.End)
	if err != nil || a.CopiedEnd() == a.Start || len(tail.committers) == 0 {
		return tail.records, err
	}

	firstOffsets, err := uncommitted()
	if err != nil {
		return 0, err
	}

	from := a.CopiedEnd()
	for producer, first := range firstOffsets {
		if tail.committers[producer] {
			from = min(from, max(first, a.Start))
		}
	}
	committed, err := host.count(from, a.CopiedEnd())
	return tail.records + committed.records, err
}

// HasOnlyStop reports whether the log ends, from an offset on, with nothing but the markers of a stop, as it does after
// an undo. Those need no quarantine. It returns false if the log cannot be read.
func (host HostLog) HasOnlyStop(from int64) bool {
	const stopBytes = 16 << 10
	batches, _ := host.Read(from, stopBytes)
	for h, b, rest, end := batch.Next(batches); end == nil; h, b, rest, end = batch.Next(rest) {
		if !h.IsControl() && h.Records > 0 {
			return false
		}
		if h.LastOffset() == host.End-1 {
			control, err := batch.ParseControl(b)
			return err == nil && control.Type == batch.ControlMirrorPIDReset
		}
	}
	return false
}

// contents says what a range of a host's log holds.
type contents struct {
	records    int64          // data records, including aborted ones; an upper bound if the range is long
	committers map[int64]bool // the producers of the COMMIT markers that were read, as in [Uncommitted]
}

// Records returns an upper bound of the number of records in the log.
func (host HostLog) Records() (int64, error) {
	all, err := host.count(host.Start, host.End)
	return all.records, err
}

// count counts the records in the offsets [from, to). It reads on until it has met a record, so that markers and offset
// jumps alone count as none. In the rest, it counts the offsets outside the jumps that it finds.
func (host HostLog) count(from, to int64) (contents, error) {
	count := contents{committers: map[int64]bool{}}
	bytes := 0
	for range countReads {
		hasReadEnough := count.records > 0 && bytes >= countBytes/2
		if from >= to || hasReadEnough {
			break
		}

		batches, err := host.Read(from, countBytes)
		if err != nil {
			return count, err
		}
		next := count.add(batches, from, to)
		if next <= from {
			return count, fmt.Errorf("the target returns no batch at offset %d", from)
		}
		from = next
		bytes += len(batches)
	}
	count.records += countOffsets(from, to, func(offset int64) ([]byte, error) { return host.Read(offset, 1) })
	return count, nil
}

// add counts what the batches have of the offsets [from, to), and returns the offset at which to continue.
func (c *contents) add(batches []byte, from, to int64) int64 {
	for h, b, rest, end := batch.Next(batches); end == nil; h, b, rest, end = batch.Next(rest) {
		if h.BaseOffset >= to {
			return to
		}
		next := max(from, min(to, h.LastOffset()+1))
		if !h.IsControl() {
			c.records += min(int64(h.Records), next-max(from, h.BaseOffset))
		} else if control, err := batch.ParseControl(b); err == nil && control.Type == batch.ControlCommit {
			c.committers[h.ProducerID&^messages.ProducerMaskBits] = true
		}
		from = next
	}
	return from
}

func countOffsets(from, to int64, read func(offset int64) ([]byte, error)) int64 {
	return max(0, jumps.Find(from, to, countReads, read).Distance(from, to))
}
