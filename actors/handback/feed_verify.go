package handback

// The hosts check each batch's CRC and offsets. Reading batches back also finds a fault in how they were served, or a
// replica that has been changed. It runs beside the copy, so a handover never waits for it.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// readBack is the progress of a partition's verification. Only [feed.verify] uses it.
type readBack struct {
	next  int64 // the offset at which it continues
	turns int   // selects the host
	host  int32 // the broker of the last read
}

// chooseHost returns the broker to read from. After a difference that is the same one as before, for as long as it has a
// replica, because a match on another broker proves nothing about it. ok is false while that broker is out of sync.
func (r *readBack) chooseHost(replicas, inSync []int32, differs bool) (host int32, ok bool) {
	if len(inSync) > 0 && (!differs || !slices.Contains(replicas, r.host)) {
		r.host = slices.Sorted(slices.Values(inSync))[r.turns%len(inSync)]
	}
	return r.host, slices.Contains(inSync, r.host)
}

// verify visits the partitions in turn until ctx ends. It reads at most verifyBytes per pollInterval, so it reads all new
// records of a quiet mirror and a sample of a busy one.
func (f *feed) verify(ctx context.Context) {
	for f.Clock.Sleep(ctx, roundInterval) == nil {
		for tp := range f.local.Load().of {
			if f.verifyPartition(ctx, tp) && f.Clock.Sleep(ctx, pollInterval) != nil {
				return
			}
		}
	}
}

// verifyPartition compares the first batches that are new since its last visit, and reports whether there were any. After a
// difference, it keeps reading the same batches, so that a repair is noticed.
func (f *feed) verifyPartition(ctx context.Context, tp messages.TopicPartition) bool {
	h, logs := f.handback(), f.local.Load()
	now, _ := f.view.Partition(tp)
	end, known := f.committedIn(logs, tp)
	if !known || f.logs.throttleDelay(h) > 0 {
		return false
	}
	part := f.partition(now)
	from := max(min(part.readBack.next, end), logs.of[tp].Start)
	if from >= end {
		part.readBack.next = from
		part.difference.Store(nil)
		return false
	}
	broker, ok := part.readBack.chooseHost(now.Replicas, f.withoutGuest(now.ISR), part.difference.Load() != nil)
	if !ok {
		return false
	}
	host := now.ReplicaOn(broker)
	difference, err := f.readBack(ctx, h, host, logs.of[tp], from, end, from < part.servedFrom.Load())
	if after, _ := f.view.Partition(tp); after.LeaderEpoch != now.LeaderEpoch {
		return true
	}
	switch {
	case errors.Is(err, target.ErrOutOfRange), err == nil && difference == nil: // the target has its own retention
		part.readBack = readBack{next: end, turns: part.readBack.turns + 1}
		part.difference.Store(nil)
	case err != nil && part.difference.Load() == nil:
		part.readBack.turns++
	case err == nil && part.difference.Swap(new(difference.Error())) == nil:
		f.log.Error("the target's copy differs from this cluster's log", zap.Stringer(messages.FieldPartition, tp), zap.Error(difference))
	}
	return true
}

// readBack compares a host's batches from an offset on with the local ones. A failed read is an error, and no difference.
// Old batches may have been compacted, whatever the topic's present cleanup policy.
func (f *feed) readBack(ctx context.Context, h *metadata.Handback, host target.Replica, log fedLog, from, end int64, old bool) (difference, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
	defer cancel()
	theirs, err := f.cluster.Read(ctx, host, from, verifyBytes)
	if err != nil {
		return nil, err
	}
	f.logs.charge(h, len(theirs))
	stored := h.Partitions[host.TopicPartition]
	stored.Reader = messages.NoNode
	ours, release, err := f.readCopy(ctx, stored, readRequest{Offset: from, End: end, MaxBytes: verifyBytes, AtLeastOne: true, Generation: &log.Generation})
	if err != nil {
		return nil, err
	}
	defer release()
	there, _ := f.view.Topic(host.Topic)
	next, difference := compareBatches(ours, theirs, old || isCompacted(there.Configs[config.CleanupPolicy]))
	for header, b, rest, err := batch.Next(theirs); err == nil && difference == nil; header, b, rest, err = batch.Next(rest) {
		if batch.CheckCRC(b) != nil {
			difference = fmt.Errorf("the batch at offset %d is corrupt", header.BaseOffset)
		}
	}
	switch {
	case difference != nil:
		return fmt.Errorf("partition %d on broker %d: %w", host.Partition, host.Broker, difference), nil
	case next <= from: // the host has not heard of the high watermark yet
		return nil, errPending
	}
	return nil, nil
}

func (p *pass) describeDifferences() (findings []protection.Finding) {
	for _, t := range p.fedTopics() {
		var first string
		t.each(func(tp messages.TopicPartition) {
			if now, exists := p.view.Partition(tp); exists && first == "" {
				first = text(&p.partition(now).difference)
			}
		})
		if first != "" && len(findings) < findingsMax {
			findings = append(findings, protection.Finding{
				Kind: protection.KindTargetDiffers, Risk: true, Topics: []string{t.Name},
				Text: "its copy on the target differs (" + first + "); replace that replica, or delete the topic there to have it copied again",
			})
		}
	}
	return findings
}
