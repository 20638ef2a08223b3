package handback

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/messages/batch"
	"kagami/persistence"
)

const verifyBytes = 1 << 20

// verifyTo returns nil once all fetching brokers of the target have reached end, and one broker's
// records up to end have been read back and compared with the local ones. If final is true, a broker
// whose log extends beyond end fails the partition. reads is the number of fetches that it has sent.
func (s partitionStep) verifyTo(ctx context.Context, end int64, final bool) (reads int, _ error) {
	hosts, err := s.awaitHosts(ctx, end, final)
	if err != nil {
		return 0, err
	}
	part, host := s.parts[s.p.TopicPartition()], s.now.ReplicaOn(hosts[0].BrokerID)
	for ; ; reads++ {
		offset := max(part.verified.Load(), s.p.VerifiedTo, s.p.CopyFrom)
		if local := part.local.Load(); local != nil {
			offset = max(offset, local.Start)
		}
		if offset >= end {
			part.verified.Store(offset)
			return reads, nil
		}
		if reads > 0 {
			part.littleLeft.Store(false)
		}
		if offset, err = s.compare(ctx, host, offset, end); err != nil {
			return reads, err
		}
		part.verified.Store(offset)
	}
}

// awaitHosts briefly waits for the target's fetching brokers to reach end. Without the wait, each
// retry would use a newer end, which they might never have reached while applications write.
func (s partitionStep) awaitHosts(ctx context.Context, end int64, final bool) ([]position, error) {
	for deadline := s.Clock.Now().Add(2 * delayMax); ; {
		hosts, err := s.checkHosts()
		if err != nil {
			return nil, err
		}
		for _, at := range hosts.fetching {
			switch {
			case at.onCopy && at.offset > end && final:
				return nil, failf("broker %d has records up to offset %d, but this cluster's log ends at %d", at.BrokerID, at.offset, end)
			case !at.onCopy || at.offset < end:
				err = fmt.Errorf("broker %d is still copying", at.BrokerID)
			}
		}
		if err == nil || s.Clock.Now().After(deadline) || s.Clock.Sleep(ctx, delayMin) != nil {
			return hosts.fetching, err
		}
	}
}

// compare compares the next batches of a replica on the target with the local ones, and returns the
// offset at which to continue.
func (s partitionStep) compare(ctx context.Context, host target.Replica, offset, end int64) (int64, error) {
	release, err := acquire(ctx, s.readSlots)
	if err != nil {
		return 0, err
	}
	defer release()
	for delay := s.logs.throttleDelay(s.handback()); delay > 0; delay = s.logs.throttleDelay(s.handback()) {
		if err := s.Clock.Sleep(ctx, min(delay, delayMax)); err != nil { // the throttle may change meanwhile
			return 0, err
		}
	}
	theirs, err := s.cluster.Read(ctx, host, offset, verifyBytes)
	if errors.Is(err, target.ErrOutOfRange) { // the target's retention has removed the offset
		if start, startErr := s.cluster.LogStart(ctx, host); startErr == nil && start > offset {
			return start, nil
		}
	}
	if err != nil {
		return 0, err
	}
	s.logs.charge(s.handback(), len(theirs))
	ours, releaseOurs, err := s.readCopy(ctx, *s.p, readRequest{Offset: offset, End: end, MaxBytes: verifyBytes, AtLeastOne: true})
	if errors.Is(err, persistence.ErrOffsetOutOfRange) {
		return 0, errPending // the local log start has just advanced
	}
	if err != nil {
		return 0, err
	}
	defer releaseOurs()
	next, err := compareBatches(ours, theirs, s.topic.Compacted)
	switch {
	case err != nil:
		return 0, failf("the copy on broker %d differs from this cluster's log: %w", host.Broker, err)
	case next <= offset:
		return 0, errPending // the target broker's high watermark or the local replica is slightly behind
	}
	return next, nil
}

// compareBatches compares two sequences of batches until one of them ends, and returns the offset
// after the last batch that it has compared, or 0. In a compacted topic, either side may have
// removed or rewritten a batch.
func compareBatches(ours, theirs []byte, compacted bool) (next int64, _ error) {
	for {
		a, ourBatch, ourRest, ourErr := batch.Next(ours)
		b, theirBatch, theirRest, theirErr := batch.Next(theirs)
		switch {
		case ourErr != nil || theirErr != nil:
			return next, nil //nolint:nilerr // a sequence ends with an incomplete batch or with none
		case bytes.Equal(ourBatch, theirBatch), compacted && fetch.SameBeforeCompaction(a, b):
			next, ours, theirs = a.LastOffset()+1, ourRest, theirRest
		case compacted && a.LastOffset() < b.BaseOffset:
			next, ours = a.LastOffset()+1, ourRest
		case compacted && b.LastOffset() < a.BaseOffset:
			next, theirs = b.LastOffset()+1, theirRest
		default:
			return next, fmt.Errorf("the batch at offset %d is not the same", min(a.BaseOffset, b.BaseOffset))
		}
	}
}
