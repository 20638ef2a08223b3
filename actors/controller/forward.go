package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// forwardRetry is the delay before retrying a command that reached no controller.
const forwardRetry = 50 * time.Millisecond

// forwardsMax limits the commands that a node forwards at once, apart from urgent ones. The controller
// serves 64 bus requests at a time, and the other nodes together must leave room for a stop.
const forwardsMax = 4

// submitToActive runs a command on whichever node is the controller. It retries only on
// ErrNotController, which guarantees that nothing was changed.
func (c *Controller) submitToActive(
	ctx context.Context, who messages.Requester, cmd messages.Command,
) messages.Outcome {
	for {
		out := c.submitOnce(ctx, who, cmd)
		if !errors.Is(out.Err, messages.ErrNotController) || c.closing.Load() {
			return out
		}
		if err := c.opts.Clock.Sleep(ctx, forwardRetry); err != nil {
			return failedOutcome(fmt.Errorf("%w: %w", context.Cause(ctx), out.Err))
		}
	}
}

func (c *Controller) submitOnce(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	switch target := c.opts.Store.Image().Controller(); target {
	case messages.NoNode:
		return failedOutcome(fmt.Errorf("%w: no controller has been elected yet", messages.ErrNotController))
	case c.opts.Node:
		return c.submitLocal(ctx, who, cmd)
	default:
		unchanged := func() bool { return c.opts.Store.Image().Controller() == target }
		out, _ := actors.RequestWhile(ctx, c.opts.Clock, unchanged, errControllerMoved,
			func(ctx context.Context) (messages.Outcome, error) {
				return c.opts.Peers.Remote(ctx, target, messages.ForwardedCommand{
					From:    c.opts.Node,
					Who:     who,
					Command: cmd,
				}), nil
			})
		if out.Err == nil && out.Offset >= 0 {
			if err := c.opts.Peers.WaitFor(ctx, out.Offset); err != nil {
				return failedOutcome(fmt.Errorf("%w: %w", messages.ErrTimedOut, err))
			}
		}
		return out
	}
}

const submit bus.Method[messages.ForwardedCommand, outcome] = "controller.submit"

// Route serves the commands that other nodes forward. It never forwards them again.
func (c *Controller) Route() bus.Route { return submit.Route(c.runForwarded) }

func (c *Controller) runForwarded(ctx context.Context, f messages.ForwardedCommand) (outcome, error) {
	return encodeOutcome(c.submitLocal(ctx, f.Who, f.Command)), nil
}

// Remote returns a [Peers.Remote] that calls [Controller.Route] on the other node. If the outcome is
// unknown, its error wraps [messages.ErrTimedOut].
func Remote(b *bus.Bus) func(context.Context, messages.NodeID, messages.ForwardedCommand) messages.Outcome {
	return func(ctx context.Context, to messages.NodeID, f messages.ForwardedCommand) messages.Outcome {
		return decodeOutcome(submit.Call(ctx, b, to, f))
	}
}

// outcome is a [messages.Outcome] whose errors can be sent to another node.
type outcome struct {
	Err    *pb.Status
	Items  []item
	Offset int64
}

type item struct {
	messages.Item
	Err *pb.Status // hides Item.Err
}

func encodeOutcome(o messages.Outcome) outcome {
	out := outcome{Err: pb.NewStatus(o.Err), Offset: o.Offset}
	for _, i := range o.Items {
		out.Items = append(out.Items, item{i, pb.NewStatus(i.Err)})
	}
	return out
}

func decodeOutcome(o outcome, err error) messages.Outcome {
	switch {
	case errors.Is(err, bus.ErrNoResponders): // the command was not delivered, so a retry is safe
		return failedOutcome(fmt.Errorf("%w: %w", messages.ErrNotController, err))
	case errors.Is(err, messages.ErrUnsupportedVersion): // the controller could not decode the command
		return failedOutcome(err)
	case err != nil:
		return failedOutcome(fmt.Errorf("%w: the change may or may not have been made: %w", messages.ErrTimedOut, err))
	}
	out := messages.Outcome{Err: o.Err.Err(), Offset: o.Offset}
	for _, i := range o.Items {
		i.Item.Err = i.Err.Err()
		out.Items = append(out.Items, i.Item)
	}
	return out
}
