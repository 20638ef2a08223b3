package demo

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/internal/plural"
	"kagami/messages"
)

const (
	groupName  = "billing"
	groupTopic = "payments" // it has one partition
	lateWrite  = "late write"
	// returnTimeout limits the whole round trip.
	returnTimeout = 5 * time.Minute
)

// returnFromKagami moves the topics and a consumer group from B back to the Apache Kafka broker A.
func (d *demo) returnFromKagami(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, returnTimeout, messages.ErrTimedOut)
	defer cancel()
	late, err := produceOne(ctx, d.sourceAddr(), groupTopic, lateWrite)
	if err != nil {
		return fmt.Errorf("write to A after its restart: %w", err)
	}
	d.logf("   A producer that missed the failover wrote to A at offset %d of %s-0. B does not have that record.",
		late, groupTopic)
	next, err := d.consumeOnDestination(ctx)
	if err != nil {
		return fmt.Errorf("consume on B: %w", err)
	}
	d.logf("   Group %s has consumed %s-0 on B, and committed offset %d.", groupName, groupTopic, next.Offset)
	if err := d.moveBack(ctx); err != nil {
		return err
	}
	if err := d.checkQuarantined(ctx, late); err != nil {
		return fmt.Errorf("read the quarantine on B: %w", err)
	}
	if err := d.checkGroupContinues(ctx, next); err != nil {
		return fmt.Errorf("consume on A: %w", err)
	}
	offset, err := produceOne(ctx, d.sourceAddr(), groupTopic, "first write after the return")
	if err != nil {
		return fmt.Errorf("first write on A: %w", err)
	}
	d.logf("8. A accepted a write at offset %d. kagami reverse: B mirrors A again.", offset)
	if err := d.reverse(ctx, "B", nil); err != nil {
		return err
	}
	if err := d.compareMirror(ctx); err != nil {
		return err
	}
	return d.checkReadOnly(ctx)
}

func joinGroup(bootstrap string) (*kgo.Client, error) {
	return kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumerGroup(groupName),
		kgo.ConsumeTopics(groupTopic), kgo.DisableAutoCommit())
}

// consumeOnDestination lets the group process all but the last record on B, and returns that record.
func (d *demo) consumeOnDestination(ctx context.Context) (*kgo.Record, error) {
	end, err := d.clientB.sumEndOffsets(ctx, []string{groupTopic})
	if err != nil {
		return nil, err
	}
	cl, err := joinGroup(d.destinationAddrs())
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	var processed []*kgo.Record
	for {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return nil, err
		}
		for _, r := range fetches.Records() {
			if r.Offset == end-1 {
				return r, cl.CommitRecords(ctx, processed...)
			}
			processed = append(processed[:0], r)
		}
	}
}

// moveBack does what `kagami reverse` and `kagami switchover` do.
func (d *demo) moveBack(ctx context.Context) error {
	d.logf("6. kagami reverse: B joins A as a temporary broker and leads the partitions.")
	if err := d.reverse(ctx, "A", nil); err != nil {
		return err
	}
	o := failover.Options{Mirror: mirrorName, Topics: d.topics, To: d.sourceAddr()}
	r, err := failover.Switchover(ctx, d.clientB.mirrors, failover.SwitchoverOptions{Options: o})
	if err != nil {
		return fmt.Errorf("switch over: %w", err)
	}
	d.logf("7. kagami switchover: A leads the partitions again. Writes were paused for at most %d ms.",
		*r.Return.PausedMillis)
	return nil
}

// checkQuarantined verifies that B has saved the late write, which A had stored at offset.
func (d *demo) checkQuarantined(ctx context.Context, offset int64) error {
	q, err := d.clientB.mirrors.ListQuarantine(ctx, groupTopic)
	if err != nil {
		return err
	}
	var saved []*kgo.Record
	for _, e := range q.Entries {
		if e.Reason != messages.RemovalTargetTail {
			continue
		}
		save := func(r *kgo.Record) error {
			saved = append(saved, r)
			return nil
		}
		if err := d.clientB.mirrors.ExportQuarantine(ctx, e, client.ReadCommitted, save); err != nil {
			return err
		}
	}
	isLateWrite := func(r *kgo.Record) bool {
		return r.Offset == offset && string(r.Value) == lateWrite
	}
	if !slices.ContainsFunc(saved, isLateWrite) {
		return fmt.Errorf("the late write at offset %d is missing", offset)
	}
	d.logf("   B's quarantine holds the %s of %s-0 that only A had, including the late write.",
		plural.Count(len(saved), "record"), groupTopic)
	return nil
}

// checkGroupContinues verifies that the first record that the group receives on A is want.
func (d *demo) checkGroupContinues(ctx context.Context, want *kgo.Record) error {
	cl, err := joinGroup(d.sourceAddr())
	if err != nil {
		return err
	}
	defer cl.Close()
	for {
		fetches := cl.PollRecords(ctx, 1)
		if err := fetches.Err(); err != nil {
			return err
		}
		if fetches.Empty() {
			continue
		}
		got := fetches.Records()[0]
		if got.Offset != want.Offset || !bytes.Equal(got.Value, want.Value) {
			return fmt.Errorf("group %s received the record at offset %d, which is not B's record at offset %d",
				groupName, got.Offset, want.Offset)
		}
		d.logf("   Group %s continued on A at offset %d, with the record that it would have read next on B.",
			groupName, got.Offset)
		return nil
	}
}
