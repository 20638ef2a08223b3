package demo

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// Before the mistake, rewindTopic has goodOrders records, of which rewindGroup has read billedOrders.
const (
	rewindTopic, rewindGroup            = "orders", "billing"
	goodOrders, billedOrders, badOrders = 1000, 600, 200
)

// produceOrders writes records to the first partition of rewindTopic on A.
func (d *demo) produceOrders(ctx context.Context, count int, value string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(d.sourceAddr()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return fmt.Errorf("connect a producer to A: %w", err)
	}
	defer cl.Close()
	records := make([]*kgo.Record, count)
	for i := range records {
		records[i] = &kgo.Record{Topic: rewindTopic, Value: []byte(value)}
	}
	return cl.ProduceSync(ctx, records...).FirstErr()
}

func firstPartitionAt(offset int64) kadm.Offsets {
	return kadm.OffsetsList{{Topic: rewindTopic, At: offset, LeaderEpoch: messages.NoEpoch}}.Offsets()
}

// awaitFinding waits until the mirror's status has a finding of the given kind.
func (d *demo) awaitFinding(ctx context.Context, kind protection.Kind) (f protection.Finding, _ error) {
	all, _ := messages.CompilePatterns([]string{".*"})
	err := waitFor(ctx, 2*time.Minute, func() (found bool, _ string, _ error) {
		status, err := d.clientB.mirrors.Status(ctx, mirrorName, all)
		if err != nil {
			return false, "", err
		}
		f, found = protection.Find(status[0].Findings, kind)
		return found, status[0].Reason, nil
	})
	return f, err
}

// mirrorWithWindow fills A, and waits until B has a restore point.
func (d *demo) mirrorWithWindow(ctx context.Context) error {
	if err := d.produceOrders(ctx, goodOrders, "good"); err != nil {
		return fmt.Errorf("produce to A: %w", err)
	}
	if err := d.clientA.admin.CommitAllOffsets(ctx, rewindGroup, firstPartitionAt(billedOrders)); err != nil {
		return fmt.Errorf("commit on A: %w", err)
	}
	if err := createAndStartMirror(ctx, d.clientB, d.clientA, d.sourceAddr(), d.topics); err != nil {
		return err
	}
	if err := d.clientB.mirrors.AlterMirrorConfigs(ctx, mirrorName,
		map[string]*string{config.MirrorRewind: new(fmt.Sprint(time.Hour.Milliseconds()))}); err != nil {
		return fmt.Errorf("set the rewind window: %w", err)
	}
	d.logf("2. A has %d orders, and the group %s has read %d of them. B mirrors A with a rewind window of an hour.",
		goodOrders, rewindGroup, billedOrders)
	f, err := d.awaitFinding(ctx, protection.KindRewind)
	if err != nil {
		return fmt.Errorf("wait for the first restore point: %w", err)
	}
	d.logf("   B has a restore point of %s.", timefmt.Time(f.RewindTo))
	// The mistake must come after the point, whose time is rounded up.
	return waitFor(ctx, time.Minute, func() (bool, string, error) {
		return time.Now().After(f.RewindTo), "the point is in the future", nil
	})
}

// makeMistakes writes wrong records to A, moves the group to the end, and empties the topic.
func (d *demo) makeMistakes(ctx context.Context) error {
	const end = goodOrders + badOrders
	if err := d.produceOrders(ctx, badOrders, "bad"); err != nil {
		return fmt.Errorf("produce to A: %w", err)
	}
	hasCaughtUp := func() (bool, string, error) {
		copied, err := d.clientB.sumEndOffsets(ctx, d.topics)
		return copied == end, fmt.Sprintf("B is at %d of %d", copied, end), err
	}
	if err := waitFor(ctx, time.Minute, hasCaughtUp); err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	committed := d.clientA.admin.CommitAllOffsets(ctx, rewindGroup, firstPartitionAt(end))
	deleted, err := d.clientA.admin.DeleteRecords(ctx, firstPartitionAt(end))
	if err := errors.Join(committed, err, deleted.Error()); err != nil {
		return fmt.Errorf("empty the topic on A: %w", err)
	}
	d.logf("3. On A, a bad deployment wrote %d wrong orders. Then somebody reset the group and deleted all records.",
		badOrders)
	return nil
}

// rewind returns B to the restore point that its status recommends, and checks the result.
func (d *demo) rewind(ctx context.Context) error {
	f, err := d.awaitFinding(ctx, protection.KindEarlyRemoval)
	if err != nil {
		return fmt.Errorf("wait for the status to report the removal: %w", err)
	}
	d.logf("4. The status of B says: %s.", f)
	bounded, cancel := context.WithTimeoutCause(ctx, time.Minute, messages.ErrTimedOut)
	defer cancel()
	report, err := failover.Failover(bounded, d.clientB.mirrors, failover.Options{
		Topics: d.topics,
		At:     &messages.RewindTime{At: f.RewindTo.UnixMilli()},
	})
	if err != nil {
		return fmt.Errorf("rewind: %w", err)
	}
	d.logf("5. Rewound B to %s, and moved %d later records to the quarantine.",
		timefmt.Time(f.RewindTo), report.Topics[0].RolledBack)
	if _, err := produceOne(ctx, d.destinationAddrs(), loadTopics[1], "first write after the rewind"); err != nil {
		return fmt.Errorf("first write on B: %w", err)
	}
	return d.checkRewound(bounded)
}

func (d *demo) checkRewound(ctx context.Context) error {
	offsets, err := d.clientB.admin.FetchOffsets(ctx, rewindGroup)
	if err != nil {
		return fmt.Errorf("read the group's offsets on B: %w", err)
	}
	if o, _ := offsets.Lookup(rewindTopic, 0); o.At != billedOrders {
		return fmt.Errorf("the group is at offset %d on B, not at %d", o.At, billedOrders)
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(d.b[0].kafka), kgo.ConsumeTopics(rewindTopic), kgo.KeepControlRecords())
	if err != nil {
		return fmt.Errorf("connect a consumer to B: %w", err)
	}
	defer cl.Close()
	for good := int64(0); ; {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("read B after %d orders: %w", good, err)
		}
		for _, r := range fetches.Records() {
			switch {
			case r.Partition != 0:
			case r.Attrs.IsControl() && good == goodOrders: // the rewind's marker ends the log
				d.logf("6. B has the %d good orders at their offsets and no other, and the group continues at %d.",
					good, billedOrders)
				return nil
			case r.Offset != good || string(r.Value) != "good":
				return fmt.Errorf("after %d good orders, B has %q at offset %d", good, r.Value, r.Offset)
			default:
				good++
			}
		}
	}
}
