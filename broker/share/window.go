package share

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"kagami/messages/groups"
)

// AckType says what a consumer has done with a record.
type AckType = int8

// The acknowledgement types of KIP-932 and KIP-1222.
const (
	AckGap     AckType = iota // the offset has no record
	AckAccept                 // the record was processed
	AckRelease                // the record should be delivered again
	AckReject                 // the record cannot be processed
	AckRenew                  // the consumer needs more time
)

// Ack acknowledges the offsets from First to Last, inclusive. Types has either one entry for all of
// them or one for each.
type Ack struct {
	First, Last int64
	Types       []AckType
}

// Acquired is an inclusive range of offsets that a consumer has locked.
type Acquired struct {
	First, Last int64
	Deliveries  int16 // including this one
}

// ErrNotAcquired means that a consumer acknowledged a record that it does not hold.
var ErrNotAcquired = errors.New("the record is not acquired by this member")

// span is an inclusive range of offsets that have not been delivered for good, and that share one
// state.
type span struct {
	first, last int64
	deliveries  int16
	member      string    // the consumer that holds the records, or "" if they are available
	expires     time.Time // when that consumer's lock ends
}

// window is the delivery state of one share group in one partition. Offsets below next that are in no
// span are complete: they were accepted, rejected or given up, or hold no record for the consumers.
// A window does no I/O and is not safe for concurrent use.
type window struct {
	spans []span // ascending and disjoint
	next  int64  // no offset from here on has been delivered
	// version counts the changes that must be stored. Acquiring records is not one of them.
	version int64
}

// restoreWindow returns the window of a stored state, with no record acquired.
func restoreWindow(s groups.ShareState) window {
	w := window{next: s.Start}
	for _, r := range s.Ranges {
		if !r.Complete {
			w.spans = append(w.spans, span{first: r.First, last: r.Last, deliveries: r.Deliveries})
		}
		w.next = r.Last + 1
	}
	return w
}

// start returns the share-partition start offset, below which all records are complete.
func (w *window) start() int64 {
	if len(w.spans) > 0 {
		return w.spans[0].first
	}
	return w.next
}

// snapshot returns the state to store. A delivery in progress is not counted, because a restart would
// end it through no fault of the consumer.
func (w *window) snapshot() (start int64, ranges []groups.ShareRange) {
	at := w.start()
	add := func(r groups.ShareRange) {
		if n := len(ranges); n > 0 && ranges[n-1].Complete == r.Complete && ranges[n-1].Deliveries == r.Deliveries {
			ranges[n-1].Last = r.Last
		} else if r.First <= r.Last {
			ranges = append(ranges, r)
		}
		at = r.Last + 1
	}
	for _, s := range w.spans {
		if s.member != "" {
			s.deliveries--
		}
		add(groups.ShareRange{First: at, Last: s.first - 1, Complete: true})
		add(groups.ShareRange{First: s.first, Last: s.last, Deliveries: s.deliveries})
	}
	add(groups.ShareRange{First: at, Last: w.next - 1, Complete: true})
	return w.start(), ranges
}

// splitAt makes offset the first offset of a span if a span contains it. It returns the index of the
// first span at or above offset.
func (w *window) splitAt(offset int64) int {
	i := sort.Search(len(w.spans), func(i int) bool { return w.spans[i].last >= offset })
	if i == len(w.spans) || w.spans[i].first >= offset {
		return i
	}
	w.spans = slices.Insert(w.spans, i, w.spans[i])
	w.spans[i].last, w.spans[i+1].first = offset-1, offset
	return i + 1
}

// update calls change for the spans within the offsets first to last. The records of a span are complete
// if change returns false.
func (w *window) update(first, last int64, change func(*span) (keep bool)) {
	if first > last {
		return
	}
	from := w.splitAt(first)
	to := w.splitAt(last + 1)
	kept := from
	for i := from; i < to; i++ {
		if change(&w.spans[i]) {
			w.spans[kept] = w.spans[i]
			kept++
		} else {
			w.version++
		}
	}
	w.spans = slices.Delete(w.spans, kept, to)
}

// release ends a span's delivery without success. It reports whether the records may be delivered
// again.
func (w *window) release(s *span, deliveryLimit int) (keep bool) {
	s.member = ""
	w.version++
	return int(s.deliveries) < deliveryLimit
}

// releaseIf releases the acquired spans that match.
func (w *window) releaseIf(deliveryLimit int, match func(span) bool) {
	w.update(w.start(), w.next-1, func(s *span) bool {
		return s.member == "" || !match(*s) || w.release(s, deliveryLimit)
	})
}

