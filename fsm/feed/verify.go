package feed

// The hosts check each batch's CRC and offsets. Reading batches back also finds a fault in how they were served, or a
// replica that was changed later. The verification runs alongside the copy. A target's handover never waits for it, but
// a return does.

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/sources"
)

// The partitions are visited in turn, each at most once per verifyPeriod. One read per decision and verifyInterval
// covers all new records of a quiet mirror, and a sample of a busy one.
const (
	verifyPeriod   = time.Second
	verifyInterval = 100 * time.Millisecond
)

type verifier struct {
	queue            []messages.TopicPartition
	queuedAt, nextAt time.Time
}

// readBack is the progress of a partition's verification.
type readBack struct {
	next  int64 // the offset at which the verification continues
	turns int   // selects the host
	host  int32 // the broker of the last read
	pace  pace
}

// chooseHost returns the broker to read from. After a difference it returns the same broker as before, for as long as
// that broker has a replica, because a match on another broker proves nothing about it. ok is false while the chosen
// broker is out of sync.
func (r *readBack) chooseHost(replicas, inSync []int32, differs bool) (host int32, ok bool) {
	if len(inSync) > 0 && (!differs || !slices.Contains(replicas, r.host)) {
		r.host = slices.Sorted(slices.Values(inSync))[r.turns%len(inSync)]
	}
	return r.host, slices.Contains(inSync, r.host)
}

func (p *pass) verify() {
	v := &p.verifier
	if !p.isIdle(laneVerify) || p.Now.Before(v.nextAt) {
		return
	}

	if len(v.queue) == 0 && p.Now.Sub(v.queuedAt) >= verifyPeriod {
		v.queuedAt = p.Now
		v.queue = slices.Collect(p.partitionsOf(topic.isFollowed))
	}

	for started := false; len(v.queue) > 0 && !started; v.queue = v.queue[1:] {
		started = p.verifyPartition(v.queue[0], laneVerify)
	}
}

// verifyPartition compares the first batches that are new since the partition's last visit, and reports whether there
// are any. After a difference, it keeps reading the same batches, so that a repair is noticed. After a match, a
// return continues with the next batch, whereas a standing target skips to the high watermark.
func (p *pass) verifyPartition(tp messages.TopicPartition, l lane) bool {
	end, known := p.committed(tp)
	if !known {
		return false
	}

	there := p.View.Partitions[tp]
	log := p.logs.Of[tp]
	part := p.partition(there)
	r := &part.readBack
	r.next = max(min(r.next, end), log.Start)
	stored := p.Stored.Partitions[tp]
	if p.isReturn() {
		r.next = max(r.next, min(max(stored.CopyFrom, stored.VerifiedTo), part.servedFrom))
	}
	if r.next >= end {
		part.difference = nil
		return false
	}

	host, ok := r.chooseHost(there.Replicas, without(there.ISR, p.guestID), part.difference != nil)
	if !ok {
		return false
	}

	a := &Verify{
		Comparison: newComparison(p.topic(tp.Topic).Configs, stored, log, p.Now),
		Host:       there.ReplicaOn(host),
		From:       r.next,
		End:        end,
		Patient:    p.isReturn(),
	}
	// Old batches of a target may have been compacted, whatever the present policy.
	a.compacted = a.compacted || (a.From < part.servedFrom && !p.isReturn())

	p.verifier.nextAt = p.Now.Add(verifyInterval)
	r.pace.reading = true
	p.start(l, a, func(doneAt time.Time) {
		r.pace.endRead(a, doneAt)
		switch {
		case !part.leads(there):
		case a.Difference != nil:
			part.difference = fmt.Errorf("partition %d on broker %d: %w", tp.Partition, host, a.Difference)
		case a.Next > a.From:
			r.next = end
			if a.Patient {
				r.next = a.Next
			}
			r.turns++
			part.difference = nil
		case part.difference == nil: // the host may not have heard of the high watermark yet
			r.turns++
		}
	})
	return true
}

// Check sets the results from the local batches and those of the host.
func (a *Verify) Check(ours, theirs []byte) {
	next, difference := CompareBatches(ours, theirs, a.compacted)
	for h, b, rest, err := batch.Next(theirs); err == nil && difference == nil; h, b, rest, err = batch.Next(rest) {
		if batch.CheckCRC(b) != nil {
			difference = fmt.Errorf("the batch at offset %d is corrupt", h.BaseOffset)
		}
	}
	a.Next = next
	a.Difference = difference
}

// CompareBatches compares two sequences of batches until one of them ends, and returns the offset
// after the last batch that it has compared, or 0. In a compacted topic, either side may have
// removed or rewritten a batch.
func CompareBatches(ours, theirs []byte, compacted bool) (next int64, _ error) {
	for {
		a, ourBatch, ourRest, ourErr := batch.Next(ours)
		b, theirBatch, theirRest, theirErr := batch.Next(theirs)
		switch {
		case ourErr != nil || theirErr != nil:
			return next, nil //nolint:nilerr // a sequence ends with an incomplete batch or with none
		case bytes.Equal(ourBatch, theirBatch), compacted && sources.SameBeforeCompaction(a, b):
			next = a.LastOffset() + 1
			ours = ourRest
			theirs = theirRest
		case compacted && a.LastOffset() < b.BaseOffset:
			next = a.LastOffset() + 1
			ours = ourRest
		case compacted && b.LastOffset() < a.BaseOffset:
			next = b.LastOffset() + 1
			theirs = theirRest
		default:
			return next, fmt.Errorf("the batch at offset %d is not the same", min(a.BaseOffset, b.BaseOffset))
		}
	}
}
