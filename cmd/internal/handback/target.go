package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages"
)

// AddTarget shows the plan, asks for confirmation and adds a standing target. If the mirror has one, it changes its
// settings and, with setThrottle, its throttle.
func (c Command) AddTarget(ctx context.Context, request messages.HandbackRequest, setThrottle bool) (*Report, error) {
	r, err := c.send(ctx, messages.HandbackStatus, messages.HandbackRequest{})
	switch {
	case errors.Is(err, kerr.ResourceNotFound), err == nil && r.Phase.Ended():
		return c.startNew(ctx, request)
	case err != nil:
		return nil, err
	case !r.Feeds():
		return r, errors.New("the mirror's previous target is still being removed; see kagami target remove")
	}
	r, err = c.send(ctx, messages.HandbackStart, request)
	switch {
	case err != nil:
		return nil, err
	case len(r.Refusals) > 0:
		return r, r.checkPlan(true)
	case r.NewSettings:
		c.logf("The target's settings have been replaced. The guest restarts, which pauses the copy for about ten seconds. Check kagami status in a minute.")
	case !setThrottle:
		c.logf("The mirror has this target already, and nothing was changed.")
	}
	if setThrottle {
		return c.send(ctx, messages.HandbackThrottle, messages.HandbackRequest{ThrottleBytes: request.ThrottleBytes})
	}
	return r, nil
}

// describeTarget describes a standing target or its plan.
func (r *Report) describeTarget() string {
	var b page
	switch {
	case r.Phase == "":
		b.linef("Plan for the target of mirror %s.", r.Mirror)
	case r.Feeds():
		b.linef("Mirror %s feeds its target.", r.Mirror)
	case r.Phase == messages.HandbackAborting:
		b.linef("The target of mirror %s is being removed.", r.Mirror)
	case r.Phase == messages.HandbackFinished:
		b.linef("The topics of mirror %s have moved to its target, and the guest has left.", r.Mirror)
	default:
		b.linef("The target of mirror %s has been removed.", r.Mirror)
		b.linef("Topics that have moved there or were promoted stay writable. Any others stay locked until kagami target promote unlocks them.")
	}
	r.writeTarget(&b)
	if r.NewSettings && len(r.Refusals) == 0 {
		b.linef("The given settings are new. The target accepts their login, but has yet to connect to the guest with them.")
	}
	if r.Abandoned {
		b.paragraphf("The target was not cleaned up, so broker %d may still be registered and assigned. kagami target promote removes it.", r.Guest.BrokerID)
	}
	if r.Phase == "" && len(r.Topics) > 0 {
		var rows [][]any
		for _, t := range r.Topics {
			rows = append(rows, []any{t.Name, t.Partitions, t.ReplicationFactor, cmp.Or(formatConfigs(t.Configs), "-")})
		}
		b.table("TOPIC-TO-CREATE PARTITIONS REPLICAS CONFIGS", rows, rowsMax)
		b.list("Until a switchover or failover makes the target writable", []string{
			"The topics reject writes there. They are locked with the temporary configs " + formatConfigs(messages.TargetLock()) + ".",
			fmt.Sprintf("Broker %d leads their partitions. New topics, configs, group offsets, ACLs and quotas follow.", r.Guest.BrokerID),
		})
	}
	b.list("Notes", r.Notes)
	b.list("Risks, which need --accept-risks", r.Risks)
	b.list("Refusals", r.Refusals)
	b.list("Not checked until the refusals are resolved", r.NotChecked)
	return b.String()
}