// nextExpiry returns when the first lock ends. ok is false if no record is acquired.
func (w *window) nextExpiry() (first time.Time, ok bool) {
	for _, s := range w.spans {
		if s.member != "" && (!ok || s.expires.Before(first)) {
			first = s.expires
			ok = true
		}
	}
	return first, ok
}

// skip completes the available offsets from first to last, which hold no record for the consumers.
// first must not be above w.next.
func (w *window) skip(first, last int64) {
	w.update(first, min(last, w.next-1), func(s *span) bool { return s.member != "" })
	if last >= w.next {
		w.next = last + 1
		w.version++
	}
}

// nextAvailable returns the lowest offset from the given one on that a consumer may acquire. ok is false
// if there is none, because locksMax offsets are in flight.
func (w *window) nextAvailable(from, locksMax int64) (offset int64, ok bool) {
	for _, s := range w.spansFrom(from) {
		if s.member == "" {
			return max(s.first, from), true
		}
	}
	return w.next, w.next-w.start() < locksMax
}

// firstFinalAttempt returns the lowest available offset from first to last that has only one delivery
// left. Like Kafka, it finds none if the limit is below 3, because every redelivery is then the last.
func (w *window) firstFinalAttempt(first, last int64, deliveryLimit int) (offset int64, ok bool) {
	for _, s := range w.spansFrom(first) {
		if s.first > last || first > last || deliveryLimit < 3 {
			break
		}
		if s.member == "" && int(s.deliveries) >= deliveryLimit-1 {
			return max(s.first, first), true
		}
	}
	return 0, false
}

// spansFrom returns the spans that end at or above offset.
func (w *window) spansFrom(offset int64) []span {
	return w.spans[sort.Search(len(w.spans), func(i int) bool { return w.spans[i].last >= offset }):]
}

// acquire locks the available offsets from first to last for a member, as far as locksMax allows, and
// appends them to out. first must not be above w.next.
func (w *window) acquire(out []Acquired, first, last int64, lock span, locksMax int64) []Acquired {
	if end := min(last, w.start()+locksMax-1); end >= w.next {
		w.spans = append(w.spans, span{first: w.next, last: end})
		w.next = end + 1
	}
	w.update(first, min(last, w.next-1), func(s *span) bool {
		if s.member != "" {
			return true
		}
		s.member = lock.member
		s.expires = lock.expires
		s.deliveries++
		if n := len(out); n > 0 && out[n-1].Last+1 == s.first && out[n-1].Deliveries == s.deliveries {
			out[n-1].Last = s.last
		} else {
			out = append(out, Acquired{First: s.first, Last: s.last, Deliveries: s.deliveries})
		}
		return true
	})
	return out
}

// eachRun calls visit for every run of offsets that have the same acknowledgement type.
func eachRun(acks []Ack, visit func(first, last int64, t AckType)) {
	for _, a := range acks {
		first := a.First
		for i, t := range a.Types {
			if i == len(a.Types)-1 {
				visit(first, a.Last, t)
			} else if a.Types[i+1] != t {
				visit(first, a.First+int64(i), t)
				first = a.First + int64(i) + 1
			}
		}
	}
}

// acknowledge applies all of a member's acknowledgements or none. Like Kafka, it ignores offsets below
// the start offset. A renewed lock ends at renewUntil.
func (w *window) acknowledge(member string, acks []Ack, renewUntil time.Time, deliveryLimit int) (err error) {
	eachRun(acks, func(first, last int64, t AckType) {
		first = max(first, w.start())
		unheld := max(0, last-first+1)
		i := sort.Search(len(w.spans), func(i int) bool { return w.spans[i].last >= first })
		for ; i < len(w.spans) && w.spans[i].first <= last && w.spans[i].member == member; i++ {
			unheld -= min(last, w.spans[i].last) - max(first, w.spans[i].first) + 1
		}
		othersHold := i < len(w.spans) && w.spans[i].first <= last
		mustBeHeld := t != AckGap || othersHold || last >= w.next
		if err == nil && unheld > 0 && mustBeHeld {
			err = fmt.Errorf("%w: offsets %d to %d", ErrNotAcquired, first, last)
		}
	})
	if err != nil {
		return err
	}
	eachRun(acks, func(first, last int64, t AckType) {
		w.update(first, last, func(s *span) bool {
			if t == AckRenew {
				s.expires = renewUntil
				return true
			}
			return t == AckRelease && w.release(s, deliveryLimit)
		})
	})
	return nil
}
