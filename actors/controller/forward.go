package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/actors"
	"kagami/messages"
)

// forwardRetry is the delay before retrying a command that reached no controller.
const forwardRetry = 50 * time.Millisecond

// forwardsMax limits the commands that a node forwards at once, apart from urgent ones. The controller
// serves 64 bus requests at a time, and the other nodes together must leave room for a stop.
const forwardsMax = 4

// submitToActive runs a command on whichever node is the controller. It retries only on
// ErrNotController, which guarantees that nothing was changed.
func (c *Controller) submitToActive(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	for {
		out := c.submitOnce(ctx, who, cmd)
		if !errors.Is(out.Err, messages.ErrNotController) || c.closing.Load() {
			return out
		}
		if err := c.opts.Clock.Sleep(ctx, forwardRetry); err != nil {
			return messages.Outcome{Err: fmt.Errorf("%w: %w", context.Cause(ctx), out.Err), Offset: messages.NoOffset}
		}
	}
}

func (c *Controller) submitOnce(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	switch target := c.opts.Store.Image().Controller(); target {
	case messages.NoNode:
		return messages.Outcome{Err: fmt.Errorf("%w: no controller has been elected yet", messages.ErrNotController), Offset: messages.NoOffset}
	case c.opts.Node:
		return c.submitLocal(ctx, who, cmd)
	default:
		unchanged := func() bool { return c.opts.Store.Image().Controller() == target }
		out, _ := actors.RequestWhile(ctx, c.opts.Clock, unchanged, errControllerMoved, func(ctx context.Context) (messages.Outcome, error) {
			return c.opts.Peers.Remote(ctx, target, messages.ForwardedCommand{From: c.opts.Node, Who: who, Command: cmd}), nil
		})
		if out.Err == nil && out.Offset >= 0 {
			if err := c.opts.Peers.WaitFor(ctx, out.Offset); err != nil {
				return messages.Outcome{Err: fmt.Errorf("%w: %w", messages.ErrTimedOut, err), Offset: messages.NoOffset}
			}
		}
		return out
	}
}

// HandleCommand runs an encoded [messages.ForwardedCommand] from another node and returns the
// encoded outcome. It never forwards the command again.
func (c *Controller) HandleCommand(ctx context.Context, payload []byte) []byte {
	f, err := messages.DecodeForwardedCommand(payload)
	out := messages.Outcome{Err: err, Offset: messages.NoOffset}
	if err == nil {
		out = c.submitLocal(ctx, f.Who, f.Command)
	}
	b, err := messages.EncodeOutcome(out)
	if err != nil {
		b, _ = messages.EncodeOutcome(messages.Outcome{Err: fmt.Errorf("%w: %w", messages.ErrTimedOut, err), Offset: messages.NoOffset})
	}
	return b
}

// RequestCommand is the client side of HandleCommand, with request as the transport. If the
// outcome is unknown, its error wraps [messages.ErrTimedOut].
func RequestCommand(ctx context.Context, request func(ctx context.Context, payload []byte) ([]byte, error), f messages.ForwardedCommand) messages.Outcome {
	refuse := func(err error) messages.Outcome { return messages.Outcome{Err: err, Offset: messages.NoOffset} }
	payload, err := f.Encode()
	if err != nil {
		return refuse(fmt.Errorf("%w: %w", messages.ErrInvalidRequest, err))
	}
	response, err := request(ctx, payload)
	switch {
	case errors.Is(err, messages.ErrNotController):
		return refuse(err)
	case err != nil:
		return refuse(fmt.Errorf("%w: the change may or may not have been made: %w", messages.ErrTimedOut, err))
	}
	out, err := messages.DecodeOutcome(response)
	if err != nil {
		return refuse(fmt.Errorf("%w: %w", messages.ErrTimedOut, err))
	}
	return out
}
