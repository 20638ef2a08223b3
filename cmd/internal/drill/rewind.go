package drill

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// renewInterval is how often the drill asks for its restore point again, which keeps that in the standby's window.
const renewInterval = time.Minute

// readPoint reads the restore point of the options from the standby, if they name one.
func (c *Copy) readPoint(ctx context.Context) error {
	o := failover.Options{At: c.options.At, Keep: c.options.Keep}
	if o.At == nil {
		return nil
	}
	if c.point != nil {
		o.At = &messages.RewindTime{At: c.point.At}
	}
	plan, err := failover.PlanRewind(ctx, c.options.Standby, o, c.Report.Standby, messages.RewindExport)
	if err == nil && plan.Began {
		err = errors.New("the topics have been rewound already; run the drill without --at")
	}
	if err == nil {
		c.point = plan.Point
	}
	return err
}

// failOver makes the topics of the copy writable, as the same command would make those of the standby.
func (c *Copy) failOver(ctx context.Context) (*failover.Report, error) {
	o := failover.Options{Topics: allTopics}
	if c.point == nil {
		report, err := failover.Failover(ctx, c.admin, o)
		if err == nil {
			err = c.leaveWindow(ctx)
		}
		return report, err
	}
	if err := c.readPoint(ctx); err != nil {
		return nil, err
	}
	if err := c.node.ImportRestorePoint(ctx, mirrorName, *c.point); err != nil {
		return nil, fmt.Errorf("copy the restore point: %w", err)
	}
	o.At = &messages.RewindTime{At: c.point.At}
	o.Keep = c.options.Keep
	return failover.Failover(ctx, c.admin, o)
}

// leaveWindow deletes the records that the standby keeps only for its rewind window. Its newest restore point has the
// log starts.
func (c *Copy) leaveWindow(ctx context.Context) error {
	if _, windowed := protection.Find(c.Report.Standby.Findings, protection.KindRewind); !windowed {
		return nil
	}
	q := messages.RewindRequest{Action: messages.RewindExport, Mirror: c.Report.Standby.Name}
	for _, t := range c.Report.Standby.Topics {
		if t.Status != protection.FailedOver {
			q.Topics = append(q.Topics, t.Name)
		}
	}
	if len(q.Topics) == 0 {
		return nil
	}
	q.Keep = q.Topics // so that nothing has to be counted
	plan, err := c.options.Standby.PlanRewind(ctx, q)
	if err != nil || plan.Point == nil {
		return err
	}
	var starts kadm.Offsets
	for name, t := range plan.Point.Topics {
		for i, p := range t.Partitions {
			starts.AddOffset(name, int32(i), p.Start, messages.NoEpoch)
		}
	}
	c.differs("the copy still has the records that the source has deleted since " +
		timefmt.Time(time.UnixMilli(plan.At)))
	// Compacted topics refuse, and have nothing to delete.
	_, err = kadm.NewClient(c.admin.Kgo()).DeleteRecords(ctx, starts)
	return err
}
